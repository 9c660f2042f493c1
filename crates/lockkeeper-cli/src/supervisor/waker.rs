//! Wakes the supervisor from other threads, through an `eventfd` that the supervisor polls.

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::{Errno, read, write};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Wakes the supervisor. It is cheap to clone and to call. Wake-ups may be merged, but are never lost.
#[derive(Clone, Debug)]
pub struct Waker(Arc<OwnedFd>);

impl Waker {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(eventfd(
            0,
            EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK,
        )?)))
    }

    /// Wakes the supervisor.
    pub fn wake(&self) {
        // The only other error is a full counter, and then a wake-up is already pending.
        while write(&*self.0, &1_u64.to_ne_bytes()) == Err(Errno::INTR) {}
    }

    /// Consumes pending wake-ups. Call this *before* checking the state, so that no wake-up is lost.
    pub(super) fn clear(&self) {
        let mut count = [0; 8];
        while read(&*self.0, &mut count) == Err(Errno::INTR) {}
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
