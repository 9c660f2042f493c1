//! Describes the locks that `run`, `elect` or `acquire` wants, independently of that command's options.

use std::time::Duration;

use lockkeeper::{DetachedHold, Lease};
use tokio::time::Instant;

use super::outage::Outage;
use super::server::REPLY_TIMEOUT;
use crate::arguments::{Schedule, Verbosity};

/// The locks to acquire, and their options.
#[derive(Clone, Debug)]
pub(super) struct LockRequest {
    pub(super) names: Vec<String>,
    pub(super) lock_type: LockType,
    pub(super) lease: Lease,
    /// The wait timeout, from `--wait`. Zero means a single attempt.
    pub(super) wait: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
    pub(super) verbosity: Verbosity,
    pub(super) outage: Outage,
}

/// The kind of lock, with the options that are specific to it.
#[derive(Clone, Debug)]
pub(super) enum LockType {
    Mutex(lockkeeper::Layout),
    /// Whichever of the names is free.
    AnyMutex(lockkeeper::Layout),
    /// The mutex that this hold has locked.
    Resumed(lockkeeper::Layout, DetachedHold),
    Fair,
    Read,
    Write,
    /// One permit of a semaphore. The number is the semaphore's total, if `--permits` sets it.
    Permit(Option<u32>),
    Job {
        layout: lockkeeper::Layout,
        schedule: Schedule,
        time_zone: Option<String>,
        is_at_most_once: bool,
        tries: Option<u32>,
    },
    Leadership {
        candidate: Option<String>,
        /// Whether this process has had a term before.
        has_led: bool,
    },
}

impl LockRequest {
    /// The names to inspect for a message about the wait.
    ///
    /// With `--any`, a wait means that all names are busy, so the first one serves as an example.
    pub(super) fn reported_names(&self) -> &[String] {
        match self.lock_type {
            LockType::AnyMutex(_) => &self.names[..1],
            _ => &self.names,
        }
    }

    /// The words with which a message refers to the lock, when `name` was found busy.
    pub(super) fn describe(&self, name: &str) -> String {
        match (&self.lock_type, self.names.len()) {
            (LockType::AnyMutex(_), count @ 2..) => format!("any of {count} locks, such as \"{}\"", self.names[0]),
            _ => format!("\"{name}\""),
        }
    }

    pub(super) const fn is_job(&self) -> bool {
        matches!(self.lock_type, LockType::Job { .. })
    }

    /// Whether only one attempt is made.
    pub(super) fn is_single_attempt(&self) -> bool {
        self.wait == Some(Duration::ZERO)
    }

    /// The deadline for connecting and acquiring, if there is one.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let timeout = if self.is_single_attempt() {
            REPLY_TIMEOUT
        } else {
            self.wait?
        };
        Instant::now().checked_add(timeout)
    }
}
