//! The locks that `run` or `elect` wants.

use std::time::Duration;

use lockkeeper::Lease;
use tokio::time::Instant;

use super::server::{DEFAULT_CONNECT_TIMEOUT, REPLY_TIMEOUT};
use crate::arguments::Verbosity;

/// The locks to acquire, and their options.
#[derive(Clone, Debug)]
pub(super) struct LockRequest {
    pub(super) names: Vec<String>,
    pub(super) lock_type: LockType,
    pub(super) lease: Lease,
    pub(super) wait: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
    pub(super) verbosity: Verbosity,
}

/// The kind of lock, with the options that are specific to it.
#[derive(Clone, Debug)]
pub(super) enum LockType {
    Mutex(lockkeeper::Layout),
    /// Whichever of the names is free.
    AnyMutex(lockkeeper::Layout),
    Fair,
    Read,
    Write,
    /// One permit. The number is the declared total of the semaphore.
    Permit(Option<u32>),
    JobLock {
        layout: lockkeeper::Layout,
        at_least: Duration,
    },
    Leadership {
        candidate: Option<String>,
        /// Whether this process has had a term before.
        has_led: bool,
    },
}

impl LockRequest {
    /// The names that are inspected for a message. If any name will do, all are busy, and the first stands for them.
    pub(super) fn reported_names(&self) -> &[String] {
        match self.lock_type {
            LockType::AnyMutex(_) => &self.names[..1],
            _ => &self.names,
        }
    }

    /// What a message calls the lock, if `name` is found busy.
    pub(super) fn describe(&self, name: &str) -> String {
        match (&self.lock_type, self.names.len()) {
            (LockType::AnyMutex(_), count @ 2..) => format!("any of {count} locks, such as \"{}\"", self.names[0]),
            _ => format!("\"{name}\""),
        }
    }

    /// Whether only one attempt is made.
    pub(super) fn is_single_attempt(&self) -> bool {
        let is_job_lock = matches!(self.lock_type, LockType::JobLock { .. });
        self.wait.map_or(is_job_lock, |wait| wait.is_zero())
    }

    /// The deadline for connecting and acquiring, if there is one.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let limit = match (self.wait, &self.lock_type) {
            (Some(Duration::ZERO), _) => Some(REPLY_TIMEOUT),
            // The library ends its retries by then. This limits the explanation and the clean-up too.
            (None, LockType::JobLock { at_least, .. }) => {
                Some(DEFAULT_CONNECT_TIMEOUT.min(*at_least).max(REPLY_TIMEOUT))
            }
            (wait, _) => wait,
        };
        limit.and_then(|limit| Instant::now().checked_add(limit))
    }
}
