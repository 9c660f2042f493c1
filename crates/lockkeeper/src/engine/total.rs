//! The total of a semaphore that the latest caller of a keeper has declared.

use std::num::NonZero;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The wait queue sets it, and an engine reads it for each request. So an acquire that waits in the server's queue
/// follows a change without losing its entry.
#[derive(Debug, Default)]
pub(crate) struct LatestTotal {
    total: AtomicU32,
    changes: AtomicU64,
}

impl LatestTotal {
    pub(crate) fn get(&self) -> Option<u32> {
        NonZero::new(self.total.load(Ordering::Acquire)).map(NonZero::get)
    }

    /// Returns whether this is a change.
    pub(crate) fn set(&self, total: u32) -> bool {
        let is_change = self.total.swap(total, Ordering::AcqRel) != total;
        if is_change {
            self.changes.fetch_add(1, Ordering::Release);
        }
        is_change
    }

    /// How often the total has changed. Whoever reads a count also reads that change's total, or a later one.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }
}
