//! The options and the help text of `lockkeeper elect`, which runs a command while this process is the leader.

use super::name::parse_name_to_lock;
use super::server::ServerArguments;
use super::work::WorkArguments;
use clap::Args;

/// The notes on `elect` in the manual. Indented lines are a table.
pub const ELECT_NOTES: &str = "\
Waits until this process is the leader, reports that unless --quiet is set, and runs COMMAND. As with run, signals are \
forwarded to COMMAND, and it is stopped if the leadership is lost. When COMMAND exits, even with 0, the processes that \
it leaves behind are stopped. Then lockkeeper resigns, and campaigns again one second later. COMMAND gets the \
same environment variables as with run; LOCKKEEPER_TOKEN is the number of the term.

A setup mistake, such as a missing permission, is fatal only if lockkeeper has not yet become the leader or seen \
another leader. Later errors are printed and retried. If the server is down, even at startup, lockkeeper waits for \
it. It reports when the server is available again, even with --quiet.

After SIGTERM, SIGINT or SIGQUIT, lockkeeper exits once COMMAND has exited. SIGHUP, SIGUSR1 and SIGUSR2 are only \
forwarded, so that a service can reload. A standby ignores them. SIGHUP stops lockkeeper only after its terminal has \
closed.

In a Kubernetes pod, --url kubernetes:// stores the election in the Lease object called NAME, and needs no other \
server. Outside a pod, --url 'kubernetes://?context=dev' uses the context dev of your kubeconfig. On Kubernetes, NAME \
may have only lower-case letters, digits, dashes and dots. For a command that is meant to end, such as a migration in \
an init container, add --once. Each pod then runs COMMAND once, one pod at a time. But if COMMAND is stopped, a \
database still finishes its last statement, and the next pod does not wait for that. So keep your migration tool's own \
lock.";

/// `lockkeeper elect`.
#[derive(Debug, Args)]
pub struct ElectArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// The name that observers see while this candidate is the leader [default: HOST:PID]
    #[arg(long, value_name = "TEXT")]
    pub candidate: Option<String>,

    /// Exit after the first term, with COMMAND's exit code, or with 79 if the leadership was lost
    #[arg(long)]
    pub once: bool,

    /// The election's name
    #[arg(value_name = "NAME", value_parser = parse_name_to_lock, required_unless_present = "named")]
    name: Option<String>,

    /// Alternative to NAME, for a name that begins with a dash: --name=-x
    #[arg(long = "name", value_name = "NAME", value_parser = parse_name_to_lock, conflicts_with = "name")]
    named: Option<String>,

    /// The command.
    #[command(flatten)]
    pub work: WorkArguments,
}

impl ElectArguments {
    /// The election's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.as_deref().or(self.named.as_deref()).unwrap_or_default()
    }
}
