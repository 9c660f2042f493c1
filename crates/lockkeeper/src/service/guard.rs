use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::core::Core;
use super::hold::{Hold, HoldState};
use super::release::Unlocked;
use super::wait_queue::WaitQueue;
use crate::base::clock::Moment;
use crate::base::token::Token;
use crate::error::Error;

/// One local holder's turn under a hold. Dropping it hands the hold off, or frees it in the background.
#[derive(Debug)]
pub(crate) struct GuardInner {
    pub(crate) queue: Arc<WaitQueue>,
    pub(crate) hold: Arc<Hold>,
    pub(crate) token: Token,
    started: Moment,
    ended: AtomicBool,
}

impl GuardInner {
    pub(super) fn new(queue: &Arc<WaitQueue>, hold: &Arc<Hold>, token: Token, started: Moment) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::clone(queue),
            hold: Arc::clone(hold),
            token,
            started,
            ended: AtomicBool::new(false),
        })
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.queue.core
    }

    /// The state of the hold at this moment.
    pub(crate) fn state(&self) -> HoldState {
        self.hold.state_here(self.core().now())
    }

    /// Gives the turn up and tells what became of the hold. Dropping the future leaves the release to the background.
    pub(crate) async fn unlock(&self) -> Result<Unlocked, Error> {
        self.queue.unlock(self).await
    }

    /// Marks the turn as over; true the first time. What follows from it is the caller's to do.
    pub(super) fn end(&self) -> bool {
        !self.ended.swap(true, Ordering::AcqRel)
    }

    /// Tells metrics and the log how long the turn was.
    pub(super) fn record(&self, now: Moment) {
        let held = now.since(self.started);
        self.core().meters.hold.record(held.as_secs_f64());
        tracing::debug!(
            name = %self.hold.target.name, owner = %self.hold.owner, token = self.token.get(), ?held, "lock given up"
        );
    }
}

impl Drop for GuardInner {
    fn drop(&mut self) {
        if self.end() {
            self.queue.end_in_background(self);
        }
    }
}
