//! Polls the lock server for the console's open pages.
//!
//! Each pattern has one polling task, which all pages with that pattern share. So more viewers cause no more scans. A
//! page keeps its task and its rows alive by asking for them again and again.

use super::problem::Problem;
use crate::arguments::ConsoleArguments;
use crate::foreign::Foreign;
use crate::observation::{Observation, Snapshot};
use crate::output::sanitized;
use crate::runtime::spawn;
use axum::http::StatusCode;
use lockkeeper::Keeper;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Maximum number of patterns that are polled at once.
const MAX_PATTERNS: usize = 16;

/// For how long a pattern and a row are polled after a page has asked for them. An open page asks more often.
const LINGER: Duration = Duration::from_secs(5);

/// How long a poll may take before the result of the previous one no longer counts as live.
const POLL_ALLOWANCE: Duration = Duration::from_secs(3);

/// The latest result of polling a pattern.
#[derive(Debug, Default)]
pub(super) struct PollResult {
    /// `None` until a poll succeeds.
    pub(super) snapshot: Option<Arc<Snapshot>>,
    /// The error of the last poll, if it failed.
    pub(super) error: Option<String>,
    /// When the scan for the snapshot's names began.
    pub(super) scanned: Option<Instant>,
    /// When the next poll should have ended.
    next_due: Option<Instant>,
    /// The names that were sent to pages, and when.
    shown: Mutex<HashMap<String, Instant>>,
}

impl PollResult {
    pub(super) fn is_overdue(&self) -> bool {
        self.next_due.is_some_and(|due| due <= Instant::now())
    }

    /// Notes the rows of a page. Between two scans only such names are refreshed, however many locks match the pattern.
    pub(super) fn keep_fresh(&self, names: impl Iterator<Item = String>) {
        let now = Instant::now();
        lock(&self.shown).extend(names.map(|name| (name, now)));
    }

    /// The names that pages currently show.
    fn shown(&self) -> BTreeSet<String> {
        let mut shown = lock(&self.shown);
        shown.retain(|_, sent| sent.elapsed() < LINGER);
        shown.keys().cloned().collect()
    }
}

/// A pattern that is being polled.
#[derive(Debug)]
struct Watched {
    results: watch::Sender<PollResult>,
    last_asked: Instant,
}

/// The polling tasks, by pattern.
#[derive(Clone, Debug)]
pub(super) struct Pollers {
    keeper: Keeper,
    limit: u32,
    foreign: Foreign,
    every: Duration,
    stop: CancellationToken,
    watched: Arc<Mutex<HashMap<String, Watched>>>,
}

impl Pollers {
    pub(super) fn new(keeper: &Keeper, arguments: &ConsoleArguments, stop: &CancellationToken) -> Self {
        Self {
            keeper: keeper.clone(),
            limit: arguments.limit,
            foreign: arguments.foreign,
            every: arguments.every,
            stop: stop.clone(),
            watched: Arc::default(),
        }
    }

    /// Subscribes to a pattern. Polling starts with the first subscriber, and stops a while after the last one.
    pub(super) fn watch(&self, pattern: &str) -> Result<watch::Receiver<PollResult>, Problem> {
        let mut watched = lock(&self.watched);
        if let Some(known) = watched.get_mut(pattern) {
            known.last_asked = Instant::now();
            return Ok(known.results.subscribe());
        }
        if watched.len() >= MAX_PATTERNS {
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many patterns are watched",
                format!("at most {MAX_PATTERNS} at a time; close a page, or watch the same pattern"),
            ));
        }

        let observation = Observation::new(self.keeper.clone(), pattern, self.limit, self.foreign, self.every)?;
        let (sender, receiver) = watch::channel(PollResult::default());
        watched.insert(
            pattern.to_owned(),
            Watched {
                results: sender.clone(),
                last_asked: Instant::now(),
            },
        );

        let pollers = self.clone();
        let pattern = pattern.to_owned();
        spawn(async move {
            let stop = pollers.stop.clone();
            stop.run_until_cancelled(pollers.observe(&pattern, observation, &sender))
                .await;
        });
        Ok(receiver)
    }

    /// Polls for as long as pages ask for the pattern.
    async fn observe(&self, pattern: &str, mut observation: Observation, sender: &watch::Sender<PollResult>) {
        loop {
            let shown = sender.borrow().shown();
            observation.focus_on(shown);

            let polled = observation.poll().await.cloned();
            // A list that is in doubt is overdue until the next scan has ended.
            let allowance = if observation.is_in_doubt() {
                Duration::ZERO
            } else {
                self.every.saturating_add(POLL_ALLOWANCE)
            };

            sender.send_modify(|present| {
                present.next_due = Instant::now().checked_add(allowance);
                present.scanned = observation.scanned();
                match polled {
                    Ok(snapshot) => (present.snapshot, present.error) = (Some(snapshot), None),
                    Err(error) => present.error = Some(sanitized(error)),
                }
            });

            tokio::select! {
                () = observation.pause() => {}
                () = self.abandoned(pattern) => return,
            }
        }
    }

    /// Waits until no page asks for the pattern any more, and removes it.
    async fn abandoned(&self, pattern: &str) {
        loop {
            // Checked under the mutex, so that a new subscriber either keeps this task alive or starts a new one.
            let is_wanted = |known: &Watched| known.last_asked.elapsed() < LINGER || known.results.receiver_count() > 0;
            if let Entry::Occupied(known) = lock(&self.watched).entry(pattern.to_owned())
                && !is_wanted(known.get())
            {
                known.remove();
                return;
            }
            tokio::time::sleep(LINGER / 5).await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
