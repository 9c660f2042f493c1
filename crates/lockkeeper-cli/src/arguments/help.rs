//! The help of `run` and `elect`, which have too many options and rules for clap's usual long help.
//!
//! On a terminal of 80 columns and 24 lines, `-h` fits one screen and `--help` fits two. Both give each option a short
//! text from this file. The doc comments of the options and the notes appear only in the manual.

use super::examples::matching;
use clap::{Arg, ArgAction, Command};
use std::ffi::OsString;

/// How much the help shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HelpSize {
    /// For `-h`: the common options.
    OneScreen,
    /// For `--help`: all options, the most important variables, and the exit codes.
    TwoScreens,
}

/// The ids and texts of the arguments that both sizes show.
const COMMON: [(&str, &str); 12] = [
    ("names", "The lock's name; several follow --all or --any"),
    ("name", "The election's name"),
    ("candidate", "The name that observers see [default: HOST:PID]"),
    ("once", "Exit after the first term"),
    ("command", "The command and its arguments"),
    ("url", "The server's URL"),
    ("wait", "Give up after this time; 0 tries once"),
    ("once_per", "Run once per duration or cron time"),
    ("busy_code", "The exit code for a busy lock [default: 75]"),
    ("kind", "The kind of lock"),
    ("lease", "How long a crash blocks others"),
    ("verbose", "Report each stage on standard error"),
];

/// The ids and texts of the arguments that only `--help` shows.
const OTHERS: [(&str, &str); 15] = [
    ("password_file", "The server's password (or LOCKKEEPER_PASSWORD)"),
    ("time_zone", "The cron time zone"),
    ("at_most_once", "With --once-per: never retry a failed run"),
    ("tries", "With --once-per: the most tries in all"),
    ("permits", "With --as permit: how many may run at once"),
    ("layout", "The format on Redis"),
    ("all", "Acquire all of several NAMEs, or none"),
    ("any", "Acquire one of several NAMEs"),
    ("resume", "Take over the lock from 'lockkeeper acquire'"),
    ("hold_file", "With --resume: its text (or LOCKKEEPER_HOLD)"),
    ("named", "A NAME that begins with a dash: --name=-x"),
    ("fixed", "Never renew the lease"),
    ("max_hold", "Stop renewing, and stop COMMAND, after this time"),
    ("shell", "Run COMMAND as a /bin/sh script"),
    ("quiet", "Do not report a busy lock, or setup warnings"),
];

/// The end of `--help`. `own_codes` are the exit codes that differ between the subcommands.
fn essentials(own_codes: &str) -> String {
    format!(
        "\
COMMAND gets LOCKKEEPER_NAME, and an exclusive lock's fencing token as LOCKKEEPER_TOKEN. After a loss, it and its \
descendants get SIGTERM and SIGKILL.

Exit codes: COMMAND's own, or 64 bad usage, 69 server unreachable, {own_codes}, 128+n ended by signal n.

The manual has all rules and more examples: lockkeeper man | man -l -"
    )
}

/// Shortens the help of a subcommand, if it is `run` or `elect`.
pub(super) fn shortened(command: Command, size: HelpSize) -> Command {
    let own_codes = match command.get_name() {
        "run" => "74 job not recorded, 75 lock not acquired, 79 lock lost",
        "elect" => "79 leadership lost",
        _ => return command,
    };

    let (examples, end) = match size {
        HelpSize::OneScreen => (1, "'--help' has more options and the exit codes.".to_owned()),
        HelpSize::TwoScreens => (2, essentials(own_codes)),
    };
    let examples = matching(command.get_name())
        .take(examples)
        .collect::<Vec<_>>()
        .join("\n");
    let command = command.after_help(format!("Examples:\n{examples}\n\n{end}"));

    // Clap's own `--help` would give each option at least three lines.
    let help = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort);
    command
        .mut_args(|argument| with_short_text(argument, size))
        .disable_help_flag(true)
        .arg(help.help("Print help"))
}

pub(super) fn has_long_help_flag(words: &[OsString]) -> bool {
    words.iter().any(|word| word == "--help")
}

/// Turns `help run` into `run --help`, and likewise for `elect`. Clap would print the manual's long texts instead.
pub(super) fn with_help_as_flag(words: Vec<OsString>) -> Vec<OsString> {
    match &words[..] {
        [program, help, subcommand] if help == "help" && (subcommand == "run" || subcommand == "elect") => {
            vec![program.clone(), subcommand.clone(), "--help".into()]
        }
        _ => words,
    }
}

fn with_short_text(argument: Arg, size: HelpSize) -> Arg {
    let text_in = |table: &[(&str, &'static str)]| {
        let row = table.iter().find(|(id, _)| argument.get_id() == id);
        row.map(|(_, text)| *text)
    };
    let is_hidden = size == HelpSize::OneScreen && text_in(&COMMON).is_none();
    let short = text_in(&COMMON).or(text_in(&OTHERS));

    // The manual shows the long help.
    let long = argument.get_long_help().or(argument.get_help()).cloned();
    let argument = argument.long_help(long.unwrap_or_default()).hide_short_help(is_hidden);
    match short {
        Some(short) => argument.help(short),
        None => argument,
    }
}
