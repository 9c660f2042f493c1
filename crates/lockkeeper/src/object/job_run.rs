//! What the work of a scheduled job receives.

use std::time::SystemTime;

use super::hold_view::HoldView;
use crate::service::job::StartedJob;

/// One run of a job, which a [`Job`](crate::Job) passes to its work.
#[derive(Clone, Debug)]
pub struct JobRun {
    due: SystemTime,
    try_number: u32,
    hold: HoldView,
}

impl JobRun {
    pub(super) fn of(started: &StartedJob) -> Self {
        Self {
            due: started.due,
            try_number: started.try_number,
            hold: HoldView::of(started.guard()),
        }
    }

    /// The scheduled time of this run. It is [assigned](crate::Job#scheduled-times) when the call starts, and does not
    /// change while the call waits for the lock.
    #[must_use]
    pub const fn due(&self) -> SystemTime {
        self.due
    }

    /// Which try of its scheduled time this is, counted from 1 on all replicas together.
    ///
    /// It can exceed [`Job::tries`](crate::Job::tries), as when a single call adds one.
    #[must_use]
    pub const fn try_number(&self) -> u32 {
        self.try_number
    }

    /// The view of the job's lock, with its fencing token.
    #[must_use]
    pub const fn hold(&self) -> &HoldView {
        &self.hold
    }
}
