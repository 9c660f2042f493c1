//! Ends a child when the test process dies, however it dies.
//!
//! A killed test cannot clean up, so a small shell waits on a pipe from the test process. If it reads a line, it just
//! exits. If the pipe closes first, the test has died, and the shell kills the child and removes its folder. Other
//! children do not inherit the pipe.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;

const SCRIPT: &str = r#"
trap '' INT TERM HUP
if ! read -r word; then
  if [ -n "$1" ]; then kill -s "$3" "$1" && kill -s CONT "$1"; fi
  if [ -n "$2" ]; then rm -rf -- "$2"; fi
fi
"#;

/// One shell that watches over one child.
#[derive(Debug)]
pub(crate) struct Watchdog {
    shell: Child,
}

impl Watchdog {
    /// Starts a watchdog for `child`. It also removes `folder` if this process dies.
    pub(crate) fn over(child: &Child, folder: Option<&Path>) -> io::Result<Self> {
        Self::with_signal(child, folder, Signal::SIGKILL)
    }

    /// Like [`over`](Self::over), for a child that must clean up after itself.
    pub(crate) fn with_signal(child: &Child, folder: Option<&Path>, signal: Signal) -> io::Result<Self> {
        Self::start(&child.id().to_string(), folder, signal)
    }

    /// Starts a watchdog that only removes `folder`.
    pub(crate) fn over_folder(folder: &Path) -> io::Result<Self> {
        Self::start("", Some(folder), Signal::SIGKILL)
    }

    fn start(pid: &str, folder: Option<&Path>, signal: Signal) -> io::Result<Self> {
        let shell = Command::new("sh")
            .args(["-c", SCRIPT, "lockkeeper-testkit-watchdog"])
            .arg(pid)
            .arg(folder.unwrap_or_else(|| Path::new("")))
            .arg(signal.as_str().trim_start_matches("SIG"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { shell })
    }
}

impl Drop for Watchdog {
    /// Stops the shell. This must happen before the child is reaped and its pid can be reused.
    fn drop(&mut self) {
        if let Some(mut pipe) = self.shell.stdin.take()
            && pipe.write_all(b"done\n").is_err()
        {
            // The shell has already exited.
            return;
        }
        let _ = self.shell.wait();
    }
}
