//! `lockkeeper acquire`, `extend` and `release`, which keep a mutex between the jobs of a pipeline.

use std::io::{self, IsTerminal, Write};
use std::pin::pin;

use lockkeeper::{DetachedHold, Error, Keeper, Lease, Mutex};
use nix::libc::{SIGINT, SIGTERM};
use tokio::signal::unix::{SignalKind, signal};

use super::contention::AcquireError;
use super::outage::Outage;
use super::request::{LockRequest, LockType};
use super::server::{REPLY_TIMEOUT, close, exit_for, resolve, run_request, with_keeper};
use super::timeouts::connect_within;
use super::waiting::wait_for;
use super::warnings::print_setup_warnings;
use super::{print_error, print_verbose};
use crate::arguments::{AcquireArguments, ExtendArguments, HoldArguments, MutexArguments, ReleaseArguments, Server};
use crate::exit::Exit;
use crate::report::in_utc;

pub(super) fn acquire(arguments: &AcquireArguments) -> Exit {
    let server = match resolve(&arguments.mutex.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };
    if arguments.verbosity.verbose || io::stderr().is_terminal() {
        print_setup_warnings(arguments.verbosity);
    }
    run_request(acquire_and_print(&server, arguments)).unwrap_or_else(|exit| exit)
}

pub(super) fn extend(arguments: &ExtendArguments) -> Exit {
    with_hold(&arguments.mutex, &arguments.hold, async |mutex, hold| {
        mutex.extend(hold, arguments.time).await.map(|_| Exit::Success)
    })
}

pub(super) fn release(arguments: &ReleaseArguments) -> Exit {
    with_hold(&arguments.mutex, &arguments.hold, async |mutex, hold| {
        match mutex.release(hold).await {
            Err(Error::Lost { name, .. }) => {
                print_error(format_args!(
                    "this hold of \"{name}\" has expired, or was released or resumed"
                ));
                Ok(Exit::Lost)
            }
            released => released.map(|_| Exit::Success),
        }
    })
}

/// Reads the hold that the options name. Prints the error if that fails.
pub(super) fn read_hold(arguments: &HoldArguments) -> Result<DetachedHold, Exit> {
    arguments.read().map_err(|problem| {
        print_error(problem);
        Exit::Usage
    })
}

fn mutex_of(keeper: &Keeper, arguments: &MutexArguments) -> Mutex {
    keeper.mutex(&arguments.name).layout(arguments.layout.into())
}

fn with_hold(
    mutex: &MutexArguments,
    hold: &HoldArguments,
    call: impl AsyncFnOnce(Mutex, &DetachedHold) -> Result<Exit, Error>,
) -> Exit {
    let outcome = resolve(&mutex.server).and_then(|server| {
        let hold = read_hold(hold)?;
        run_request(with_keeper(&server, async |keeper| {
            call(mutex_of(keeper, mutex), &hold).await
        }))
    });
    outcome.unwrap_or_else(|exit| exit)
}

async fn acquire_and_print(server: &Server, arguments: &AcquireArguments) -> Result<Exit, Error> {
    let mut request = LockRequest {
        names: vec![arguments.mutex.name.clone()],
        lock_type: LockType::Mutex(arguments.mutex.layout.into()),
        lease: Lease::default(),
        wait: arguments.wait,
        max_hold: None,
        verbosity: arguments.verbosity,
        outage: Outage::default(),
    };
    let deadline = request.deadline();
    let keeper = connect_within(server, &mut request).await?;
    let mutex = mutex_of(&keeper, &arguments.mutex);
    if let Err(error) = mutex.check_detachable(arguments.time) {
        close(&keeper).await;
        return Err(error);
    }

    let lock = async |rest: &LockRequest| match rest.wait {
        Some(wait) => mutex.clone().max_wait(wait).lock().await,
        None => mutex.lock().await,
    };
    let detach = Box::pin(async {
        let guard = wait_for(&keeper, server, &request, deadline, lock).await?;
        let note = arguments.note.as_deref().unwrap_or_default();
        // If the reply is lost, nobody has the text. So the hold gets its whole time only once that is printed.
        let time = arguments.time.min(request.lease.duration());
        Ok::<_, AcquireError>(guard.detach_with_note(time, note).await?)
    });

    // A cancelled pipeline must not leave a lock whose text nobody has seen.
    let mut stop = pin!(stop_signal());
    let detached = tokio::select! {
        biased;
        number = &mut stop => Err(Exit::Signalled(number)),
        detached = detach => detached.map_err(|failure| failure.report(arguments.verbosity, arguments.busy_code)),
    };
    let exit = match detached {
        Ok(hold) => {
            // After one lease, there is nothing left to extend.
            let impatient = mutex.clone().max_wait(request.lease.duration());
            let exit = tokio::select! {
                biased;
                number = stop => Exit::Signalled(number),
                exit = print_and_extend(&impatient, &hold, arguments) => exit,
            };
            if exit != Exit::Success {
                release_after_failure(&mutex, &hold).await;
            }
            exit
        }
        Err(exit) => exit,
    };
    close(&keeper).await;
    Ok(exit)
}

async fn print_and_extend(mutex: &Mutex, hold: &DetachedHold, arguments: &AcquireArguments) -> Exit {
    if let Err(problem) = writeln!(io::stdout(), "{}", hold.to_text()) {
        print_error(format_args!("cannot print the hold: {problem}"));
        return Exit::Failure;
    }

    match mutex.extend(hold, arguments.time).await {
        Ok(hold) => {
            let (name, token) = (&arguments.mutex.name, hold.token());
            let until = in_utc(hold.valid_until());
            let message = format_args!("acquired \"{name}\" with token {token} until {until}");
            print_verbose(arguments.verbosity, message);
            Exit::Success
        }
        Err(error) => {
            print_error(&error);
            exit_for(&error)
        }
    }
}

/// A pipeline whose `acquire` has failed may skip its `release`.
async fn release_after_failure(mutex: &Mutex, hold: &DetachedHold) {
    match mutex.clone().max_wait(REPLY_TIMEOUT).release(hold).await {
        Ok(_) | Err(Error::Lost { .. }) => print_error("the printed hold has ended"),
        Err(error) => print_error(format_args!(
            "the lock may stay held, so run lockkeeper release: {error}"
        )),
    }
}

/// Catches SIGINT and SIGTERM from its first poll on, and returns the number of the first to arrive.
async fn stop_signal() -> i32 {
    let catch = |number| signal(SignalKind::from_raw(number));
    let (Ok(mut interrupt), Ok(mut terminate)) = (catch(SIGINT), catch(SIGTERM)) else {
        return std::future::pending().await;
    };
    tokio::select! {
        biased;
        _ = interrupt.recv() => SIGINT,
        _ = terminate.recv() => SIGTERM,
    }
}
