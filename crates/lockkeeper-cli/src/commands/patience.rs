//! How long the server may take: when it is down at the start, when it falls silent, and while standing for election.

use std::time::Duration;

use lockkeeper::{Effect, Error, Keeper};
use tokio::time::{Instant, sleep, timeout_at};

use super::complain;
use super::server::{ONE_ANSWER, connect_for};
use super::taking::{What, Wish};
use crate::arguments::Server;

/// The time between two tries.
const AFTER_TROUBLE: Duration = Duration::from_secs(1);

/// How long a server that is down is waited for where no wait was given: as long as a call of the library would.
const WITHOUT_A_WAIT: Duration = Duration::from_secs(10);

/// What the program may take beyond the time limit of its command, to give back what is left of it.
pub(super) const CLEAN_UP: Duration = Duration::from_millis(500);

/// Trouble that goes on, and is told once.
#[derive(Debug, Default)]
pub(super) struct Trouble(Option<String>);

impl Trouble {
    /// Tells it, unless it is still the same, and waits before the next try, for no longer than is left.
    pub(super) async fn wait_after(&mut self, error: &Error, left: Option<Duration>) {
        let told = error.to_string();
        if self.0.as_ref() != Some(&told) {
            complain(format_args!("{told}; trying again"));
            self.0 = Some(told);
        }
        sleep(AFTER_TROUBLE.min(left.unwrap_or(AFTER_TROUBLE))).await;
    }
}

/// What comes of the work by the deadline, if there is one; `None` if nothing does.
pub(super) async fn by<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

/// The error for a server that answered nothing until the time limit of the command.
pub(super) fn no_answer(doing: &'static str, effect: Effect) -> Error {
    Error::Unreachable {
        doing,
        detail: "no answer within the time limit".to_owned(),
        effect,
    }
}

impl Wish {
    /// Whether the server is asked once, whatever it says.
    fn is_one_try(&self) -> bool {
        let is_job_lock = matches!(self.what, What::JobLock { .. });
        self.wait.map_or(is_job_lock, |wait| wait.is_zero())
    }

    /// When the wait for the server and for the lock ends; `None` is never. One try may take as long as one answer.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let limit = if self.is_one_try() { Some(ONE_ANSWER) } else { self.wait };
        limit.and_then(|limit| Instant::now().checked_add(limit))
    }
}

/// Connects, trying again as long as the wish waits. What that took is taken off its wait.
pub(super) async fn connect_within(server: &Server, wish: &mut Wish) -> Result<Keeper, Error> {
    let started = Instant::now();
    let deadline = match wish.what {
        What::Leadership { .. } => None,
        _ => wish.deadline().or(started.checked_add(WITHOUT_A_WAIT)),
    };
    let mut trouble = Trouble::default();
    let mut last = None;
    let keeper = loop {
        let error = match by(deadline, connect_for(server, wish.wait)).await {
            Some(Ok(keeper)) => break keeper,
            Some(Err(error)) => error,
            None => return Err(last.unwrap_or_else(|| no_answer("connecting", Effect::None))),
        };
        if wish.is_one_try() || !error.is_retryable() {
            return Err(error);
        }
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        trouble.wait_after(&error, left).await;
        last = Some(error);
    };
    wish.wait = wish.wait.map(|wait| wait.saturating_sub(started.elapsed()));
    Ok(keeper)
}
