use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep};

use super::core::{Core, Settings};
use crate::base::clock::Moment;
use crate::engine::{Busy, ObjectSpec, Subscription, Target, Topic};

/// How to wait by asking again and again instead of by signals.
///
/// For deployments without pub/sub, or to match a peer's habits. The first pause is `pause`; each next one is `growth`
/// times as long, up to `longest`; a random part of up to a tenth keeps waiters out of step. With a limit on attempts
/// the call ends with [`Error::AttemptsExhausted`](crate::Error::AttemptsExhausted) once that many were made.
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

/// As Redisson's spin lock waits.
pub(crate) const SPINNING: Polling = Polling::every(Duration::from_millis(1)).growing(2.0, Duration::from_millis(128));

impl Polling {
    /// Asks every `pause` (at least a millisecond).
    pub const fn every(pause: Duration) -> Self {
        Self {
            pause,
            growth: 1.0,
            longest: pause,
            attempts: None,
        }
    }

    /// Lengthens each pause by `growth` (at least 1) up to `longest`.
    pub const fn growing(mut self, growth: f64, longest: Duration) -> Self {
        self.growth = growth;
        self.longest = longest;
        self
    }

    /// Gives up after so many attempts (at least one is made).
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    pub(crate) fn limit(&self) -> Option<u32> {
        self.attempts.map(|attempts| attempts.max(1))
    }

    /// No pause is longer than this.
    pub(crate) fn longest_pause(&self) -> Duration {
        longest_jittered(self.longest.max(self.pause).max(Duration::from_millis(1)))
    }

    /// The pause after so many attempts.
    pub(crate) fn pause_after(&self, attempts: u32) -> Duration {
        let exponent = i32::try_from(attempts.saturating_sub(1)).unwrap_or(i32::MAX);
        let longest = self.longest.max(self.pause).as_secs_f64();
        let seconds = (self.pause.as_secs_f64() * self.growth.max(1.0).powi(exponent)).min(longest);
        jittered(Duration::try_from_secs_f64(seconds).unwrap_or(self.longest)).max(Duration::from_millis(1))
    }
}

/// A pause with a random part of up to a tenth on top, so that waiters do not move in step.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause.saturating_add(pause.mul_f64(fastrand::f64() / 10.0))
}

/// The longest pause that [`jittered`] makes of this one.
pub(crate) fn longest_jittered(pause: Duration) -> Duration {
    pause.saturating_add(pause / 10)
}

/// How long a refused caller sleeps at most before it looks again, if no signal comes. `live` tells whether it can rely on
/// its subscription.
pub(crate) fn recheck_after(settings: &Settings, spec: &ObjectSpec, busy: Busy, live: bool) -> Duration {
    let mut cap = if spec.is_silent() {
        settings.recheck_plain
    } else if live {
        settings.recheck
    } else {
        settings.recheck_unsubscribed
    };
    if let Some(again) = busy.retry_after {
        cap = cap.min(Duration::from_millis(again));
    }
    let cap = jittered(cap);
    busy.time_left
        .map_or(cap, |left| Duration::from_millis(left.saturating_add(1)).min(cap))
        .max(Duration::from_millis(1))
}

/// Subscribes, and waits until the server has confirmed that; but not for long, and not once `interrupted` ends. The next request then
/// closes the gap in which a signal could have been missed.
pub(crate) async fn subscribe(
    core: &Core,
    target: &Target,
    topic: &Topic,
    interrupted: impl Future<Output = ()>,
) -> Subscription {
    let subscription = core.engine.subscribe(target, topic);
    let patience = core.clock_now().plus(core.settings.recheck_unsubscribed);
    tokio::select! {
        () = subscription.channel().becomes_live() => {}
        () = interrupted => {}
        () = sleep_until(core, patience) => tracing::debug!(name = %target.name, "waiting without a confirmed subscription"),
    }
    subscription
}

/// The longest sleep without a look at the deadline clock. Timers stand still while the machine sleeps, the clock does
/// not: after a resume the passed deadline is noticed within this time.
pub(crate) const GLANCE: Duration = Duration::from_secs(1);

/// Ends when the deadline clock has reached `moment`, and never earlier. Works on any thread.
pub(crate) async fn sleep_until(core: &Core, moment: Moment) {
    while core.clock_now() < moment {
        timer(core, moment).await;
    }
}

/// The same for a future that is written by hand.
#[derive(Debug, Default)]
pub(crate) struct DeadlineTimer(Option<Pin<Box<Sleep>>>);

impl DeadlineTimer {
    /// Ready when the deadline clock has reached `moment`.
    pub(crate) fn poll_until(&mut self, core: &Core, moment: Moment, cx: &mut Context<'_>) -> Poll<()> {
        while core.clock_now() < moment {
            let sleep = self.0.get_or_insert_with(|| Box::pin(timer(core, moment)));
            ready!(sleep.as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

/// A timer that fires when the deadline clock should have reached `moment`, or after a [`GLANCE`]. It may fire early, so it
/// stays in this file, behind a look at the clock. Outside of a runtime the keeper's own drives it.
fn timer(core: &Core, moment: Moment) -> Sleep {
    let mut span = moment.since(core.clock_now());
    // The embedded engine's clock is the runtime's own: its timers are never behind it.
    if !core.engine.is_immediate() {
        span = span.min(GLANCE);
    }
    let instant = || {
        Instant::now()
            .checked_add(span)
            .unwrap_or_else(|| Instant::now() + Duration::from_secs(365 * 24 * 60 * 60))
    };
    if Handle::try_current().is_ok() {
        return tokio::time::sleep_until(instant());
    }
    let _context = core.executor.handle().enter();
    tokio::time::sleep_until(instant())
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
    fn nonsense_is_bounded() {
        let polling = Polling::every(Duration::ZERO)
            .growing(f64::NAN, Duration::ZERO)
            .attempts(0);
        assert_eq!(polling.limit(), Some(1));
        assert_eq!(polling.pause_after(7), Duration::from_millis(1));
    }
}
