//! Tries several candidates, such as hosts or connections, and takes the first that succeeds.
//!
//! An attempt is *silent* while it has neither succeeded nor failed. The client cannot tell whether its connection is
//! dead or the server is slow. If it gave up each silent attempt to make another, it might never reach a slow server.
//! If it only waited, a dead connection would use up the whole timeout. So it starts the next attempt, keeps the first
//! one running, and takes the first success.
//!
//! All stores choose among their hosts in this way. Redis and etcd also use it to replace a silent connection.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{self, Instant};

use crate::base::timeouts::{MAX_RETRY_PAUSE, MIN_POLL_PAUSE};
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
    pub(crate) retry_after: Option<Duration>,
    /// The timeout of the whole race.
    pub(crate) timeout: Option<Duration>,
}

impl Race {
    pub(crate) const fn staggered(stagger: Duration) -> Self {
        Self {
            stagger,
            retry_after: None,
            timeout: None,
        }
    }

    /// When a candidate is retried that has failed at `failed`. Both times count from the start of the race.
    ///
    /// The pause grows with the race, because each failure may cost a healthy standby a TLS handshake and a login.
    fn retry_time(self, failed: Duration) -> Duration {
        let longest = self.retry_after.unwrap_or(Duration::MAX).min(MAX_RETRY_PAUSE);
        failed + failed.min(longest).max(self.stagger).max(MIN_POLL_PAUSE)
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

        // When each candidate is tried next, counted from `began`.
        let mut due = BTreeMap::from([(0, Duration::ZERO)]);
        let mut unstarted = (0..candidates).peekable();

        while errors.contains(&None) && self.timeout.is_none_or(|timeout| began.elapsed() < timeout) {
            let now = began.elapsed();
            if let Some((&next, &time)) = due.iter().min_by_key(|(_, time)| **time)
                && time <= now
            {
                running.push(attempt(next).map(move |result| (next, result)));
                match self.retry_after {
                    Some(pause) => due.insert(next, now.saturating_add(pause.max(MIN_POLL_PAUSE))),
                    None => due.remove(&next),
                };
                if unstarted.next_if_eq(&next).is_some()
                    && let Some(&following) = unstarted.peek()
                {
                    due.insert(following, now + self.stagger);
                }
                continue;
            }

            let ended = match due.values().chain(&self.timeout).min() {
                Some(wake) => time::timeout(wake.saturating_sub(now), running.next())
                    .await
                    .unwrap_or(None),
                None => running.next().await,
            };
            match ended {
                Some((_, Ok(found))) => return Ok(found),
                Some((failed, Err(error))) => {
                    if error.is_transient() {
                        due.insert(failed, self.retry_time(began.elapsed()));
                    } else {
                        due.remove(&failed);
                    }
                    if let Some(&following) = unstarted.peek() {
                        due.insert(following, Duration::ZERO);
                    }
                    errors[failed] = Some(error);
                }
                None => {}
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
            retry_after: Some(Duration::from_millis(500)),
            timeout: Some(Duration::from_millis(650)),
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
        let expected = [(0, 0), (1, 0), (0, 200), (0, 400), (1, 500)];
        assert_eq!(attempts(&[down(), None]).await, expected);
    }

    #[test]
    fn the_pauses_of_a_failed_candidate_double_up_to_a_second() {
        let race = Race::staggered(Duration::from_millis(250));
        let times = std::iter::successors(Some(Duration::ZERO), |failed| Some(race.retry_time(*failed)));
        let times: Vec<_> = times.take(7).map(|time| time.as_millis()).collect();
        assert_eq!(times, [0, 250, 500, 1_000, 2_000, 3_000, 4_000]);
    }

    #[test(paused)]
    async fn a_lasting_refusal_is_not_retried() {
        let denied = StepError::refused(Refusal::Permission, String::new());
        assert_eq!(attempts(&[Some(denied), None]).await, [(0, 0), (1, 0), (1, 500)]);
    }
}
