//! How the services read the time and wait for it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::executor::Executor;
use super::parking::ParkedThread;
use crate::base::clock::{Clock, Moment};

/// The longest sleep between two readings of the deadline clock.
///
/// Timers stop while the machine is suspended, but that clock does not. After a resume, the client notices a passed
/// deadline within this time.
pub(super) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time of one keeper: real time with a server, or the virtual time of the embedded engine.
///
/// Virtual time moves in jumps, so it needs to know what is due and who is still at work.
pub(crate) trait Timebase: fmt::Debug + Send + Sync {
    /// Reads the deadline clock, after running any renewals that a jump has passed.
    fn now(&self) -> Moment;

    /// A timer for `moment`. It may fire early.
    fn timer(&self, moment: Moment, executor: &Executor) -> BoxFuture<'_, ()>;

    /// Announces that a renewal is due at this time.
    fn expect_renewal(&self, _due: Moment) {}

    /// Announces a thread that has begun a blocking call.
    fn add_thread(&self, _thread: &Arc<ParkedThread>) {}
}

/// Time that passes by itself.
#[derive(Debug)]
pub(crate) struct RealTime(pub(crate) Arc<dyn Clock>);

impl Timebase for RealTime {
    fn now(&self) -> Moment {
        Moment::of(&*self.0)
    }

    fn timer(&self, moment: Moment, executor: &Executor) -> BoxFuture<'_, ()> {
        Box::pin(executor.sleep(moment.since(self.now()).min(CLOCK_CHECK_INTERVAL)))
    }
}
