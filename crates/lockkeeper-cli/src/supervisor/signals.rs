//! Receives the supervisor's signals. They are blocked at startup, and then read from a `signalfd` like other events.
//!
//! The supervisor does not catch or ignore the signals that it forwards, so the child only has to restore the signal
//! mask. A signal that the CLI's parent has set to be ignored, as `nohup` does, stays ignored in the supervisor and in
//! the command.

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

/// The signals that are forwarded to the command.
const FORWARDED: [Signal; 9] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGWINCH,
    Signal::SIGTSTP,
];

/// The source from which the supervisor reads its blocked signals.
#[derive(Debug)]
pub(super) struct Signals {
    descriptor: SignalFd,
    /// The signals that were blocked in addition to the inherited mask.
    added: SigSet,
    /// Signals that were read but not yet handled.
    set_aside: RefCell<VecDeque<Signal>>,
    /// Whether the supervisor may suspend itself. It may not if SIGTSTP was already ignored or blocked at startup.
    can_stop: bool,
}

impl Signals {
    /// Blocks the signals and opens the `signalfd`. Threads that start later inherit the mask.
    pub(super) fn prepare() -> io::Result<Self> {
        let ignored = Ignored::read()?;
        if ignored.contains(Signal::SIGCHLD) {
            install_sigchld_handler()?;
        }
        let mut wanted = SigSet::empty();
        for signal in FORWARDED.into_iter().filter(|signal| !ignored.contains(*signal)) {
            wanted.add(signal);
        }
        // The supervisor needs these two even if they were ignored at startup. A blocked signal is queued anyway.
        wanted.add(Signal::SIGCHLD);
        wanted.add(Signal::SIGCONT);
        // Blocking SIGTTOU allows reclaiming the terminal from the background. The signal is then never sent.
        wanted.add(Signal::SIGTTOU);
        let before = SigSet::thread_get_mask()?;
        wanted.thread_block()?;
        let descriptor = SignalFd::with_flags(&wanted, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let mut added = SigSet::empty();
        for signal in wanted.iter().filter(|signal| !before.contains(*signal)) {
            added.add(signal);
        }
        Ok(Self {
            descriptor,
            added,
            set_aside: RefCell::default(),
            can_stop: added.contains(Signal::SIGTSTP),
        })
    }

    /// The signals that the child must unblock to restore the inherited mask.
    pub(super) fn added(&self) -> &SigSet {
        &self.added
    }

    /// The next signal that has arrived. Several of one kind may arrive as one.
    pub(super) fn next(&self) -> io::Result<Option<Signal>> {
        if let Some(signal) = self.set_aside.borrow_mut().pop_front() {
            return Ok(Some(signal));
        }
        self.read()
    }

    fn read(&self) -> io::Result<Option<Signal>> {
        loop {
            match self.descriptor.read_signal() {
                Ok(None) => return Ok(None),
                Ok(Some(arrived)) => {
                    let number = i32::try_from(arrived.ssi_signo).unwrap_or(0);
                    if let Ok(signal) = Signal::try_from(number) {
                        return Ok(Some(signal));
                    }
                }
                Err(Errno::EINTR) => {}
                Err(problem) => return Err(problem.into()),
            }
        }
    }

    /// Stops the supervisor's process group, as Ctrl-Z does, and returns `true` after it is continued.
    ///
    /// Returns `false` if the stop is ignored, as in an orphaned group that no shell would continue.
    pub(super) fn stop_ourselves(&self) -> io::Result<bool> {
        if !self.can_stop {
            return Ok(false);
        }
        let mut stop = SigSet::empty();
        stop.add(Signal::SIGTSTP);
        kill(Pid::from_raw(0), Signal::SIGTSTP)?;
        // All threads stop inside this call. It returns after SIGCONT, or at once if the kernel ignores the stop.
        stop.thread_unblock()?;
        stop.thread_block()?;
        let mut continued = false;
        while let Some(signal) = self.read()? {
            if signal == Signal::SIGCONT {
                continued = true;
            } else {
                self.set_aside.borrow_mut().push_back(signal);
            }
        }
        Ok(continued)
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// The signals that were ignored when the CLI started, as a bit mask.
struct Ignored(u64);

impl Ignored {
    fn read() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let mask = mask.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
        mask.map(Self)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "/proc/self/status has no SigIgn"))
    }

    fn contains(&self, signal: Signal) -> bool {
        self.0 >> (signal as i32 - 1) & 1 == 1
    }
}

/// Replaces an inherited "ignore" for SIGCHLD with a handler.
///
/// While SIGCHLD is ignored, the kernel discards the exit status of children, which the supervisor needs. The handler
/// never runs, because the signal is blocked.
fn install_sigchld_handler() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    // The handler stays installed after the stream is dropped.
    drop(tokio::signal::unix::signal(tokio::signal::unix::SignalKind::child())?);
    Ok(())
}
