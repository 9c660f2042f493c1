//! A pseudo-terminal for the CLI's output and messages.

use std::fs::File;
use std::io::Read;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper_testkit::wait_until;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::cli::lockkeeper;
use crate::commands::fixture::Program;

/// A terminal with 80 columns and 24 rows.
pub(crate) struct Terminal {
    /// Kept open, so that the thread that reads the output ends only when this is dropped.
    device: File,
    keyboard: File,
    output: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    pub(crate) fn open() -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
        grantpt(&master).and_then(|()| unlockpt(&master)).expect("a terminal");
        let name = ptsname(&master, Vec::new()).expect("its name");
        let device = File::options()
            .read(true)
            .write(true)
            .open(name.to_str().expect("text"));
        let device = device.expect("the terminal");

        let size = Winsize {
            ws_row: 24,
            ws_col: 80,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&device, size).expect("a size");

        let output = Arc::new(Mutex::new(Vec::new()));
        let printed = Arc::clone(&output);
        let mut screen = File::from(master);
        let keyboard = screen.try_clone().expect("the terminal");
        std::thread::spawn(move || {
            let mut part = [0; 4_096];
            while let Ok(count @ 1..) = screen.read(&mut part) {
                printed.lock().expect("no panic").extend(&part[..count]);
            }
        });
        Self {
            device,
            keyboard,
            output,
        }
    }

    /// The terminal as a process's input or output.
    pub(crate) fn device(&self) -> File {
        self.device.try_clone().expect("the terminal")
    }

    /// What is written to this counts as typed.
    #[allow(
        dead_code,
        reason = "only the tests of login programs type, and they need every store"
    )]
    pub(crate) fn keyboard(&self) -> &File {
        &self.keyboard
    }

    /// Starts the CLI on this terminal, without colours.
    pub(crate) fn start(&self, url: &str, words: &[&str]) -> Program {
        let mut command = lockkeeper(url);
        command.args(words).envs([("TERM", "xterm"), ("NO_COLOR", "1")]);
        command.stdin(Stdio::null()).stdout(self.device()).stderr(self.device());
        Program(command.spawn().expect("the CLI"))
    }

    /// Waits until the output contains `text`, and returns all output so far.
    pub(crate) async fn wait_for_text(&self, text: &str) -> String {
        wait_until(text, Duration::from_secs(30), async || {
            let seen = String::from_utf8_lossy(&self.output.lock().expect("no panic")).replace('\r', "");
            if seen.contains(text) { Ok(seen) } else { Err(seen) }
        })
        .await
    }
}
