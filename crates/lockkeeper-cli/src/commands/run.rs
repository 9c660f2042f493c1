//! `lockkeeper run`.

use super::holder::{Held, Holder};
use super::request::{LockRequest, LockType};
use super::server::resolve;
use super::{print_error, print_verbose};
use crate::arguments::{Kind, RunArguments};
use crate::exit::Exit;
use crate::supervisor::{Supervisor, Termination, Waited};

/// Acquires the lock, runs the command and releases the lock.
pub(super) fn run(arguments: &RunArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server.for_program(arguments.work.program()),
        Err(exit) => return exit,
    };
    // Block signals first, so that none can end the program between the grant and the release.
    let mut supervisor = match Supervisor::prepare() {
        Ok(supervisor) => supervisor,
        Err(problem) => return failed(problem),
    };
    let (promise, outcome) = supervisor.promise();
    let holder = match Holder::start(server, request(arguments), supervisor.waker(), promise) {
        Ok(holder) => holder,
        Err(problem) => return failed(problem),
    };
    supervisor.stand_by(&arguments.work.words());
    let mut ran = false;
    let (exit, was_held) = match supervisor.wait_for(&outcome) {
        Ok(Waited::Done(Ok(held))) => {
            let (exit, started) = under_the_lock(&mut supervisor, arguments, &held);
            ran = started;
            (exit, true)
        }
        Ok(Waited::Done(Err(refused))) => {
            if !(refused.is_busy && arguments.work.verbosity.quiet) {
                print_error(&refused.message);
            }
            let chosen = arguments.busy_code.filter(|_| refused.is_busy);
            (chosen.map_or(refused.exit, Exit::Busy), false)
        }
        Ok(Waited::Interrupted(signal)) => (Exit::Signalled(signal), false),
        Ok(Waited::Gone) => (failed("the thread that acquires the lock exited unexpectedly"), false),
        Err(problem) => (failed(problem), false),
    };
    match holder.finish(ran) {
        Some(Err(error)) if error.is_lost() && exit != Exit::Lost => {
            let cause = match error {
                lockkeeper::Error::Lost(lockkeeper::LossReason::GoneOnServer) => {
                    "the lock is no longer held on the server".to_owned()
                }
                error => error.to_string(),
            };
            print_error(format_args!(
                "the lock was lost before its release, so the command may have overlapped with another holder: {cause}"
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

/// Runs the command. Returns the exit code, and whether the command was started.
fn under_the_lock(supervisor: &mut Supervisor, arguments: &RunArguments, held: &Held) -> (Exit, bool) {
    let variables = held.environment.variables();
    let ended = match supervisor.run(&arguments.work.words(), &variables, &held.hold) {
        Ok(ended) => ended,
        Err(problem) => return (failed(problem), supervisor.has_launched()),
    };
    print_verbose(arguments.work.verbosity, &ended.termination);
    if ended.lost {
        print_error(format_args!(
            "the lock was lost while the command ran: {}",
            held.hold.loss()
        ));
    }
    (ended.exit(), !matches!(ended.termination, Termination::NotStarted(_)))
}

fn request(arguments: &RunArguments) -> LockRequest {
    let layout = arguments.layout.into();
    LockRequest {
        names: arguments.all_names(),
        lock_type: match (arguments.kind, arguments.at_least) {
            _ if arguments.any => LockType::AnyMutex(layout),
            (Kind::Mutex, None) => LockType::Mutex(layout),
            (Kind::Mutex, Some(at_least)) => LockType::JobLock { layout, at_least },
            (Kind::Fair, _) => LockType::Fair,
            (Kind::Read, _) => LockType::Read,
            (Kind::Write, _) => LockType::Write,
            (Kind::Permit, _) => LockType::Permit(arguments.permits),
        },
        lease: arguments.work.to_lease(),
        wait: arguments.wait,
        max_hold: arguments.work.max_hold,
        verbosity: arguments.work.verbosity,
    }
}

pub(super) fn failed(problem: impl std::fmt::Display) -> Exit {
    print_error(problem);
    Exit::Failure
}
