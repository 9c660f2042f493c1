//! Pauses between retries.

use std::time::Duration;

/// Exponential backoff with a cap. Jitter keeps clients from retrying at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// The backoff for reconnecting.
    pub(crate) const fn reconnecting() -> Self {
        Self::new(Duration::from_millis(10), Duration::from_secs(1))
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

#[cfg(all(test, repository))]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_cap_and_start_again() {
        let mut backoff = Backoff::reconnecting();
        for step in [10, 20, 40, 80, 160, 320, 640, 1000, 1000] {
            let pause = backoff.next();
            let step = Duration::from_millis(step);
            assert!(pause >= step / 2 && pause <= step, "{pause:?} of {step:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= Duration::from_millis(10));
    }
}
