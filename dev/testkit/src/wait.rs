//! Polls for an observable state, instead of sleeping for a guessed time.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::lanes::TIMEOUT_PREFIX;
use crate::real_time;

/// The pause between the first checks.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The pause after a wait has lasted for `elapsed`. It grows, so that a long wait costs little processor time.
#[must_use]
pub fn pause_after(elapsed: Duration) -> Duration {
    (elapsed / 10).clamp(POLL_INTERVAL, Duration::from_millis(30))
}

/// The result of one check.
///
/// The simple form is `bool`. With a `Result`, the `Ok` value becomes the result of the wait. The `Err` value describes
/// the current state and is printed if the wait times out.
pub trait Observation: Debug + Sized {
    /// The value that a successful wait returns.
    type Reached;

    /// Returns the value if the awaited state is reached.
    ///
    /// # Errors
    ///
    /// The observation itself, if the state is not reached.
    fn reached(self) -> Result<Self::Reached, Self>;
}

impl Observation for bool {
    type Reached = ();

    fn reached(self) -> Result<(), Self> {
        if self { Ok(()) } else { Err(self) }
    }
}

impl<T: Debug, E: Debug> Observation for Result<T, E> {
    type Reached = T;

    fn reached(self) -> Result<T, Self> {
        self.map_err(Err)
    }
}

/// Polls every few milliseconds until the state is reached, and returns its value.
///
/// Uses real time, so it works while tokio's clock is paused. A check that hangs counts against the timeout. Dropping
/// the future stops the polling.
///
/// ```
/// # use std::time::Duration;
/// # use lockkeeper_testkit::wait_until;
/// # tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
/// let mut checks = 0;
/// wait_until("the third check", Duration::from_secs(1), async || {
///     checks += 1;
///     if checks >= 3 { Ok(()) } else { Err(checks) }
/// })
/// .await;
/// # });
/// ```
///
/// # Panics
///
/// With the description and the last observation, if the state is not reached within `timeout`.
pub async fn wait_until<O: Observation>(
    description: &str,
    timeout: Duration,
    mut check: impl AsyncFnMut() -> O,
) -> O::Reached {
    let start = Instant::now();
    let mut last: Option<O> = None;
    loop {
        let left = timeout.saturating_sub(start.elapsed());
        // Give each check a minimum time, or a short timeout might allow no check at all.
        let Ok(seen) = real_time::timeout(left.max(POLL_INTERVAL), check()).await else {
            panic!(
                "{TIMEOUT_PREFIX}waited {timeout:?} for {description}: the last check did not end; \
                 the previous one returned: {last:?}"
            );
        };
        let seen = match seen.reached() {
            Ok(reached) => return reached,
            Err(seen) => seen,
        };

        assert!(
            start.elapsed() < timeout,
            "{TIMEOUT_PREFIX}waited {timeout:?} for {description}: last seen {seen:?}"
        );
        last = Some(seen);
        real_time::sleep(pause_after(start.elapsed())).await;
    }
}

/// Like [`wait_until`], but blocks the thread. It cannot interrupt a check that hangs.
///
/// # Panics
///
/// With the description and the last observation, if the state is not reached within `timeout`.
#[track_caller]
pub fn block_until<O: Observation>(description: &str, timeout: Duration, mut check: impl FnMut() -> O) -> O::Reached {
    let start = Instant::now();
    loop {
        match check().reached() {
            Ok(reached) => return reached,
            Err(seen) => assert!(
                start.elapsed() < timeout,
                "{TIMEOUT_PREFIX}waited {timeout:?} for {description}: last seen {seen:?}"
            ),
        }
        std::thread::sleep(pause_after(start.elapsed()));
    }
}
