//! Lets the supervisor and the guardian sleep until a deadline passes or an event arrives.
//!
//! An `Alarm` is a timer in the form of a file descriptor. So `sleep` can wait for it together with signals and pipes.

use super::moment::Moment;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A timer that also counts the time in which the machine is suspended, unlike the timeout of `poll`.
#[derive(Debug)]
pub(super) struct Alarm(OwnedFd);

impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(timerfd_create(
            TimerfdClockId::Boottime,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?))
    }

    /// Arms the timer, or disarms it with `None`. A moment in the past fires at once.
    pub(super) fn set(&self, moment: Option<Moment>) -> io::Result<()> {
        let off = Timespec { tv_sec: 0, tv_nsec: 0 };
        let at = moment.map_or(off, Moment::timespec);
        timerfd_settime(
            &self.0,
            TimerfdTimerFlags::ABSTIME,
            &Itimerspec {
                it_interval: off,
                it_value: at,
            },
        )?;
        Ok(())
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Blocks until one of the sources is readable or closed.
pub(super) fn sleep(sources: &[&dyn AsFd]) -> io::Result<()> {
    let descriptors = sources.iter().map(|source| source.as_fd());
    let mut descriptors: Vec<_> = descriptors
        .map(|source| PollFd::from_borrowed_fd(source, PollFlags::IN))
        .collect();
    match poll(&mut descriptors, None) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(problem) => Err(problem.into()),
    }
}
