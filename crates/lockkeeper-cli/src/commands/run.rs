//! `lockkeeper run`: runs a command while holding a lock.
//!
//! A holder thread (`holder.rs`) acquires and releases the lock, and the supervisor runs the command on the main
//! thread. This file connects the two, and chooses the exit code.

use std::io::{IsTerminal, stderr};

use lockkeeper::DetachedHold;

use super::detached::read_hold;
use super::holder::{Held, Holder};
use super::outage::Outage;
use super::request::{LockRequest, LockType};
use super::server::resolve;
use super::warnings::print_setup_warnings;
use super::{print_error, print_verbose};
use crate::arguments::{Kind, RunArguments};
use crate::exit::Exit;
use crate::supervisor::{Mode, Supervisor, Termination, Waited};

/// Acquires the lock, runs the command and releases the lock.
pub(super) fn run(arguments: &RunArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server.for_program(arguments.work.program()),
        Err(exit) => return exit,
    };
    let request = match arguments.resume.then(|| read_hold(&arguments.hold)).transpose() {
        Ok(hold) => request(arguments, hold),
        Err(exit) => return exit,
    };

    // Block signals first, so that none can end the CLI between the grant and the release.
    let mut supervisor = match Supervisor::prepare(Mode::Run) {
        Ok(supervisor) => supervisor,
        Err(problem) => return failed(problem),
    };
    // Cron would mail a warning after every run.
    if arguments.work.verbosity.verbose || stderr().is_terminal() {
        print_setup_warnings(arguments.work.verbosity);
    }

    let (promise, outcome) = supervisor.promise();
    let holder = match Holder::start(server, request, supervisor.waker(), promise) {
        Ok(holder) => holder,
        Err(problem) => return failed(problem),
    };
    supervisor.stand_by();

    let mut is_recording = false;
    let (exit, was_held) = match supervisor.wait_for(&outcome) {
        Ok(Waited::Done(Ok(held))) => {
            let exit = under_the_lock(&mut supervisor, arguments, &held, &holder);
            is_recording = arguments.records_success() && exit == Exit::Command(0);
            if is_recording {
                holder.record_success(&supervisor);
            }
            (exit, true)
        }
        Ok(Waited::Done(Err(skipped))) if skipped.exit == Exit::Success => {
            print_verbose(arguments.work.verbosity, &skipped.message);
            (Exit::Success, false)
        }
        Ok(Waited::Done(Err(failure))) => (failure.report(arguments.work.verbosity, arguments.busy_code), false),
        Ok(Waited::Interrupted(signal)) => {
            // The lock may just have been granted.
            holder.return_try();
            (Exit::Signalled(signal), false)
        }
        Ok(Waited::Gone) => (failed("the thread that acquires the lock exited unexpectedly"), false),
        Err(problem) => (failed(problem), false),
    };

    match holder.finish() {
        Some(Err(error @ lockkeeper::Error::Unrecorded { .. })) => {
            print_error(error);
            Exit::Unrecorded
        }
        None if is_recording => {
            print_error(
                "the job has finished, but may run again: lockkeeper was stopped before the server confirmed it",
            );
            Exit::Unrecorded
        }
        Some(Err(error)) if error.is_lost() && exit != Exit::Lost => {
            print_error(format_args!(
                "the command may have overlapped with another holder: {error}"
            ));
            Exit::Lost
        }
        Some(Err(error)) if exit != Exit::Lost => {
            print_error(format_args!(
                "the release failed, so the lock will expire with its lease: {error}"
            ));
            exit
        }
        None if was_held => {
            print_error("the release timed out, so the lock will expire with its lease");
            exit
        }
        _ => exit,
    }
}

/// Runs the command, and returns the exit code. For a job, that is 0 only if the run has succeeded.
fn under_the_lock(supervisor: &mut Supervisor, arguments: &RunArguments, held: &Held, holder: &Holder) -> Exit {
    let variables = held.environment.variables();
    let ended = match supervisor.run(&arguments.work.words(), &variables, &held.hold) {
        Ok(ended) => ended,
        Err(problem) => return failed(problem),
    };

    print_verbose(arguments.work.verbosity, &ended.termination);
    if let Some(daemons) = &ended.daemons {
        print_verbose(
            arguments.work.verbosity,
            format_args!("left running as daemons, without the lock: {daemons}"),
        );
    }
    if ended.lost {
        print_error(format_args!(
            "the lock on {} was lost while the command ran: {}",
            held.environment.quoted_names(),
            held.hold.loss()
        ));
    }

    if arguments.records_success() && ended.was_stopped && !ended.lost {
        holder.return_try();
    }

    // A command that handles a stop signal often exits with 0, although it has not done its work.
    let seems_done = !ended.lost && matches!(ended.termination, Termination::Exited(0));
    if arguments.records_success() && ended.asked_to_end && seems_done {
        print_error("the command was asked to stop, so this run of the job does not count");
        return ended.work_stopped_by.map_or(Exit::Failure, Exit::Signalled);
    }
    ended.exit()
}

fn request(arguments: &RunArguments, resumed: Option<DetachedHold>) -> LockRequest {
    let layout = arguments.layout.into();
    LockRequest {
        names: arguments.all_names(),
        lock_type: match (arguments.kind, &arguments.once_per) {
            _ if let Some(hold) = resumed => LockType::Resumed(layout, hold),
            _ if arguments.any => LockType::AnyMutex(layout),
            (Kind::Mutex, None) => LockType::Mutex(layout),
            (Kind::Mutex, Some(schedule)) => LockType::Job {
                layout,
                schedule: schedule.clone(),
                time_zone: arguments.time_zone.clone(),
                is_at_most_once: arguments.at_most_once,
                tries: arguments.tries,
            },
            (Kind::Fair, _) => LockType::Fair,
            (Kind::Read, _) => LockType::Read,
            (Kind::Write, _) => LockType::Write,
            (Kind::Permit, _) => LockType::Permit(arguments.permits),
        },
        lease: arguments.work.to_lease(),
        wait: arguments.wait,
        max_hold: arguments.work.max_hold,
        verbosity: arguments.work.verbosity,
        outage: Outage::default(),
    }
}

pub(super) fn failed(problem: impl std::fmt::Display) -> Exit {
    print_error(problem);
    Exit::Failure
}
