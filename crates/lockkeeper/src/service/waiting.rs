//! Decides how long a waiter pauses after it has found an object busy.
//!
//! By default a waiter sleeps until a signal. But a signal can be lost, and a lease that expires sends none. So the
//! waiter also sets a timer, for the time that [`recheck_after`] returns. A user can choose [`Polling`] instead, which
//! needs no signals.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Core, Settings};
use crate::base::lease::whole_milliseconds;
use crate::engine::{Busy, Channel, Target};

/// A schedule for waiting by polling instead of pub/sub signals.
///
/// Use it on deployments without pub/sub, or to match the behaviour of other clients. The first pause is `pause`. Each
/// later pause is `growth` times as long, up to `longest`. Up to 10% of random jitter is added to spread waiters out.
/// If attempts are limited, the call fails with [`Error::AttemptsExhausted`](crate::Error::AttemptsExhausted) after the
/// last one.
///
/// ```
/// use lockkeeper::Polling;
/// use std::time::Duration;
///
/// // Retry 50 times, sleep 40 milliseconds in between.
/// let fixed = Polling::every(Duration::from_millis(40)).attempts(50);
/// // 1 ms, 2 ms, 4 ms ... 128 ms.
/// let growing = Polling::every(Duration::from_millis(1)).growing(2.0, Duration::from_millis(128));
/// # let _ = (fixed, growing);
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
#[must_use]
pub struct Polling {
    pause: Duration,
    growth: f64,
    longest: Duration,
    attempts: Option<u32>,
}

/// The schedule of Redisson's spin lock, a mutex whose waiters poll: pauses that double from 1 ms to 128 ms.
pub(crate) const SPINNING: Polling = Polling::every(Duration::from_millis(1)).growing(2.0, Duration::from_millis(128));

impl Polling {
    /// Polls every `pause`, which is raised to at least one millisecond.
    pub const fn every(pause: Duration) -> Self {
        Self {
            pause,
            growth: 1.0,
            longest: pause,
            attempts: None,
        }
    }

    /// Multiplies each pause by `growth` (at least 1), up to `longest`.
    pub const fn growing(mut self, growth: f64, longest: Duration) -> Self {
        self.growth = growth;
        self.longest = longest;
        self
    }

    /// Limits the number of attempts. At least one is always made.
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    /// The most attempts that the caller allows, if it has set a limit.
    pub(super) fn limit(&self) -> Option<u32> {
        self.attempts.map(|attempts| attempts.max(1))
    }

    /// The longest pause, without jitter.
    pub(super) fn longest_pause(&self) -> Duration {
        self.longest.max(self.pause)
    }

    /// The pause after the attempt with the number `attempts`, where the first attempt is 1.
    pub(super) fn pause_after(&self, attempts: u32) -> Duration {
        let exponent = i32::try_from(attempts.saturating_sub(1)).unwrap_or(i32::MAX);
        let longest = self.longest_pause().as_secs_f64();
        let seconds = (self.pause.as_secs_f64() * self.growth.max(1.0).powi(exponent)).min(longest);
        jittered(Duration::try_from_secs_f64(seconds).unwrap_or(self.longest)).max(Duration::from_millis(1))
    }
}

/// Adds up to 10% of random jitter, so that waiters do not retry at the same moment.
fn jittered(pause: Duration) -> Duration {
    pause.saturating_add(pause.mul_f64(fastrand::f64() / 10.0))
}

/// How long a waiter sleeps after a busy reply if no signal arrives.
///
/// The waiter retries when the holder's lease expires, or after a regular interval if that is sooner. The interval is
/// long only if the waiter can rely on signals. `live` says whether the server has confirmed its subscription to them.
pub(super) fn recheck_after(settings: &Settings, target: &Target, busy: Busy, live: bool) -> Duration {
    let mut cap = if target.spec.may_be_released_without_signal() {
        settings.recheck_plain
    } else if live {
        settings.recheck
    } else {
        settings.recheck_unsubscribed
    };
    // The busy reply may ask for an earlier retry. That of a fair mutex does, because the waiter ahead may stall, or
    // leave the queue without a signal.
    if let Some(again) = busy.retry_after {
        cap = cap.min(Duration::from_millis(again));
    }
    // Add jitter, and round to whole milliseconds, the unit of a TTL. In a test with a simulated clock, fractions would
    // add up over the retries, and the last retry would not fall exactly on the lock's expiry.
    let cap = Duration::from_millis(whole_milliseconds(jittered(cap)));
    busy.time_left
        .map_or(cap, |left| {
            Duration::from_millis(left.saturating_add(settings.expiry_delay_ms)).min(cap)
        })
        .max(Duration::from_millis(1))
}

/// Waits until the server confirms a new subscription, at most for the setting `recheck_unsubscribed`.
///
/// The caller must then retry its request, because it has missed any signal sent before the confirmation.
pub(super) fn confirmation<'a>(core: &'a Core, target: &'a Target, channel: &'a Channel) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let until = core.clock_now().plus(core.settings.recheck_unsubscribed);
        if core.timeout_at(until, channel.becomes_live()).await.is_none() {
            tracing::debug!(name = %target.name, "waiting without a confirmed subscription");
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_the_cap_and_stay_there() {
        let polling = Polling::every(Duration::from_millis(10)).growing(3.0, Duration::from_millis(100));
        let within = |attempts: u32, base: u64| {
            let pause = polling.pause_after(attempts);
            pause >= Duration::from_millis(base) && pause <= Duration::from_millis(base + base / 10 + 1)
        };
        assert!(within(1, 10) && within(2, 30) && within(3, 90) && within(4, 100) && within(4_000_000_000, 100));
    }

    #[test]
    fn invalid_values_are_clamped() {
        let polling = Polling::every(Duration::ZERO)
            .growing(f64::NAN, Duration::ZERO)
            .attempts(0);
        assert_eq!(polling.limit(), Some(1));
        assert_eq!(polling.pause_after(7), Duration::from_millis(1));
    }
}
