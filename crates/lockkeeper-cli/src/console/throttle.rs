//! Limits how fast clients can guess the console's password or its force-unlock token.

use super::csrf::constant_time_eq;
use super::http::network;
use super::problem::Problem;
use axum::http::StatusCode;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a wrong guess counts against the limits.
///
/// The response to a wrong guess is delayed by the same time. So when a user has seen that response, the guess no
/// longer counts.
const WINDOW: Duration = Duration::from_millis(500);
/// Maximum number of wrong guesses of one client per window.
const MAX_FAILURES_PER_CLIENT: usize = 4;
/// Maximum number of wrong guesses of all clients per window.
const MAX_FAILURES: usize = 64;

/// The recent wrong guesses at one secret, each with its client and time.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<Vec<(IpAddr, Instant)>>);

impl Throttle {
    /// Returns whether the guess is right. The result for a wrong guess is delayed.
    ///
    /// A wrong guess is counted before that delay, so a client gains nothing by disconnecting early.
    ///
    /// Once a limit is reached, every guess gets status 429, even a right one. If only wrong guesses got it, an
    /// attacker could go on guessing at full speed.
    pub(super) async fn verify(&self, client: IpAddr, guess: &str, secret: &str) -> Result<bool, Problem> {
        let Some(is_right) = self.admit(client, Instant::now(), || constant_time_eq(guess, secret)) else {
            let detail = "too many attempts have failed; retry in a moment";
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "Too many attempts", detail));
        };
        if !is_right {
            tokio::time::sleep(WINDOW).await;
        }
        Ok(is_right)
    }

    /// Runs `compare` and records a failure. Returns `None` without comparing if a limit is reached.
    fn admit(&self, client: IpAddr, now: Instant, compare: impl FnOnce() -> bool) -> Option<bool> {
        let client = network(client);
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures.retain(|(_, at)| now < *at + WINDOW);
        let own = failures.iter().filter(|(other, _)| *other == client).count();
        if own >= MAX_FAILURES_PER_CLIENT || failures.len() >= MAX_FAILURES {
            return None;
        }

        let is_right = compare();
        if !is_right {
            failures.push((client, now));
        }
        Some(is_right)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_beyond_the_limits_are_not_compared() {
        let throttle = Throttle::default();
        let now = Instant::now();
        let client = |number: u8| IpAddr::from([10, 0, 0, number]);

        for attacker in (1..=16).map(client) {
            assert_eq!(throttle.admit(client(0), now, || true), Some(true));
            for _ in 0..MAX_FAILURES_PER_CLIENT {
                assert_eq!(throttle.admit(attacker, now, || false), Some(false));
            }
            assert_eq!(throttle.admit(attacker, now, || unreachable!()), None);
        }

        assert_eq!(throttle.admit(client(17), now, || unreachable!()), None);
        assert_eq!(throttle.admit(client(1), now + WINDOW, || true), Some(true));
    }
}
