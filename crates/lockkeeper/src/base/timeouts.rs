//! The rules and constants for timeouts and retries. The [guide](crate::guide::timeouts) states them for
//! users.
//!
//! One call, such as `lock()`, may send several requests:
//!
//! - [`RetryDeadline`] says when the call stops retrying.
//! - [`ReplyPace`] gives the timeout of each request.
//! - [`Backoff`] gives the pause between two requests.
//!
//! A *silence* is a time in which the server has replied to no request of the keeper.
//!
//! Nothing here reads a clock or sends a request. `service/retry.rs` applies the rules.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::clock::Moment;
use super::lease::{DEFAULT_LEASE, whole_milliseconds};

/// The default and the maximum of the URL's `response-timeout`: how long a request waits for its reply at first.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The default of the setting `unreachable_after`: the silence after which a call without a wait timeout gives up.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// The shortest silence that counts as a problem of the server. A healthy server can be silent for less than this.
pub(crate) const NO_REPLY_AFTER: Duration = Duration::from_millis(250);

/// The shortest pause between two rounds of a background task whose requests keep failing.
pub(crate) const MIN_POLL_PAUSE: Duration = Duration::from_millis(100);

/// The longest pause before a request or a connection is retried after a transient failure.
pub(crate) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often a connection that waits for signals is checked while it is silent.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest [`hedge_delay`]. Replies are often this late on a busy machine.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(20);

/// The longest time for which an operation is retried. The server stores the operation's result for twice as long, so
/// that every retry finds it and does not run the operation again.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_secs(30);

/// The longest timeout of one request.
///
/// An outage looks like a slow server, so timeouts grow during it. Without this cap, a request that was lost at the end
/// of an outage would be retried only much later.
pub(crate) const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The factor by which a request's timeout exceeds the time that the previous request waited.
///
/// By default the first request has 2 seconds, and a call gives up after 10. With this factor, the second request may
/// use all of the remaining 8.
const GROWTH: u32 = 4;

/// A request's timeout grows to at most the lease divided by this number, so that several renewals fit into a lease.
///
/// A server that replies within a tenth of the lease must not cause the loss of a hold. A timeout of an eighth of the
/// lease is somewhat longer than that.
const TIMEOUTS_PER_LEASE: u32 = 8;

/// How many round trips it may take to connect and to log in.
const ROUND_TRIPS_PER_CONNECT: u32 = 4;

/// How many attempts to connect to a silent server may begin within a lease.
const CONNECTS_PER_LEASE: u32 = 6;

/// The time between two attempts to connect to a silent or slow server, unless a short lease is at stake.
///
/// An attempt can hang although the server is back or has moved, so another must follow. But each TLS handshake stops
/// the server for milliseconds, and hundreds of keepers that tried more often would keep it silent.
pub(crate) const CONNECT_INTERVAL: Duration = DEFAULT_LEASE.checked_div(CONNECTS_PER_LEASE).unwrap();

/// When a call stops retrying: at its `deadline`, or once the server has been silent for `silence`.
///
/// A reply to any other request of the keeper restarts the silence, because the server is then slow and not down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryDeadline {
    /// The start of the current silence. At first it is the start of the call.
    pub(crate) since: Moment,
    /// The longest silence that the call tolerates.
    pub(crate) silence: Option<Duration>,
    /// The fixed end of the call.
    pub(crate) deadline: Option<Moment>,
    /// Whether the call has no wait timeout, and is no try.
    pub(crate) is_unlimited: bool,
}

impl RetryDeadline {
    /// A retry deadline without a fixed end. Only a silence of this length ends the call.
    pub(crate) const fn for_silence(silence: Duration, since: Moment) -> Self {
        Self {
            since,
            silence: Some(silence),
            deadline: None,
            is_unlimited: false,
        }
    }

    /// A retry deadline that ends at `deadline`, whether or not the server replies to other requests.
    pub(crate) fn until(deadline: Moment, now: Moment) -> Self {
        Self {
            since: now,
            silence: None,
            deadline: Some(deadline),
            is_unlimited: false,
        }
    }

    /// Moves the fixed end to `deadline`, if that is earlier.
    pub(crate) fn at_most(mut self, deadline: Moment) -> Self {
        self.deadline = Some(deadline.or_earlier(self.deadline));
        self
    }

    /// Restarts the silence at `answered`, when the server replied to some request of the keeper.
    pub(crate) fn note_answer(&mut self, answered: Moment) {
        self.since = self.since.max(answered);
    }

    /// Notes that a request which must not run twice may have run. The server recognises its retries only for a while.
    pub(crate) fn note_unknown_outcome(&mut self, sent: Moment) {
        *self = self.at_most(sent.plus(RETRY_WINDOW));
    }

    /// Notes that the server has stored a write, but its replicas are late. The call tolerates that for `timeout`.
    pub(crate) fn note_unconfirmed(&mut self, timeout: Duration) {
        self.silence = self.silence.map(|silence| silence.max(timeout));
    }

    /// Notes that a request has timed out while the server replied to others.
    ///
    /// Each such reply restarts the silence, so a call without a fixed end could retry forever. It therefore gets one.
    pub(crate) fn note_overtaken(&mut self, now: Moment) {
        self.deadline.get_or_insert(now.plus(RETRY_WINDOW));
    }

    /// Whether the call has reached its fixed end.
    pub(crate) fn has_timed_out(&self, now: Moment) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }

    /// When the call gives up, unless a reply restarts the silence first.
    pub(crate) fn end(&self) -> Moment {
        self.since
            .plus(self.silence.unwrap_or(Duration::MAX))
            .or_earlier(self.deadline)
    }
}

/// Adapts the timeout of a request to how long the previous one waited.
///
/// A client cannot tell a lost request from a slow one. A short fixed timeout would detect a lost request quickly, but
/// no request to a slow server would ever succeed. So a request gets four times as long as the previous one waited, up
/// to an eighth of the lease or 15 seconds. It never gets less than the configured timeout.
#[derive(Debug, Default)]
pub(crate) struct ReplyPace {
    /// The previous wait, whether it ended with a reply or with a timeout.
    waited_ms: AtomicU64,
}

impl ReplyPace {
    pub(crate) const fn new() -> Self {
        Self {
            waited_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn note(&self, waited: Duration) {
        self.waited_ms.store(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// Like [`note`](Self::note), but never lowers the value. It is for a request that may be quick while others are
    /// slow.
    #[cfg(any(feature = "etcd", feature = "__leases"))]
    pub(crate) fn note_if_longer(&self, waited: Duration) {
        self.waited_ms.fetch_max(whole_milliseconds(waited), Ordering::Relaxed);
    }

    /// The timeout for the next request. It is at least the `configured` one.
    pub(crate) fn timeout(&self, configured: Duration, lease: Duration) -> Duration {
        let waited = Duration::from_millis(self.waited_ms.load(Ordering::Relaxed));
        timeout_after(waited, configured, lease)
    }

    /// Like [`timeout`](Self::timeout), with another cap than an eighth of the lease, and without a minimum.
    #[cfg(feature = "__leases")]
    pub(crate) fn timeout_up_to(&self, longest: Duration) -> Duration {
        self.timeout(Duration::ZERO, Duration::MAX).min(longest)
    }

    /// Like [`timeout`](Self::timeout), for an attempt to connect. It may grow further, to cover several round trips.
    pub(crate) fn connect_timeout(&self, configured: Duration, lease: Duration) -> Duration {
        self.timeout(configured, lease.saturating_mul(ROUND_TRIPS_PER_CONNECT))
    }

    /// Like [`timeout`](Self::timeout), for a wait whose expiry closes the connection.
    ///
    /// Reconnecting is costly, so this timeout starts at twice the `configured` one, if the lease allows.
    #[cfg(feature = "__sessions")]
    pub(crate) fn silence_timeout(&self, configured: Duration, lease: Duration) -> Duration {
        // `timeout_after` multiplies by four, so half of `configured` gives twice `configured`.
        self.timeout(timeout_after(configured / 2, configured, lease), lease)
    }
}

/// The timeout for a request after one that has `waited` this long.
pub(crate) fn timeout_after(waited: Duration, configured: Duration, lease: Duration) -> Duration {
    waited
        .saturating_mul(GROWTH)
        .min(MAX_REQUEST_TIMEOUT)
        .min(lease / TIMEOUTS_PER_LEASE)
        .max(configured)
}

/// How long to wait on a silent connection before also trying another, if the reply is needed within `timeout`.
pub(crate) fn hedge_delay(timeout: Duration) -> Duration {
    (timeout / 4).clamp(MIN_HEDGE_DELAY, NO_REPLY_AFTER)
}

/// The [`CONNECT_INTERVAL`] for a request that keeps this lease alive.
pub(crate) fn connect_interval(lease: Duration) -> Duration {
    (lease / CONNECTS_PER_LEASE).clamp(MIN_HEDGE_DELAY, CONNECT_INTERVAL)
}

/// Exponential backoff with a cap. Jitter keeps clients from retrying at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new()
    }
}

impl Backoff {
    pub(crate) const fn between(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// The pauses after any failed request or connection.
    pub(crate) const fn new() -> Self {
        Self::between(Duration::from_millis(10), MAX_RETRY_PAUSE)
    }

    /// The pauses after another client has won a race. The server is healthy, so they are short.
    pub(crate) const fn after_conflict() -> Self {
        Self::between(Duration::from_millis(1), Duration::from_millis(100))
    }

    /// The pauses of a closing keeper, which has time for only a few retries.
    pub(crate) const fn before_exit() -> Self {
        Self::between(Duration::from_millis(10), MIN_POLL_PAUSE)
    }

    /// The pauses after an error reply whose cause only an operator can fix, such as a missing permission.
    pub(crate) const fn after_denial() -> Self {
        Self::between(Duration::from_secs(1), Duration::from_secs(30))
    }

    /// Returns a random pause between half and all of the current maximum, then doubles that maximum up to the cap.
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
