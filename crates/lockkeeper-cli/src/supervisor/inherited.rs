//! Passes a pipe to a helper process by its file descriptor number.

use rustix::io::{FdFlags, fcntl_setfd};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

/// Makes the pipe inheritable and returns its descriptor number.
pub(super) fn lend(pipe: &(impl AsFd + AsRawFd)) -> io::Result<RawFd> {
    fcntl_setfd(pipe, FdFlags::empty())?;
    Ok(pipe.as_raw_fd())
}

/// Reopens an inherited pipe with close-on-exec, and closes the inherited descriptor. Using `/proc` avoids `unsafe`.
pub(super) fn take(number: RawFd, write: bool) -> io::Result<File> {
    let file = File::options()
        .read(!write)
        .write(write)
        .open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(file)
}
