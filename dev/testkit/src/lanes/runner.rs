//! Runs the selected tests and prints their times. A test that times out during a stall of the machine is inconclusive,
//! and runs once more.

use std::collections::BTreeMap;
use std::env;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use libtest_mimic::{Completion, Failed, Trial};

use super::attempt::{Outcome, attempt, record_panics};
use super::gate::GATE;
use super::selection::{Selection, below_root, table};
use super::stalls::Stalls;
use super::{Lane, Row, UnbuiltCase, WORKER_FLAG, Worker, notes};
use crate::environment::isolate_this_process;

/// Runs the tests of this program. It takes the arguments of Rust's own runner, and `--list` prints the table.
///
/// A test on a real server that times out during a stall of the machine is inconclusive, and runs once more alone. That
/// never applies if the test, or a thread or task, has also panicked for another reason.
///
/// # Panics
///
/// If a case has no row, or two rows have the same name.
pub fn main() -> ExitCode {
    if env::args().nth(1).as_deref() == Some(WORKER_FLAG) {
        let path = env::args().nth(2).unwrap_or_default();
        let found = inventory::iter::<Worker>().find(|worker| below_root(worker.path) == path);
        let worker = found.unwrap_or_else(|| panic!("there is no worker {path}"));
        (worker.body)();
        return ExitCode::SUCCESS;
    }

    run_tests().unwrap_or_else(|advice| {
        eprintln!("{advice}");
        ExitCode::from(2)
    })
}

fn run_tests() -> Result<ExitCode, String> {
    isolate_this_process().map_err(|error| format!("cannot prepare the tests' environment: {error}"))?;

    let table = table();
    let mut selection = Selection::read()?;
    selection.follow_exact_name(&table);
    let is_basic_build = inventory::iter::<UnbuiltCase>().next().is_some();
    if is_basic_build {
        selection.check_basic_build(&table)?;
    }

    if !selection.arguments.nocapture {
        notes::capture();
    }
    record_panics();
    let run = Arc::new(Run {
        stalls: Stalls::witness(),
        times: Mutex::default(),
    });

    let mut trials = Vec::new();
    let mut left_out = BTreeMap::<Lane, usize>::new();
    let mut widest = 1;
    for (index, (name, row)) in table.into_iter().enumerate() {
        let lane = row.lane;
        let (slice, slices) = selection.slice;
        if !selection.matches(&name, &row) {
            continue;
        }
        if !selection.lanes.contains(&lane) || lane == Lane::Long && index % slices != slice {
            *left_out.entry(lane).or_default() += 1;
            continue;
        }

        widest = widest.max(lane.width());
        let run = Arc::clone(&run);
        trials.push(Trial::ignorable_test(name.clone(), move || run.test(&name, &row)).with_kind(lane.to_string()));
    }

    selection.check(trials.len(), left_out.keys().next())?;
    // The basic build cannot count the rows that it lacks.
    if !is_basic_build && !left_out.is_empty() && !selection.arguments.list {
        let counts: Vec<_> = left_out
            .iter()
            .map(|(lane, count)| format!("{count} in {lane}"))
            .collect();
        println!("\nleft to other runs: {} (see ./test --help)", counts.join(", "));
    }

    selection.arguments.test_threads.get_or_insert(widest);
    let conclusion = libtest_mimic::run(&selection.arguments, trials);
    run.print_times();
    Ok(conclusion.exit_code())
}

struct Run {
    stalls: Arc<Stalls>,
    times: Mutex<Vec<(Duration, Lane, String)>>,
}

impl Run {
    fn test(&self, name: &str, row: &Row) -> Result<Completion, Failed> {
        let (mut outcome, stall) = self.attempt(name, row, row.lane.width());
        if let Some(stall) = stall
            && row.lane != Lane::Model
            && matches!(
                outcome,
                Outcome::Failed {
                    may_be_inconclusive: true,
                    ..
                }
            )
        {
            println!("inconclusive: {name} failed during a stall of {stall:.1?}, and runs once more alone");
            (outcome, _) = self.attempt(name, row, 1);
        }

        match outcome {
            Outcome::Passed => Ok(Completion::Completed),
            Outcome::Skipped(reason) => Ok(Completion::ignored_with(format!("skipped: {reason}"))),
            Outcome::Failed { location, message, .. } => Err(format!("failed at {location}:\n{message}").into()),
        }
    }

    /// Also returns the longest stall meanwhile.
    fn attempt(&self, name: &str, row: &Row, width: usize) -> (Outcome, Option<Duration>) {
        let _admission = GATE.enter(row.lane, width);
        let began = Instant::now();
        let outcome = attempt(name, row);
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        times.push((began.elapsed(), row.lane, name.to_owned()));
        (outcome, self.stalls.longest_since(began))
    }

    fn print_times(&self) {
        let count = env::var("LOCKKEEPER_SLOWEST").ok().and_then(|text| text.parse().ok());
        let mut times = self.times.lock().unwrap_or_else(PoisonError::into_inner);
        times.sort_by(|one, other| other.cmp(one));
        times.truncate(count.unwrap_or(20));

        if !times.is_empty() {
            println!("slowest tests:");
        }
        for (time, lane, name) in times.iter() {
            println!("{:8.2} s  {lane:6}  {name}", time.as_secs_f64());
        }
    }
}
