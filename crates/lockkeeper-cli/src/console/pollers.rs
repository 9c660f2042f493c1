//! Polls the lock server for the console's open pages.
//!
//! Each pattern has one polling task, which all pages with that pattern share. So more viewers cause no more scans.

use super::problem::Problem;
use crate::arguments::ConsoleArguments;
use crate::foreign::Foreign;
use crate::observation::{Observation, Snapshot};
use crate::output::sanitized;
use crate::runtime::spawn;
use axum::http::StatusCode;
use lockkeeper::Keeper;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Maximum number of patterns that are polled at once.
const MAX_PATTERNS: usize = 16;

/// The latest result of polling a pattern.
#[derive(Debug, Default)]
pub(super) struct PollResult {
    /// `None` until a poll succeeds.
    pub(super) snapshot: Option<Arc<Snapshot>>,
    /// The error of the last poll, if it failed.
    pub(super) error: Option<String>,
    /// The names that were sent to pages since the last poll.
    shown: Mutex<BTreeSet<String>>,
}

impl PollResult {
    /// The names that pages currently show. Each page adds the names of its rows.
    ///
    /// Between two scans only these names are refreshed, however many locks match the pattern.
    pub(super) fn shown(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The polling tasks, by pattern.
#[derive(Clone, Debug)]
pub(super) struct Pollers {
    keeper: Keeper,
    limit: u32,
    foreign: Foreign,
    every: Duration,
    stop: CancellationToken,
    watched: Arc<Mutex<HashMap<String, watch::Sender<PollResult>>>>,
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

    /// Subscribes to a pattern. Polling starts with the first subscriber and stops after the last one leaves.
    pub(super) fn watch(&self, pattern: &str) -> Result<watch::Receiver<PollResult>, Problem> {
        let mut watched = self.watched();
        if let Some(sender) = watched.get(pattern) {
            return Ok(sender.subscribe());
        }
        if watched.len() >= MAX_PATTERNS {
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many patterns are watched",
                format!("at most {MAX_PATTERNS} at a time; close a page, or watch the same pattern"),
            ));
        }

        let mut observation = Observation::new(self.keeper.clone(), pattern, self.limit, self.foreign, self.every)?;
        observation.focus_on(BTreeSet::new());
        let (sender, receiver) = watch::channel(PollResult::default());
        watched.insert(pattern.to_owned(), sender.clone());

        let pollers = self.clone();
        let pattern = pattern.to_owned();
        spawn(async move {
            let stop = pollers.stop.clone();
            stop.run_until_cancelled(pollers.observe(&pattern, observation, &sender))
                .await;
        });
        Ok(receiver)
    }

    /// Polls for as long as there are subscribers.
    async fn observe(&self, pattern: &str, mut observation: Observation, sender: &watch::Sender<PollResult>) {
        loop {
            // An empty set means that nothing was sent to the pages, because nothing has changed. They still show the
            // same names, so keep the previous focus.
            let shown = std::mem::take(&mut *sender.borrow().shown());
            if !shown.is_empty() {
                observation.focus_on(shown);
            }

            let (snapshot, error) = match observation.poll().await {
                Ok(snapshot) => (Some(Arc::clone(snapshot)), None),
                Err(error) => (sender.borrow().snapshot.clone(), Some(sanitized(error))),
            };
            sender.send_if_modified(|present| {
                let is_new = present.snapshot != snapshot || present.error != error;
                present.snapshot = snapshot;
                present.error = error;
                is_new
            });

            tokio::select! {
                () = observation.pause() => {}
                () = sender.closed() => {}
            }

            let mut watched = self.watched();
            // Checked under the mutex, so that a new subscriber either keeps this task alive or starts a new one.
            if sender.receiver_count() == 0 {
                watched.remove(pattern);
                return;
            }
        }
    }

    fn watched(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<PollResult>>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
