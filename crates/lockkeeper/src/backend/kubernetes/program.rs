//! Runs a kubeconfig's login program once, by the protocol of kubectl's credential plugins.
//!
//! `kube` could run it too, but cannot end one that hangs.

use std::io::{self, ErrorKind, IsTerminal};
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

/// Blocks until the program has printed a token, or has been ended after `timeout`.
pub(super) fn run(exec: &ExecConfig, timeout: Duration) -> Result<String, LoginFailure> {
    // Data on a pipe is meant for others.
    let is_interactive = io::stdin().is_terminal() && exec.interactive_mode != Some(ExecInteractiveMode::Never);
    let program = command_for(exec, is_interactive).spawn();
    let program = program.map_err(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => {
            Unusable(format!("cannot be run: {error}; is it installed?"))
        }
        _ => not_started(&error),
    })?;

    let watchdog = start_watchdog(&program, is_interactive);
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

fn command_for(exec: &ExecConfig, is_interactive: bool) -> Command {
    let mut spec = json!({ "interactive": is_interactive });
    if exec.provide_cluster_info {
        spec["cluster"] = json!(exec.cluster);
    }
    let request = json!({ "apiVersion": exec.api_version, "kind": "ExecCredential", "spec": spec });
    let variables = exec.env.iter().flatten();

    let mut command = Command::new(exec.command.as_deref().unwrap_or_default());
    command
        .args(exec.args.iter().flatten())
        .envs(variables.filter_map(|variable| variable.get("name").zip(variable.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdout(Stdio::piped());
    // Only the foreground process group can read the terminal.
    if !is_interactive {
        in_own_group(command.stdin(Stdio::null()).stderr(Stdio::piped()));
    }
    command
}

/// Starts a shell that kills the program once the shell's input closes: in `wait`, or when this process ends in any way.
///
/// Unless the program is interactive, that includes all that it has started.
fn start_watchdog(program: &Child, is_interactive: bool) -> io::Result<Child> {
    let group_sign = if is_interactive { "" } else { "-" };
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
        return Err(match quotable(&String::from_utf8_lossy(&output.stderr)) {
            message if message.is_empty() => Failed(format!("failed with {}", output.status)),
            message => Failed(format!("failed with {}: {message}", output.status)),
        });
    }

    let credential = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
    match (&credential["status"], credential["status"]["token"].as_str()) {
        (Value::Null, _) => Err(Failed("printed something other than an ExecCredential".to_owned())),
        (_, None | Some("")) => Err(Unusable(
            "returned no token; if it returns a client certificate, use `kubectl proxy`".to_owned(),
        )),
        (_, Some(token)) => Ok(token.to_owned()),
    }
}
