//! The policy of time limits, which the [guide](crate::guide::choosing#timeouts) states for users.
//!
//! - [`RetryDeadline`] says how long a call goes on.
//! - [`ReplyPace`] says how long each of its requests waits.
//! - [`Backoff`] says how long it pauses between them.
//!
//! Nothing here reads a clock or sends a request. `service/retry.rs` applies the policy.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::clock::Moment;
use super::lease::whole_milliseconds;

/// The default of `response-timeout`, and its maximum.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The default of `unreachable_after`.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// A shorter silence says nothing about a server.
pub(crate) const NO_REPLY_AFTER: Duration = Duration::from_millis(250);

/// The shortest pause between two rounds of a background task whose requests keep failing.
pub(crate) const MIN_POLL_PAUSE: Duration = Duration::from_millis(100);

/// How often a connection that waits for signals is checked while it is silent.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest [`hedge_delay`]. Replies are often this late on a busy machine.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(20);

/// How long an operation is repeated. That is half of the time for which the server stores its result.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_secs(30);

/// The longest limit of a request. An outage looks like a slow server, and longer limits would delay the recovery.
pub(crate) const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A call gives up after a silence of five response limits by default, so its second request may use all the rest.
const GROWTH: u32 = 4;

/// A server that answers within a tenth of the lease must cost no hold. This leaves some room above that.
const TIMEOUTS_PER_LEASE: u32 = 8;

/// How many round trips it may take to connect and to log in.
const ROUND_TRIPS_PER_CONNECT: u32 = 4;

/// How long a call goes on: until its `deadline`, or until the server has answered nothing for `silence`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryDeadline {
    /// The start of the silence.
    pub(crate) since: Moment,
    pub(crate) silence: Duration,
    pub(crate) deadline: Moment,
}

impl RetryDeadline {
    /// Lasts for as long as the server answers others.
    pub(crate) const fn for_silence(silence: Duration, since: Moment) -> Self {
        Self {
            since,
            silence,
            deadline: Moment::MAX,
        }
    }

    /// Ends at `deadline`, whatever the server does.
    pub(crate) fn until(deadline: Moment, now: Moment) -> Self {
        Self::for_silence(Duration::MAX, now).at_most(deadline)
    }

    pub(crate) fn at_most(mut self, deadline: Moment) -> Self {
        self.deadline = self.deadline.min(deadline);
        self
    }

    /// Starts the silence anew at an answer to any request of the keeper.
    pub(crate) fn note_answer(&mut self, answered: Moment) {
        self.since = self.since.max(answered);
    }

    /// When the call gives up, unless the server answers before.
    pub(crate) fn end(&self) -> Moment {
        self.since.plus(self.silence).min(self.deadline)
    }
}

/// How long the last request waited, in milliseconds, whether or not it was answered.
///
/// A client cannot tell a lost request from a slow one. A fixed limit that finds the first quickly would never let the
/// second succeed. So a request gets four times as long as the one before it waited, up to an eighth of the lease.
#[derive(Debug, Default)]
pub(crate) struct ReplyPace(AtomicU64);

impl ReplyPace {
    pub(crate) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(crate) fn note(&self, waited: Duration) {
        self.0.store(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// Like [`note`](Self::note), for a request that may be quick although others are slow.
    #[cfg(feature = "etcd")]
    pub(crate) fn note_if_longer(&self, waited: Duration) {
        self.0.fetch_max(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// The limit for the next request. It is at least the `configured` one.
    pub(crate) fn timeout(&self, configured: Duration, lease: Duration) -> Duration {
        timeout_after(Duration::from_millis(self.0.load(Ordering::Relaxed)), configured, lease)
    }

    /// Like [`limit`](Self::limit), for an attempt to connect.
    pub(crate) fn connect_timeout(&self, configured: Duration, lease: Duration) -> Duration {
        self.timeout(configured, lease.saturating_mul(ROUND_TRIPS_PER_CONNECT))
    }

    /// Like [`limit`](Self::limit), where giving up costs the connection. It starts twice as high.
    #[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
    pub(crate) fn silence_timeout(&self, configured: Duration, lease: Duration) -> Duration {
        self.timeout(timeout_after(configured / 2, configured, lease), lease)
    }
}

/// The limit for a request after one that has `waited` this long.
pub(crate) fn timeout_after(waited: Duration, configured: Duration, lease: Duration) -> Duration {
    waited
        .saturating_mul(GROWTH)
        .min(MAX_REQUEST_TIMEOUT)
        .min(lease / TIMEOUTS_PER_LEASE)
        .max(configured)
}

/// How long a connection may be silent before another is tried beside it, if a reply is needed within `limit`.
pub(crate) fn hedge_delay(timeout: Duration) -> Duration {
    (timeout / 4).clamp(MIN_HEDGE_DELAY, NO_REPLY_AFTER)
}

/// Exponential backoff with a cap. Jitter keeps clients from retrying at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) const fn between(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// The pauses after any failed request or connection.
    pub(crate) const fn new() -> Self {
        Self::between(Duration::from_millis(10), Duration::from_secs(1))
    }

    /// The pauses after another client has won a race. The server is healthy, so they are short.
    pub(crate) const fn after_conflict() -> Self {
        Self::between(Duration::from_millis(1), Duration::from_millis(100))
    }

    /// The pauses after a refusal that only an operator can end, such as a missing permission.
    pub(crate) const fn after_denial() -> Self {
        Self::between(Duration::from_secs(1), Duration::from_secs(30))
    }

    /// Returns a random pause between half and all of the current step, then doubles the step.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = self.next.mul_f64(0.5 + fastrand::f64() / 2.0);
        self.next = (self.next * 2).min(self.max);
        pause
    }

    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_cap_and_start_again() {
        let mut backoff = Backoff::new();
        for step in [10, 20, 40, 80, 160, 320, 640, 1000, 1000] {
            let pause = backoff.next();
            let step = Duration::from_millis(step);
            assert!(pause >= step / 2 && pause <= step, "{pause:?} of {step:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= Duration::from_millis(10));
    }
}
