//! Tries several candidates, such as hosts or connections, and takes the first that succeeds.
//!
//! An attempt is *silent* while it has neither succeeded nor failed. The client cannot tell whether its connection is
//! dead or the server is slow. If it gave up each silent attempt to make another, it might never reach a slow server.
//! If it only waited, a dead connection would use up the whole timeout. So it starts the next attempt, keeps the first
//! one running, and takes the first success.
//!
//! All stores choose among their hosts in this way. Redis and etcd also use it to replace a silent connection.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{self, Instant};

use crate::base::timeouts::MIN_POLL_PAUSE;
use crate::engine::{Cause, StepError};

/// The timing of a race between numbered candidates.
///
/// The candidates start in order. Each starts when the one before it has failed, or has been silent for `stagger`.
///
/// The race goes on until each candidate has failed at least once. Until then, those that failed with a transient error
/// are retried. For example, a silent candidate may be a dead leader, and the others may fail only until they have
/// elected a new one.
#[derive(Clone, Copy)]
pub(crate) struct Race {
    /// How long a silent candidate delays the next one.
    pub(crate) stagger: Duration,
    /// How long after an attempt a candidate that is still silent gets an additional one.
    ///
    /// The earlier attempt keeps running, but its packets may have been lost in an outage that has ended since.
    pub(crate) retry_after: Duration,
    /// The timeout of the whole race.
    pub(crate) timeout: Duration,
}

impl Race {
    /// A race without a timeout, in which a silent candidate gets no additional attempt.
    pub(crate) const fn staggered(stagger: Duration) -> Self {
        Self {
            stagger,
            retry_after: Duration::MAX,
            timeout: Duration::MAX,
        }
    }

    /// Runs the race. `attempt` starts an attempt for a candidate's number. The first success cancels all other
    /// attempts.
    ///
    /// # Errors
    /// Fails at the timeout, or once all candidates have failed. The error is `None` if all attempts were still silent
    /// at the timeout.
    pub(crate) async fn run<'a, T>(
        self,
        candidates: usize,
        mut attempt: impl FnMut(usize) -> BoxFuture<'a, Result<T, StepError>>,
    ) -> Result<T, Option<Cause>> {
        let began = Instant::now();
        let mut running = FuturesUnordered::new();
        let mut errors = vec![None; candidates];
        // `due[i]` is when candidate `i` is tried next, counted from `began`, or `Duration::MAX` for never. The list
        // grows as the candidates start: its last element belongs to the first candidate that has not started yet. Once
        // all have started, that element belongs to none, and is ignored.
        let mut due = vec![Duration::ZERO];
        // Go on while some candidate has never failed. `next` is the candidate that is due first.
        while errors.contains(&None)
            && began.elapsed() < self.timeout
            && let Some(next) = (0..candidates.min(due.len())).min_by_key(|&candidate| due[candidate])
        {
            let now = began.elapsed();
            let unstarted = due.len() - 1;
            if due[next] <= now {
                running.push(attempt(next).map(move |result| (next, result)));
                due[next] = now.saturating_add(self.retry_after.max(MIN_POLL_PAUSE));
                // If this was the candidate's first attempt, schedule the following candidate.
                due.extend((next == unstarted).then_some(now + self.stagger));
                continue;
            }
            match time::timeout(due[next].min(self.timeout).saturating_sub(now), running.next()).await {
                Ok(Some((_, Ok(found)))) => return Ok(found),
                Ok(Some((failed, Err(error)))) => {
                    let retry = began.elapsed() + self.stagger.max(MIN_POLL_PAUSE);
                    due[failed] = if error.is_transient() { retry } else { Duration::MAX };
                    // After a failure, the next candidate starts at once.
                    due[unstarted] = Duration::ZERO;
                    errors[failed] = Some(error);
                }
                // No attempt has ended. The next round starts the one that is due, or ends the race at its timeout.
                Ok(None) | Err(_) => {}
            }
        }
        Err(summary(errors.into_iter().flatten().collect()))
    }
}

/// Chooses the cause to report for a failed race.
///
/// It prefers an error that is not transient, such as a wrong password, because an operator must act on that. Next
/// comes a transient error from a server that replied. If the candidates were just unreachable, their messages are
/// joined.
fn summary(mut errors: Vec<StepError>) -> Option<Cause> {
    errors.sort_by_key(|error| (error.is_transient(), error.is_unanswered()));
    errors.dedup();
    errors
        .into_iter()
        .map(|error| error.cause)
        .reduce(|all, next| match (all, next) {
            (Cause::Unreachable(all), Cause::Unreachable(next)) => Cause::Unreachable(format!("{all}; {next}")),
            (first, _) => first,
        })
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::error::Refusal;

    /// Races candidates that fail at once or stay silent. Returns each attempt with its time in milliseconds.
    async fn attempts(errors: &[Option<StepError>]) -> Vec<(usize, u128)> {
        let race = Race {
            stagger: Duration::from_millis(200),
            retry_after: Duration::from_millis(500),
            timeout: Duration::from_millis(650),
        };
        let began = Instant::now();
        let mut attempts = Vec::new();
        let attempt = |candidate: usize| {
            attempts.push((candidate, began.elapsed().as_millis()));
            match errors[candidate].clone() {
                Some(error) => ready(Err(error)).boxed(),
                None => pending().boxed(),
            }
        };
        race.run::<()>(errors.len(), attempt).await.unwrap_err();
        attempts
    }

    #[test(paused)]
    async fn silent_candidates_start_in_turn_and_are_retried() {
        assert_eq!(attempts(&[None, None]).await, [(0, 0), (1, 200), (0, 500)]);
    }

    #[test(paused)]
    async fn a_failed_candidate_is_retried_only_while_another_is_silent() {
        let down = || Some(StepError::not_sent("down"));
        assert_eq!(attempts(&[down(), down()]).await, [(0, 0), (1, 0)]);
        let expected = [(0, 0), (1, 0), (0, 200), (0, 400), (1, 500), (0, 600)];
        assert_eq!(attempts(&[down(), None]).await, expected);
    }

    #[test(paused)]
    async fn a_lasting_refusal_is_not_retried() {
        let denied = StepError::refused(Refusal::Permission, String::new());
        assert_eq!(attempts(&[Some(denied), None]).await, [(0, 0), (1, 0), (1, 500)]);
    }
}
