//! `lockkeeper acquire`, `extend` and `release`, which keep a mutex between the steps of a script.

use std::io::{self, IsTerminal, Write};

use lockkeeper::{DetachedHold, Error, Keeper, Lease, Mutex};
use nix::libc::{SIGINT, SIGTERM};
use tokio::signal::unix::{SignalKind, signal};

use super::contention::AcquireError;
use super::outage::Outage;
use super::request::{LockRequest, LockType};
use super::server::{close, resolve, run_request, with_keeper};
use super::timeouts::connect_within;
use super::waiting::wait_for;
use super::warnings::print_setup_warnings;
use super::{print_error, print_verbose};
use crate::arguments::{AcquireArguments, ExtendArguments, HoldArguments, MutexArguments, ReleaseArguments, Server};
use crate::exit::Exit;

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
        mutex.extend(hold, arguments.time).await.map(drop)
    })
}

pub(super) fn release(arguments: &ReleaseArguments) -> Exit {
    with_hold(&arguments.mutex, &arguments.hold, async |mutex, hold| {
        mutex.release(hold).await.map(drop)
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
    call: impl AsyncFnOnce(Mutex, &DetachedHold) -> Result<(), Error>,
) -> Exit {
    let outcome = resolve(&mutex.server).and_then(|server| {
        let hold = read_hold(hold)?;
        run_request(with_keeper(&server, async |keeper| {
            call(mutex_of(keeper, mutex), &hold).await
        }))
    });
    outcome.err().unwrap_or(Exit::Success)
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

    let lock = async |rest: &LockRequest| match rest.wait {
        Some(wait) => mutex.clone().max_wait(wait).lock().await,
        None => mutex.lock().await,
    };
    let detach = Box::pin(async {
        let guard = wait_for(&keeper, server, &request, deadline, lock).await?;
        let note = arguments.note.as_deref().unwrap_or_default();
        Ok::<_, AcquireError>(guard.detach_with_note(arguments.time, note).await?)
    });

    // A cancelled pipeline must not leave a lock whose text nobody has seen.
    let detached = tokio::select! {
        biased;
        number = stop_signal() => Err(Exit::Signalled(number)),
        detached = detach => detached.map_err(|failure| failure.report(arguments.verbosity, arguments.busy_code)),
    };
    let exit = match detached {
        Ok(hold) => print_or_release(&mutex, &hold, arguments).await,
        Err(exit) => exit,
    };
    close(&keeper).await;
    Ok(exit)
}

async fn print_or_release(mutex: &Mutex, hold: &DetachedHold, arguments: &AcquireArguments) -> Exit {
    let Err(problem) = writeln!(io::stdout(), "{}", hold.to_text()) else {
        let (name, token) = (&arguments.mutex.name, hold.token());
        let until = humantime::format_rfc3339_seconds(hold.valid_until());
        let message = format_args!("acquired \"{name}\" with token {token} until {until}");
        print_verbose(arguments.verbosity, message);
        return Exit::Success;
    };

    let outcome = match mutex.release(hold).await {
        Ok(_) => "the lock is released".to_owned(),
        Err(error) => format!("the lock may stay held for its time: {error}"),
    };
    print_error(format_args!("cannot print the hold: {problem}; {outcome}"));
    Exit::Failure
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
