//! Decides how long a waiter pauses after it has found an object busy.
//!
//! By default a waiter sleeps until a signal. But a signal can be lost, and a lease that expires sends none. So the
//! waiter also sets a timer, for the time that [`recheck_after`] returns. A user can choose [`Polling`] instead, which
//! needs no signals.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Core, Settings};
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::engine::{Busy, Channel, Target};
use crate::error::{BusyCause, Error};

const MIN_PAUSE: Duration = Duration::from_millis(1);

/// A schedule for waiting by polling instead of pub/sub signals.
///
/// Use it to choose the pauses yourself, or to match the behaviour of other clients. You do not need it on a deployment
/// without pub/sub, where waiters poll by themselves.
///
/// The first pause is `pause`. Each later pause is `growth` times as long, up to `longest`. Up to 10% of random jitter
/// is added to spread waiters out.
///
/// A caller that polls notices a release or an expired lease only at its next attempt.
///
/// On PostgreSQL, etcd and ZooKeeper, a caller waits as if it had no schedule. There the schedule only limits the wait,
/// through [`attempts`](Self::attempts).
///
/// On Redis, a caller joins the queue at its first poll after a second of waiting. It can then poll more often than its
/// schedule says, so that it does not miss its turn. So can a writer that is blocked by readers. A waiter for a fair
/// mutex does not, and can lose its position if a pause outlasts the [grace period](crate::KeeperBuilder::fair_grace).
///
/// # Examples
/// ```
/// use lockkeeper::Polling;
/// use std::time::Duration;
///
/// // 50 attempts with pauses of 40 milliseconds, so about two seconds.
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
    /// Polls every `pause`, with a minimum of one millisecond.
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

    /// Limits the wait to the time that this many attempts take. At least one is always made.
    ///
    /// The callers of one keeper share their requests, so the limit is enforced as a duration: the sum of the pauses
    /// between the attempts, with jitter. Four attempts every 200 ms take 600 to 660 ms. The call then waits for the
    /// reply to one last attempt. If the object is still busy, or an earlier caller gets it, the call fails with
    /// [`Error::AttemptsExhausted`](crate::Error::AttemptsExhausted).
    ///
    /// A shorter [wait timeout](crate::Mutex::max_wait) ends the call first. Set one to bound the wait for an
    /// unresponsive server too.
    #[doc(alias("retry", "retries", "retryCount"))]
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    /// The limit for one call, if the attempts are limited.
    pub(crate) fn limit(&self) -> Option<AttemptLimit> {
        let attempts = self.attempts?.max(1);
        let last_after = jittered(self.sum_of_pauses(attempts - 1));
        Some(AttemptLimit { attempts, last_after })
    }

    fn first_pause(&self) -> Duration {
        self.pause.max(MIN_PAUSE)
    }

    /// The longest pause, without jitter.
    pub(super) fn longest_pause(&self) -> Duration {
        self.longest.max(self.first_pause())
    }

    /// The factor by which pauses grow. It is finite, and at least 1.
    fn factor(&self) -> f64 {
        let to_longest = self.longest_pause().div_duration_f64(self.first_pause());
        self.growth.max(1.0).min(to_longest)
    }

    /// The pause that follows the `previous` one, both without jitter.
    pub(super) fn pause_after(&self, previous: Option<Duration>) -> Duration {
        previous.map_or(self.first_pause(), |pause| {
            scaled(pause, self.factor()).min(self.longest_pause())
        })
    }

    /// The sum of the first `count` pauses, without jitter.
    fn sum_of_pauses(&self, count: u32) -> Duration {
        let first = self.first_pause();
        let longest = self.longest_pause();
        let factor = self.factor();
        if factor <= 1.0 {
            return first.saturating_mul(count);
        }

        // The pauses below the longest form a geometric series.
        let growing = longest.div_duration_f64(first).log(factor).ceil().min(count.into());
        let while_growing = scaled(first, (factor.powf(growing) - 1.0) / (factor - 1.0));
        while_growing.saturating_add(scaled(longest, f64::from(count) - growing))
    }
}

/// What [`Polling::attempts`] means for one call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AttemptLimit {
    attempts: u32,
    /// The time from the start of the call to its last attempt.
    last_after: Duration,
}

impl AttemptLimit {
    pub(super) fn last_attempt_at(self, started: Moment) -> Moment {
        started.plus(self.last_after)
    }

    pub(super) const fn allows_retry(self) -> bool {
        !self.last_after.is_zero()
    }

    /// The limit for the rest of a call that has already `waited`.
    pub(super) const fn after(mut self, waited: Duration) -> Self {
        self.last_after = self.last_after.saturating_sub(waited);
        self
    }

    pub(super) fn exhausted(self, target: &Target, cause: BusyCause) -> Error {
        Error::AttemptsExhausted {
            name: target.name.to_string(),
            attempts: self.attempts,
            cause,
        }
    }
}

/// Like [`Duration::mul_f64`], but saturates.
fn scaled(time: Duration, factor: f64) -> Duration {
    Duration::try_from_secs_f64(time.as_secs_f64() * factor).unwrap_or(Duration::MAX)
}

/// Adds up to 10% of random jitter, so that waiters do not retry at the same moment.
pub(super) fn jittered(pause: Duration) -> Duration {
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
    if let Some(again) = busy.retry_after_ms {
        cap = cap.min(Duration::from_millis(again));
    }

    // Add jitter, and round to whole milliseconds, the unit of a TTL. In a test with a simulated clock, fractions would
    // add up over the retries, and the last retry would not fall exactly on the lock's expiry.
    let cap = Duration::from_millis(whole_milliseconds(jittered(cap)));
    busy.time_left_ms
        .map_or(cap, |left| {
            Duration::from_millis(left.saturating_add(settings.expiry_delay_ms)).min(cap)
        })
        .max(MIN_PAUSE)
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
        let pauses = [None, Some(10), Some(90), Some(100)].map(|ms| polling.pause_after(ms.map(Duration::from_millis)));
        assert_eq!(pauses, [10, 30, 100, 100].map(Duration::from_millis));

        let sums = [0, 1, 2, 3, 4, 1_003].map(|count| polling.sum_of_pauses(count));
        assert_eq!(sums, [0, 10, 40, 130, 230, 100_130].map(Duration::from_millis));
    }

    #[test]
    fn invalid_values_are_clamped() {
        let polling = Polling::every(Duration::ZERO)
            .growing(f64::NAN, Duration::ZERO)
            .attempts(0);
        assert!(!polling.limit().unwrap().allows_retry());
        assert_eq!(polling.pause_after(Some(MIN_PAUSE)), MIN_PAUSE);

        let endless = polling.growing(f64::INFINITY, Duration::MAX).attempts(u32::MAX);
        assert_eq!(endless.pause_after(None), MIN_PAUSE);
        assert_eq!(endless.limit().unwrap().last_after, Duration::MAX);
    }
}
