//! The examples in `--help` and in the manual.

use clap::Command;
use clap::builder::StyledStr;

/// Each example's purpose and its arguments.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str)] = &[
    ("Wait for the lock, run the command, release", "run lock:report -- make report"),
    ("In every machine's crontab: one runs the job, the others exit silently",
     "run --once-per 1h --wait 30m lock:hourly -- ./job"),
    ("In CI: one deployment at a time, in arrival order", "run --as fair --wait 20m --verbose lock:deploy -- ./deploy"),
    ("At most three backups at once", "run --as permit --permits 3 lock:backups -- ./backup"),
    ("With both locks, or not at all", "run --all lock:stock:eu lock:stock:us -- ./move"),
    ("On whichever GPU is free; its name is in LOCKKEEPER_NAME", "run --any lock:gpu:0 lock:gpu:1 -- ./train"),
    ("With a lock that survives the loss of a server", "run --url etcd://one,two,three lock:payout -- ./payout"),
    ("With a lock in the database that you already have",
     "run --url postgres://app@db/shop lock:export -- ./export"),
    ("Take over the lock from acquire", "run --resume --hold-file hold lock:deploy -- ./deploy"),
    ("In one job of a pipeline: lock for the later jobs", "acquire --for 30m --note pipeline-42 lock:deploy > hold"),
    ("Keep the lock for another half hour", "extend --for 30m --hold-file hold lock:deploy"),
    ("In the pipeline's last job", "release --hold-file hold lock:deploy"),
    ("Run a service on one machine, with the others on standby", "elect lock:scheduler -- ./serve"),
    ("Exit after one term, and leave the restart to the service manager",
     "elect --once --lease 10s lock:scheduler -- ./serve"),
    ("Find out who holds a lock", "show lock:report"),
    ("The same on another server, for a script", "show --url redis://cache:6379 --json lock:report"),
    ("List the locks of all orders", "ls 'lock:order:*'"),
    ("Keep the list of orders on the screen", "watch 'lock:order:*'"),
    ("Log each change", "watch --json --every 200ms"),
    #[cfg(feature = "console")]
    ("Serve the page on http://127.0.0.1:8377", "console"),
    #[cfg(feature = "console")]
    ("Report orders and jobs separately in /metrics",
     "console --metrics-pattern 'lock:order:*' --metrics-pattern 'lock:job:*'"),
    ("Release the lock of a holder that is gone", "unlock --force --reason INC-42 lock:report"),
    ("Check a server before you rely on it", "doctor --url redis://cache:6379"),
    ("Check the permissions of a restricted user",
     "doctor --url redis://app@cache --password-file pw --name lock:order:1"),
    ("Check each member of an ensemble", "doctor --url zookeeper://one,two,three/locks"),
    ("Print the source of each script for a review", "scripts list --json"),
    ("Load the scripts as an administrator", "scripts load --url redis://admin@cache --password-file pw"),
    ("Create the schema as an administrator", "schema | psql -v ON_ERROR_STOP=1 shop"),
    ("Write a migration for URLs with ?lockkeeper-schema=locks", "schema locks > locks.sql"),
    ("Install the completions for fish", "completions fish > ~/.config/fish/completions/lockkeeper.fish"),
    ("Read the manual", "man | man -l -"),
];

/// The subcommands whose first example appears in the top-level `lockkeeper --help`.
const OVERVIEW: [&str; 4] = ["run", "show", "ls", "doctor"];

pub(super) fn matching(path: &str) -> impl Iterator<Item = String> {
    let examples = EXAMPLES.iter().filter(move |(_, line)| line.starts_with(path));
    examples.map(|(purpose, line)| format!("  # {purpose}\n  lockkeeper {line}"))
}

/// Formats the examples of a subcommand, such as `scripts load`, as indented paragraphs.
///
/// An empty `path` selects the examples for the top-level help.
#[must_use]
pub fn examples(path: &str) -> String {
    let paragraphs: Vec<_> = match path {
        "" => OVERVIEW.iter().filter_map(|path| matching(path).next()).collect(),
        _ => matching(path).collect(),
    };
    paragraphs.join("\n\n")
}

/// Inserts the examples below the options of a command and of all its subcommands.
pub(super) fn with_examples(command: Command, path: &str) -> Command {
    let before = |rest: Option<&StyledStr>| {
        let rest = rest.map(|rest| format!("\n\n{rest}")).unwrap_or_default();
        format!("Examples:\n{}{rest}", examples(path))
    };
    let short = before(command.get_after_help());
    let command = match command.get_after_long_help().cloned() {
        Some(long) => command.after_long_help(before(Some(&long))),
        None => command,
    };

    command.after_help(short).mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_examples(subcommand, path.trim_start())
    })
}

#[cfg(test)]
mod tests {
    use super::EXAMPLES;
    use crate::arguments::{command, parse};

    #[test]
    fn every_example_is_valid_usage() {
        for (_, line) in EXAMPLES {
            let words = line.split(' ').take_while(|word| !["|", ">"].contains(word));
            parse(["lockkeeper"].into_iter().chain(words).map(Into::into)).expect(line);
        }
    }

    #[test]
    fn every_help_has_an_example() {
        let mut commands = vec![command()];
        while let Some(mut command) = commands.pop() {
            commands.extend(
                command
                    .get_subcommands()
                    .filter(|one| one.get_name() != "help")
                    .cloned(),
            );

            for help in [command.render_help(), command.render_long_help()] {
                assert!(help.to_string().contains("Examples:\n  # "), "{help}");
            }
        }
    }
}
