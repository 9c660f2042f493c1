//! The options that `run` and `elect` share: a command and its lease.

use super::split_program;
use clap::Args;
use lockkeeper::Lease;
use lockkeeper::parse_duration;
use std::ffi::OsString;
use std::time::Duration;

/// Which messages are printed beside errors.
#[derive(Clone, Copy, Debug, Args)]
pub struct Verbosity {
    /// Report each stage and warnings about the setup on standard error, and the holder every 30s while waiting. On
    /// Redis, also say whether the holder is connected; that needs CLIENT LIST, which is too expensive for a large
    /// fleet
    #[arg(long, short)]
    pub verbose: bool,

    /// Do not warn about the setup, or report that another client has the lock or has run the job; errors are still
    /// printed
    #[arg(long, short, conflicts_with = "verbose")]
    pub quiet: bool,
}

/// A command and its lease.
#[derive(Debug, Args)]
pub struct WorkArguments {
    /// How long the lock lives on the server after the last renewal
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30s")]
    pub lease: Duration,

    /// Never renew the lease, even if COMMAND is still running
    #[arg(long)]
    pub fixed: bool,

    /// Stop renewing, and stop COMMAND, after this duration, so that a hanging command cannot hold the lock forever
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "fixed")]
    pub max_hold: Option<Duration>,

    /// Run COMMAND as a /bin/sh script; further arguments become $1, $2 and so on
    #[arg(long)]
    pub shell: bool,

    /// Which messages are printed.
    #[command(flatten)]
    pub verbosity: Verbosity,

    /// The command and its arguments
    #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

impl WorkArguments {
    /// The program to execute and its arguments, wrapped in a shell with `--shell`.
    #[must_use]
    pub fn words(&self) -> Vec<OsString> {
        if !self.shell {
            return self.command.clone();
        }
        let mut words: Vec<OsString> = vec!["/bin/sh".into(), "-c".into()];
        words.extend(self.command.first().cloned());
        words.push("sh".into());
        words.extend(self.command.iter().skip(1).cloned());
        words
    }

    /// The command's file name, which other clients see as the holder's program.
    ///
    /// The directory and the arguments are left out, because arguments may contain secrets.
    #[must_use]
    pub fn program(&self) -> &str {
        let command = self.command.first().and_then(|word| word.to_str());
        let (path, rest) = split_program(command.unwrap_or_default().trim_start());

        // With `--shell`, the script may begin with something else, such as an assignment.
        let is_program = rest.chars().next().is_none_or(char::is_whitespace);
        let name = path.rsplit('/').find(|part| !part.is_empty()).filter(|_| is_program);
        name.unwrap_or(if self.shell { "sh" } else { "lockkeeper" })
    }

    /// The lease that `--lease` and `--fixed` describe.
    #[must_use]
    pub fn to_lease(&self) -> Lease {
        if self.fixed {
            Lease::fixed(self.lease)
        } else {
            Lease::renewed(self.lease)
        }
    }
}
