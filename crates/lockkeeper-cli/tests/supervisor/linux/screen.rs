//! A fixture that runs a terminal session on a pseudo-terminal.

use super::processes::{TIMEOUT, session_members};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::process::setsid;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Arc, Mutex};

pub(crate) const SUBCOMMAND: &str = "__session";
const PROMPT: &str = "prompt> ";

/// The keys Ctrl-Z and Ctrl-C.
pub(crate) const SUSPEND: &str = "\u{1a}";
pub(crate) const INTERRUPT: &str = "\u{3}";

/// `SUBCOMMAND TERMINAL COMMAND...`: executes the command as the leader of a session on the terminal.
pub(crate) fn open_session(words: &[OsString]) -> ExitCode {
    let [terminal, program, arguments @ ..] = words else {
        return ExitCode::from(2);
    };

    setsid().expect("a new session");
    // A session leader without a terminal gets the first one that it opens.
    let terminal = File::options()
        .read(true)
        .write(true)
        .open(terminal)
        .expect("the terminal");

    let copy = || Stdio::from(terminal.try_clone().expect("a copy"));
    let problem = Command::new(program)
        .args(arguments)
        .stdin(copy())
        .stdout(copy())
        .stderr(copy())
        .exec();
    panic!("{problem}");
}

pub(crate) struct Screen {
    keyboard: File,
    shown: Arc<Mutex<String>>,
    session: Child,
    /// How many bytes of the output `wait_for` has consumed.
    read: usize,
}

impl Screen {
    pub(crate) fn open(command: &[&str]) -> Self {
        let device = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
        grantpt(&device).expect("granted");
        unlockpt(&device).expect("unlocked");
        let name = ptsname(&device, Vec::new()).expect("a name");

        let session = Command::new(std::env::current_exe().expect("our path"))
            .args([SUBCOMMAND, name.to_str().expect("text")])
            .args(command)
            .env("PS1", PROMPT)
            .env("TERM", "dumb")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("a session");

        let keyboard = File::from(device);
        let mut display = keyboard.try_clone().expect("a copy");
        let shown = Arc::new(Mutex::new(String::new()));
        let text = Arc::clone(&shown);
        // Ends with the session, when the terminal gives an error.
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count) = display.read(&mut bytes) {
                text.lock()
                    .expect("no panic")
                    .push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });

        Self {
            keyboard,
            shown,
            session,
            read: 0,
        }
    }

    /// A shell with job control.
    pub(crate) fn shell() -> Self {
        Self::open(&["bash", "--norc", "--noprofile", "-i"])
    }

    /// Types a command after the next prompt, because input may be lost while a job exits.
    pub(crate) fn command(&mut self, line: &str) {
        self.wait_for(PROMPT);
        self.type_line(line);
    }

    pub(crate) fn type_keys(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("typed");
    }

    pub(crate) fn type_line(&mut self, line: &str) {
        self.type_keys(&format!("{line}\n"));
    }

    /// Waits until `text` appears after the previous match.
    pub(crate) fn wait_for(&mut self, text: &str) {
        let place = lockkeeper_testkit::block_until(text, TIMEOUT, || {
            let unread = &self.shown.lock().expect("no panic")[self.read..];
            unread.find(text).ok_or_else(|| unread.to_owned())
        });
        self.read += place + text.len();
    }

    /// Checks the exit code of the last command through the shell.
    pub(crate) fn assert_exit_code(&mut self, code: i32) {
        self.command("echo code-$?-");
        self.wait_for(&format!("code-{code}-"));
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // After a failure there may be stopped jobs, which would stay when their shell is gone.
        for process in session_members(self.session.id()) {
            let _ = kill(Pid::from_raw(process), Signal::SIGKILL);
        }
        let _ = self.session.wait();
    }
}
