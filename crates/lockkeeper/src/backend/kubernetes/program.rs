//! Runs a kubeconfig's login program once, by the protocol of kubectl's credential plugins.
//!
//! `kube` could run it too, but cannot end one that hangs.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use kube::config::{ExecConfig, ExecInteractiveMode};
use serde_json::{Value, json};

use self::LoginFailure::{Failed, Unusable};
use super::transport::quotable;

/// Why a run has given no token. Each text is the end of a sentence about the program.
#[derive(Clone, Debug)]
pub(super) enum LoginFailure {
    /// Another run may succeed.
    Failed(String),
    /// The user must correct the setup.
    Unusable(String),
}

/// The process group in which a login program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoginGroup {
    /// Ours, because only the foreground group can read the terminal.
    Shared,
    /// A new one, so that the program can be ended with all that it has started.
    Own,
}

impl LoginGroup {
    /// A program may ask on the controlling terminal even if the standard input is redirected.
    pub(super) fn for_this_process() -> Self {
        File::open("/dev/tty").map_or(Self::Own, |_| Self::Shared)
    }
}

/// Blocks until the program has printed a token, or has been ended after `timeout`.
pub(super) fn run(exec: &ExecConfig, group: LoginGroup, timeout: Duration) -> Result<String, LoginFailure> {
    // `Command` would search the `PATH` that the kubeconfig sets for the program.
    let file = which::which(exec.command.as_deref().unwrap_or_default());
    let file = file.map_err(|_| not_installed(exec, "found no executable file"))?;
    let program = command_for(&file, exec, group).spawn();
    let program = program.map_err(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => not_installed(exec, &error.to_string()),
        _ => not_started(&error),
    })?;

    let watchdog = start_watchdog(&program, group);
    let (sender, finished) = mpsc::channel();
    let reader = thread::Builder::new().spawn(move || drop(sender.send(program.wait_with_output())));
    let output = finished.recv_timeout(timeout);
    if let Ok(mut watchdog) = watchdog {
        // A program that has finished may have left a browser running.
        if output.is_ok() {
            drop(watchdog.kill());
        }
        drop(watchdog.wait());
    }

    reader.map_err(|error| not_started(&error))?;
    let output = output.map_err(|_| {
        Failed(format!(
            "has not finished within {timeout:?}; if it waits for you to log in, run `kubectl` once"
        ))
    })?;
    token_in(&output.map_err(|error| Failed(format!("failed: {error}")))?)
}

pub(super) fn not_started(error: &io::Error) -> LoginFailure {
    Failed(format!("could not be started: {error}"))
}

fn not_installed(exec: &ExecConfig, cause: &str) -> LoginFailure {
    let hint = quotable(exec.install_hint.as_deref().unwrap_or_default());
    let problem = format!("cannot be run: {cause}; is it installed? {hint}");
    Unusable(problem.trim_end().to_owned())
}

/// The program inherits the standard error, where it may say how to log in. A browser would keep a pipe open.
fn command_for(file: &Path, exec: &ExecConfig, group: LoginGroup) -> Command {
    // Data on a pipe is meant for others.
    let is_interactive = io::stdin().is_terminal() && exec.interactive_mode != Some(ExecInteractiveMode::Never);
    let mut spec = json!({ "interactive": is_interactive });
    if exec.provide_cluster_info {
        spec["cluster"] = json!(exec.cluster);
    }
    let request = json!({ "apiVersion": exec.api_version, "kind": "ExecCredential", "spec": spec });
    let variables = exec.env.iter().flatten();

    let mut command = Command::new(file);
    command
        .args(exec.args.iter().flatten())
        .envs(variables.filter_map(|variable| variable.get("name").zip(variable.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdout(Stdio::piped());
    if !is_interactive {
        command.stdin(Stdio::null());
    }
    if group == LoginGroup::Own {
        in_own_group(&mut command);
    }
    command
}

/// Starts a shell that kills the program once the shell's input closes: in `wait`, or when this process ends in any way.
fn start_watchdog(program: &Child, group: LoginGroup) -> io::Result<Child> {
    let group_sign = if group == LoginGroup::Own { "-" } else { "" };
    let mut shell = Command::new("sh");
    shell.arg("-c");
    shell.arg(format!("read line; kill -s KILL -- {group_sign}{}", program.id()));
    in_own_group(shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null())).spawn()
}

fn in_own_group(command: &mut Command) -> &mut Command {
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(command, 0);
    command
}

/// No error quotes the standard output, which may have a token.
fn token_in(output: &Output) -> Result<String, LoginFailure> {
    if !output.status.success() {
        let status = output.status;
        return Err(Failed(format!(
            "failed with {status}; its messages are on standard error"
        )));
    }

    // `aws` can be set to print YAML, of which JSON is a subset.
    let credential = serde_saphyr::from_slice::<Value>(&output.stdout).unwrap_or_default();
    match (&credential["status"], credential["status"]["token"].as_str()) {
        (Value::Null, _) => Err(Failed("printed something other than an ExecCredential".to_owned())),
        (_, None | Some("")) => Err(Unusable(
            "returned no token; if it returns a client certificate, use `kubectl proxy`".to_owned(),
        )),
        (_, Some(token)) => Ok(token.to_owned()),
    }
}
