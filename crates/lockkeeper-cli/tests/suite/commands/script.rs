//! Runs the shell scripts of the manual, with steps that the test ends.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, thread};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tempfile::{NamedTempFile, TempDir};

use super::fixture::{Program, wait_for};

/// The shell blocks of a page that follow `start`.
pub(crate) fn blocks_after<'a>(page: &'a str, start: &str) -> Vec<&'a str> {
    let (_, rest) = page.split_once(start).expect(start);
    let blocks = rest.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix("sh\n")).collect()
}

/// Replaces a part of a script that must be there, so that no changed page leads a test to the page's own hosts.
#[track_caller]
pub(crate) fn replaced(script: &str, part: &str, by: &str) -> String {
    assert!(script.contains(part), "no {part:?} in:\n{script}");
    script.replacen(part, by, 1)
}

/// What happens to a script during one of its steps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mishap {
    StepFails,
    SigtermToScript,
    SigtermToGroup,
}

impl Mishap {
    pub(crate) const ALL: [Self; 3] = [Self::StepFails, Self::SigtermToScript, Self::SigtermToGroup];
    pub(crate) const SIGNALS: [Self; 2] = [Self::SigtermToScript, Self::SigtermToGroup];
}

/// The exit code of a step that fails.
pub(crate) const FAILED: i32 = 3;

/// The folder in which scripts run. Each step in it is a link to `step.sh`.
pub(crate) struct Workspace {
    folder: TempDir,
    variables: Vec<(&'static str, OsString)>,
}

impl Workspace {
    pub(crate) fn new(steps: &[&str]) -> Self {
        let folder = TempDir::new().unwrap();
        for step in steps {
            let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/commands/step.sh");
            symlink(program, folder.path().join(step)).unwrap();
        }

        let cli = Path::new(env!("CARGO_BIN_EXE_lockkeeper")).parent().unwrap();
        let path = format!("{}:{}", cli.display(), env::var("PATH").unwrap());
        let variables = vec![("PATH", path.into())];
        Self { folder, variables }
    }

    pub(crate) fn with_variable(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts a script in a process group of its own, without `set -e`.
    pub(crate) fn start(&self, text: &str) -> Script<'_> {
        // With `-c`, bash would add an `exec` that the page may lack.
        let file = NamedTempFile::new_in(&self.folder).unwrap();
        let (_, file) = file.keep().unwrap();
        fs::write(&file, text).unwrap();

        let log = File::options().create(true).append(true).open(self.file("log"));
        let log = log.unwrap();
        let mut shell = Command::new("bash");
        shell.arg(file).current_dir(&self.folder).envs(self.variables.clone());
        shell.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Script {
            shell: Program(shell.process_group(0).spawn().unwrap()),
            workspace: self,
        }
    }

    pub(crate) fn run(&self, text: &str) -> i32 {
        self.start(text).wait_for_exit_code()
    }

    /// All that the scripts have printed.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.file("log")).unwrap_or_default()
    }

    pub(crate) fn has_started(&self, step: &str) -> bool {
        self.file(&format!("{step}.started")).exists()
    }

    #[track_caller]
    pub(crate) fn wait_for_start(&self, step: &str) {
        wait_for(&format!("the start of {step}"), || self.has_started(step));
    }

    #[track_caller]
    pub(crate) fn wait_for_sigterm(&self, step: &str) {
        let mark = self.file(&format!("{step}.stopping"));
        wait_for(&format!("SIGTERM to {step}"), || mark.exists());
    }

    /// Lets a step end, now or as soon as it starts.
    pub(crate) fn finish(&self, step: &str) {
        self.end(step, 0);
    }

    /// Only the first call for a step counts.
    fn end(&self, step: &str, code: i32) {
        let file = self.file(&format!("{step}.code"));
        if !file.exists() {
            fs::write(file, format!("{code}\n")).unwrap();
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if thread::panicking() {
            note!("{}", self.log());
        }
    }
}

pub(crate) struct Script<'a> {
    shell: Program,
    workspace: &'a Workspace,
}

impl Script<'_> {
    pub(crate) fn suffer(&self, mishap: Mishap, step: &str) {
        let shell = Pid::from_raw(self.shell.0.id().cast_signed());
        match mishap {
            Mishap::StepFails => self.workspace.end(step, FAILED),
            Mishap::SigtermToScript => kill(shell, Signal::SIGTERM).unwrap(),
            Mishap::SigtermToGroup => killpg(shell, Signal::SIGTERM).unwrap(),
        }
    }

    /// Sends SIGINT to the script alone, as some CI systems do to cancel a job.
    pub(crate) fn interrupt(&self) {
        kill(Pid::from_raw(self.shell.0.id().cast_signed()), Signal::SIGINT).unwrap();
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.shell.0.try_wait().unwrap().is_none()
    }

    /// Returns the code as a shell reports it.
    #[track_caller]
    pub(crate) fn wait_for_exit_code(mut self) -> i32 {
        wait_for("the end of the script", || !self.is_running());
        let status = self.shell.0.wait().unwrap();
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
    }
}
