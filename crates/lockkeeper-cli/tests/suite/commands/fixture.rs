//! Fixtures that run the CLI against a real server, in the foreground or in the background.

use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use lockkeeper_testkit::{RedisServer, block_until, shell_quoted};
use serde_json::Value;

use crate::exit;

pub(crate) fn lockkeeper(server: &RedisServer) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
    command.env("LOCKKEEPER_URL", server.url()).stdin(Stdio::null());
    command
}

pub(crate) fn run(server: &RedisServer, words: &[&str]) -> Output {
    lockkeeper(server).args(words).output().unwrap()
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(crate) fn code(output: &Output) -> i32 {
    output
        .status
        .code()
        .unwrap_or_else(|| panic!("no exit code: {output:?}"))
}

/// Runs `true` under the locks without waiting.
pub(crate) fn try_run(server: &RedisServer, options: &[&str], names: &[&str]) -> Output {
    run(
        server,
        &[&["run", "--wait", "0"], options, names, &["--", "true"]].concat(),
    )
}

#[track_caller]
pub(crate) fn assert_ran(output: &Output) {
    assert_eq!(code(output), 0, "{output:?}");
}

/// Checks that a run found the lock busy, and returns its standard error.
#[track_caller]
pub(crate) fn assert_busy(output: &Output) -> String {
    assert_ne!(code(output), 0, "two holders: {output:?}");
    assert_eq!(code(output), exit::NOT_ACQUIRED, "{output:?}");
    stderr(output)
}

pub(crate) fn show(server: &RedisServer, name: &str) -> Value {
    let output = run(server, &["show", "--json", name]);
    assert_eq!(code(&output), 0, "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Compiles a C file of this folder for `LD_PRELOAD`.
pub(crate) fn preloadable(server: &RedisServer, name: &str) -> PathBuf {
    let library = server.folder().join(format!("{name}.so"));
    let source = format!("{}/tests/suite/commands/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", &source, "-o"])
        .arg(&library)
        .status();
    assert!(compiled.unwrap().success());
    library
}

/// Polls until the condition holds. Panics after 20 seconds.
#[track_caller]
pub(crate) fn wait_for(what: &str, condition: impl FnMut() -> bool) {
    block_until(what, Duration::from_secs(20), condition);
}

/// Waits until any channel has a subscriber. A waiter subscribes after its first busy reply.
#[track_caller]
pub(crate) fn wait_for_subscriber(server: &RedisServer) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_for("a subscriber", || {
        !runtime.block_on(server.pubsub_channels()).is_empty()
    });
}

/// Runs cases that mostly wait, each on its own thread.
pub(crate) fn side_by_side<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            let test = &test;
            scope.spawn(move || test(case));
        }
    });
}

/// A CLI process in the background, killed if its test fails.
pub(crate) struct Program(pub(crate) Child);

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The CLI in the background. Its command runs until the test creates a file.
pub(crate) struct Background {
    child: Child,
    folder: tempfile::TempDir,
}

impl Background {
    pub(crate) fn start(server: &RedisServer, options: &[&str], name: &str) -> Self {
        Self::start_as(server, "run", options, &[name])
    }

    /// Like `start`, with any subcommand and several names.
    pub(crate) fn start_as(server: &RedisServer, command: &str, options: &[&str], names: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let wait = format!(
            "touch {0}/started; while [ ! -e {0}/go ]; do sleep 0.02; done",
            shell_quoted(folder.path())
        );

        let child = lockkeeper(server)
            .arg(command)
            .args(options)
            .args(names)
            .args(["--", "sh", "-c", &wait])
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(folder.path().join("errors")).unwrap())
            .spawn()
            .unwrap();
        Self { child, folder }
    }

    pub(crate) fn wait_for_start(self) -> Self {
        wait_for("the command started", || self.has_started());
        self
    }

    pub(crate) fn has_started(&self) -> bool {
        self.folder.path().join("started").exists()
    }

    pub(crate) fn finish_command(&self) {
        std::fs::write(self.folder.path().join("go"), "").unwrap();
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }

    /// The ids of the CLI's helper processes.
    pub(crate) fn children(&self) -> Vec<i32> {
        let listed = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.child.id())).unwrap();
        listed.split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    }

    /// The standard error output so far.
    pub(crate) fn errors(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("errors")).unwrap()
    }

    /// Returns the exit status and the standard error.
    pub(crate) fn wait_for_exit(mut self) -> (ExitStatus, String) {
        wait_for("the CLI ended", || self.child.try_wait().unwrap().is_some());
        (self.child.wait().unwrap(), self.errors())
    }

    pub(crate) fn wait_for_exit_code(self) -> Option<i32> {
        let (status, _) = self.wait_for_exit();
        status.code()
    }

    /// Lets the command finish, and asserts that the CLI then exits with 0.
    #[track_caller]
    pub(crate) fn assert_finishes(self) {
        self.finish_command();
        assert_eq!(self.wait_for_exit_code(), Some(0));
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.finish_command();
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
