//! The benchmarks, one per file, and the roles of their child processes.

mod baton;
mod fair_queue;
mod four_processes;
mod handoff_scripts;
mod idle_waiters;
mod many_names;
mod one_process;
mod re_entry;
mod remote_handoff;
mod renewal;
mod uncontended;
mod work_inside;

use std::io::{BufRead, Write};

use clap::Subcommand;

use crate::contender::Contender;
use crate::report::Table;
use crate::stage::Stage;

/// A benchmark: its name for `--only`, and the function that measures it.
type Work = (&'static str, fn(&Stage) -> Table);

pub(crate) const ALL: &[Work] = &[
    ("uncontended", uncontended::shared_core),
    ("latency", uncontended::latency),
    ("many-names", many_names::kept_handles),
    ("fresh-names", many_names::fresh_names),
    ("many-names-work", many_names::with_work),
    ("one-process", one_process::measure),
    ("one-name-work", work_inside::measure),
    ("four-processes", four_processes::measure),
    ("remote-handoff", remote_handoff::measure),
    ("handoff-scripts", handoff_scripts::measure),
    ("fair-32", fair_queue::short),
    ("fair-1000", fair_queue::long),
    ("idle-waiters", idle_waiters::mutex),
    ("idle-fair", idle_waiters::fair),
    ("re-entry", re_entry::measure),
    ("renewal", renewal::measure),
];

/// What a child process does.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Role {
    /// Runs tasks that contend for one lock for a fixed time.
    Contend {
        url: String,
        contender: Contender,
        name: String,
        tasks: usize,
        milliseconds: u64,
    },
    /// Takes a lock now and then for a fixed time.
    Visit {
        url: String,
        contender: Contender,
        name: String,
        milliseconds: u64,
    },
    /// Alternates a lock with one other process.
    Pass {
        url: String,
        contender: Contender,
        name: String,
        turns: u32,
    },
    /// Alternates ownership with one other process, using only a published message.
    Baton {
        url: String,
        name: String,
        place: u8,
        turns: u32,
    },
    /// Runs tasks that each acquire the same lock once.
    Queue {
        url: String,
        contender: Contender,
        name: String,
        tasks: usize,
    },
}

impl Role {
    /// The command-line arguments that select this role.
    pub(crate) fn arguments(&self) -> Vec<String> {
        match self {
            Self::Contend {
                url,
                contender,
                name,
                tasks,
                milliseconds,
            } => vec![
                "contend".to_owned(),
                url.clone(),
                contender.argument(),
                name.clone(),
                tasks.to_string(),
                milliseconds.to_string(),
            ],
            Self::Visit {
                url,
                contender,
                name,
                milliseconds,
            } => vec![
                "visit".to_owned(),
                url.clone(),
                contender.argument(),
                name.clone(),
                milliseconds.to_string(),
            ],
            Self::Pass {
                url,
                contender,
                name,
                turns,
            } => vec![
                "pass".to_owned(),
                url.clone(),
                contender.argument(),
                name.clone(),
                turns.to_string(),
            ],
            Self::Baton {
                url,
                name,
                place,
                turns,
            } => vec![
                "baton".to_owned(),
                url.clone(),
                name.clone(),
                place.to_string(),
                turns.to_string(),
            ],
            Self::Queue {
                url,
                contender,
                name,
                tasks,
            } => vec![
                "queue".to_owned(),
                url.clone(),
                contender.argument(),
                name.clone(),
                tasks.to_string(),
            ],
        }
    }
}

/// The entry point of a child process.
pub(crate) fn run_child(role: Role) {
    match role {
        Role::Contend {
            url,
            contender,
            name,
            tasks,
            milliseconds,
        } => four_processes::contend(&url, contender, &name, tasks, milliseconds),
        Role::Visit {
            url,
            contender,
            name,
            milliseconds,
        } => work_inside::visit(&url, contender, &name, milliseconds),
        Role::Pass {
            url,
            contender,
            name,
            turns,
        } => remote_handoff::pass(&url, contender, &name, turns),
        Role::Baton {
            url,
            name,
            place,
            turns,
        } => baton::run(&url, &name, place, turns),
        Role::Queue {
            url,
            contender,
            name,
            tasks,
        } => handoff_scripts::queue(&url, contender, &name, tasks),
    }
}

/// Writes a line to the parent.
fn report_to_parent(line: &str) {
    let mut out = std::io::stdout().lock();
    // Writing fails only if the parent has exited. The watchdog then kills this process.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Reports readiness and waits for the parent's next line. Panics if the parent has exited.
fn ready_and_wait() {
    report_to_parent("ready");
    let mut line = String::new();
    let read = std::io::stdin().lock().read_line(&mut line);
    assert!(read.is_ok_and(|length| length > 0), "the parent is gone");
}
