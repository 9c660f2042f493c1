//! The fixture that starts a supervisor with a command and observes both.

use super::exit;
use super::processes::wait_for;
use super::stand_in;
use lockkeeper_testkit::shell_quoted;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// How long the hold lives, in milliseconds.
#[derive(Clone, Copy)]
pub(crate) enum Lease {
    Renewed(u64),
    Fixed(u64),
}

/// Longer than any test.
pub(crate) const LONG_LEASE: Lease = Lease::Renewed(120_000);

/// The usual margin, which is the time from the loss of the lock until the command gets SIGKILL.
pub(crate) const MARGIN_MS: u64 = 100;

/// Starts supervisors with one lease, in a temporary folder where their commands leave files for the test.
pub(crate) struct Launcher {
    folder: TempDir,
    lease: Lease,
    margin_ms: u64,
}

impl Launcher {
    pub(crate) fn new(lease: Lease, margin_ms: u64) -> Self {
        Self {
            folder: TempDir::new().expect("a folder"),
            lease,
            margin_ms,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn touch(&self, name: &str) {
        fs::write(self.path(name), "").expect("written");
    }

    /// Makes the simulated lock busy, so that a supervisor waits for it.
    pub(crate) fn make_lock_busy(&self) {
        self.touch("busy");
    }

    /// Waits until a supervisor has found the lock busy.
    #[track_caller]
    pub(crate) fn wait_for_busy_attempt(&self) {
        wait_for("the wait", || self.path("waiting").exists());
    }

    /// Makes the supervisor lose its simulated lock.
    pub(crate) fn lose_lock(&self) {
        self.touch("lose");
    }

    /// Whether the supervisor has counted a signal as a request to stop. It records that when the command has ended.
    pub(crate) fn was_asked_to_end(&self) -> bool {
        self.path("asked-to-end").exists()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until the command has written a file that ends with a newline.
    pub(crate) fn wait_for_file(&self, name: &str) -> String {
        wait_for(name, || self.read(name).ends_with('\n'));
        self.read(name)
    }

    /// Waits for a file with process ids.
    pub(crate) fn wait_for_processes(&self, name: &str) -> Vec<i32> {
        let numbers = self.wait_for_file(name);
        numbers
            .split_whitespace()
            .map(|number| number.parse().expect("a number"))
            .collect()
    }

    /// The command line that starts a supervisor with this command.
    pub(crate) fn shell_line(&self, command: &[&str]) -> String {
        let words: Vec<_> = self.words(command).iter().map(shell_quoted).collect();
        words.join(" ")
    }

    fn words(&self, command: &[&str]) -> Vec<String> {
        let (mode, lease) = match self.lease {
            Lease::Renewed(lease) => ("renewed", lease),
            Lease::Fixed(lease) => ("fixed", lease),
        };
        let program = std::env::current_exe().expect("our path");

        let ours = [
            program.to_str().expect("text").to_owned(),
            stand_in::SUBCOMMAND.to_owned(),
            self.folder.path().to_str().expect("text").to_owned(),
            lease.to_string(),
            self.margin_ms.to_string(),
            mode.to_owned(),
        ];

        ours.into_iter()
            .chain(command.iter().map(|word| (*word).to_owned()))
            .collect()
    }

    /// Starts the supervisor through the wrapper program `wrapper`, if that is not empty.
    pub(crate) fn start_through(&self, wrapper: &[&str], command: &[&str]) -> Running {
        let words: Vec<String> = wrapper
            .iter()
            .map(|word| (*word).to_owned())
            .chain(self.words(command))
            .collect();

        let child = Command::new(&words[0])
            .args(&words[1..])
            .current_dir(self.folder.path())
            .stdin(Stdio::piped())
            .stdout(File::create(self.path("stdout")).expect("a file"))
            .stderr(File::create(self.path("stderr")).expect("a file"))
            .spawn()
            .expect("started");
        Running {
            child,
            folder: self.folder.path().to_owned(),
        }
    }

    pub(crate) fn start(&self, command: &[&str]) -> Running {
        self.start_through(&[], command)
    }

    /// Starts a script; it runs in the folder.
    pub(crate) fn script(&self, script: &str) -> Running {
        self.start(&["sh", "-c", script])
    }
}

/// A running supervisor. It is killed on drop.
pub(crate) struct Running {
    child: Child,
    folder: PathBuf,
}

impl Running {
    pub(crate) fn number(&self) -> i32 {
        i32::try_from(self.child.id()).expect("a process number")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.number()), signal).expect("signalled");
    }

    pub(crate) fn type_in(&mut self, text: &str) {
        let mut input = self.child.stdin.take().expect("not typed before");
        input.write_all(text.as_bytes()).expect("typed");
    }

    /// Waits for the exit, with a timeout. Output goes to files, because a grandchild could keep a pipe open.
    pub(crate) fn wait_for_output(mut self) -> Output {
        let mut status = None;
        wait_for("the supervisor's end", || {
            status = self.child.try_wait().expect("waited");
            status.is_some()
        });

        let read = |name| fs::read(self.folder.join(name)).expect("output");
        Output {
            status: status.expect("ended"),
            stdout: read("stdout"),
            stderr: read("stderr"),
        }
    }

    /// The exit code as a shell reports it. SIGINT is the only signal of which the supervisor may die.
    pub(crate) fn wait_for_exit_code(self) -> Option<i32> {
        let status = self.wait_for_output().status;
        status
            .code()
            .or((status.signal() == Some(Signal::SIGINT as i32)).then_some(exit::BY_SIGINT))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
