//! The thread that acquires, holds and releases the lock for `run` and `elect`.
//!
//! The main thread supervises the command with blocking system calls, so the library's async calls run on this *holder
//! thread*. `Holder::start` starts the thread, which sends back the acquired lock or the error. If the lock is lost,
//! the thread wakes the supervisor. When the command has ended, `Holder::finish` makes the thread release the lock.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lockkeeper::{Error, HoldState, HoldView, Keeper, LossReason, Unlocked};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::acquisition::{Acquired, Release, acquire};
use super::contention::AcquireError;
use super::request::LockRequest;
use super::server::REPLY_TIMEOUT;
use super::timeouts::{CLEANUP_TIMEOUT, SEND_TIMEOUT, connect_within};
use super::{print_error, print_verbose};
use crate::arguments::Server;
use crate::exit::Exit;
use crate::runtime::block_on_and_shut_down;
use crate::supervisor::{Hold, HoldEnvironment, HoldStatus, Moment, Promise, Supervisor, Waker};

/// How long the CLI waits for the release before it exits.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A lock that was acquired, as the main thread sees it.
pub(super) struct Held {
    pub(super) environment: HoldEnvironment,
    pub(super) hold: SupervisedHold,
}

/// Adapts the library's view of a hold to the supervisor's trait `Hold`.
#[derive(Debug)]
pub(super) struct SupervisedHold(HoldView<()>);

impl SupervisedHold {
    /// Why the hold was lost.
    pub(super) fn loss(&self) -> LossReason {
        match self.0.state() {
            HoldState::Lost(reason) => reason,
            _ => LossReason::DeadlinePassed,
        }
    }
}

impl Hold for SupervisedHold {
    fn status(&self) -> HoldStatus {
        let now = Moment::now();
        let is_lost = matches!(self.0.state(), HoldState::Lost(_));

        // After the deadline, the key lives on the server for the margin at most, so SIGKILL must come within that
        // margin. A lost hold has no remaining time, however long ago its deadline was. Its `kill_at` is therefore only
        // an upper bound, and the supervisor keeps an earlier one.
        let stop_at = now.after(self.0.remaining());
        let kill_at = stop_at.after(self.0.margin().mul_f64(0.8));
        if is_lost {
            HoldStatus::Lost { kill_at }
        } else {
            HoldStatus::Held { stop_at, kill_at }
        }
    }
}

/// What the holder thread does when the main thread no longer needs the lock.
enum Finish {
    /// Releases the lock, or cancels the wait for it.
    Release,
    /// Records the success of a job, and releases its lock. The promise is then dropped, which wakes the main thread.
    Record(Promise<()>),
}

/// The main thread's handle to the holder thread.
pub(super) struct Holder {
    finish: Option<oneshot::Sender<Finish>>,
    ended: mpsc::Receiver<Option<Result<Unlocked, Error>>>,
    thread: JoinHandle<()>,
}

impl Holder {
    /// Starts the thread, which acquires the lock and sends the result to `promise`.
    pub(super) fn start(
        server: Server,
        request: LockRequest,
        waker: Waker,
        promise: Promise<Result<Held, AcquireError>>,
    ) -> std::io::Result<Self> {
        let (finish, finished) = oneshot::channel();
        let (result_sender, ended) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = thread::Builder::new().name("holder".to_owned()).spawn(move || {
            let outcome = block_on_and_shut_down(runtime, hold(server, request, waker, promise, finished));
            // The receiver is gone if the main thread timed out.
            let _ = result_sender.send(outcome);
        })?;

        Ok(Self {
            finish: Some(finish),
            ended,
            thread,
        })
    }

    /// Records the success of a job, and waits until that is done or a stop signal arrives.
    ///
    /// The library retries the write for as long as the lock lasts, so the user must be able to interrupt this wait.
    ///
    /// [`finish`](Self::finish) returns the result.
    pub(super) fn record_success(&mut self, supervisor: &Supervisor) {
        let (promise, recorded) = supervisor.promise();
        self.send(Finish::Record(promise));
        drop(supervisor.wait_for(&recorded));
    }

    /// Tells the holder thread how to finish. Only the first call has an effect.
    fn send(&mut self, how: Finish) {
        if let Some(finish) = self.finish.take() {
            // The receiver may be gone if the lock was never acquired.
            drop(finish.send(how));
        }
    }

    /// Releases the lock or cancels the wait for it.
    ///
    /// Returns the result of the release, or `None` if the lock was never acquired or the server did not reply in time.
    /// All clean-up is complete on return, unless the server did not reply.
    pub(super) fn finish(mut self) -> Option<Result<Unlocked, Error>> {
        self.send(Finish::Release);
        // The thread enforces the timeout itself. The extra time lets it report the result.
        let ended = self.ended.recv_timeout(RELEASE_TIMEOUT + RELEASE_TIMEOUT / 5).ok();
        if ended.is_some() {
            drop(self.thread.join());
        }
        ended.flatten()
    }
}

/// Acquires the lock, holds it until `finished` fires, and releases it.
///
/// Before it returns, this function waits for the keeper's background clean-up. That clean-up may have to remove a
/// queue entry, release a grant that arrived too late, or release the other locks after one of several was lost.
async fn hold(
    server: Server,
    mut request: LockRequest,
    waker: Waker,
    promise: Promise<Result<Held, AcquireError>>,
    mut finished: oneshot::Receiver<Finish>,
) -> Option<Result<Unlocked, Error>> {
    let started = Instant::now();
    let verbosity = request.verbosity;
    print_verbose(verbosity, format_args!("connecting to {}", server.url));
    let deadline = request.deadline();
    let keeper = tokio::select! {
        keeper = connect_within(&server, &mut request) => keeper,
        _ = &mut finished => return None,
    };
    let keeper = match keeper {
        Ok(keeper) => keeper,
        Err(error) => {
            drop(promise.fulfil(Err(error.into())));
            return None;
        }
    };

    let acquired = tokio::select! {
        acquired = acquire(&keeper, &server, &request, deadline) => Some(acquired),
        _ = &mut finished => None,
    };
    let beyond_the_wait = match &acquired {
        Some(Err(failure)) if failure.exit == Exit::Unreachable => SEND_TIMEOUT,
        _ => CLEANUP_TIMEOUT,
    };

    match acquired {
        Some(Ok(acquired)) => {
            for held in &acquired.names {
                let name = &held.name;
                let waited = started.elapsed();
                let token = held
                    .token
                    .map(|token| format!(" with token {token}"))
                    .unwrap_or_default();
                print_verbose(verbosity, format_args!("acquired \"{name}\"{token} after {waited:.1?}"));
            }

            let names: Vec<_> = acquired.names.iter().map(|held| held.name.as_str()).collect();
            let names = names.join("\", \"");
            let (released, until) = hold_until_finished(&keeper, acquired, waker, promise, finished).await;
            if released.is_ok() {
                print_verbose(verbosity, format_args!("released \"{names}\""));
            }

            keeper
                .close_within(until.saturating_duration_since(Instant::now()))
                .await;
            return Some(released);
        }
        Some(Err(skipped)) if skipped.exit == Exit::Success => {
            drop(promise.fulfil(Err(skipped)));
            // A skipped job may have acquired the lock to read the mark. The other replicas are waiting for its
            // release.
            keeper.close_within(RELEASE_TIMEOUT).await;
            return None;
        }
        Some(Err(failure)) => drop(promise.fulfil(Err(failure))),
        None => {}
    }

    // The clean-up may overrun `--wait` only briefly. In any case, such as after an interrupt, it gets no more than the
    // timeout for one reply.
    let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()) + beyond_the_wait);
    let closed = keeper
        .close_within(left.unwrap_or(REPLY_TIMEOUT).min(REPLY_TIMEOUT))
        .await;
    if closed.timed_out {
        print_error("timed out cleaning up after the wait; any remaining state expires on the server");
    }
    None
}

/// Holds the lock until `finished` fires, then releases it. Wakes the supervisor if the lock is lost.
///
/// Returns the result of the release and the deadline for closing the keeper.
async fn hold_until_finished(
    keeper: &Keeper,
    acquired: Acquired,
    waker: Waker,
    promise: Promise<Result<Held, AcquireError>>,
    mut finished: oneshot::Receiver<Finish>,
) -> (Result<Unlocked, Error>, Instant) {
    let lease_of_several = (acquired.names.len() > 1).then(|| acquired.view.remaining());
    let held = Held {
        environment: HoldEnvironment {
            names: acquired.names,
            deadline: Moment::now().after(acquired.view.remaining()),
        },
        hold: SupervisedHold(acquired.view.clone()),
    };

    // If the main thread has stopped waiting, the lock is still released below.
    drop(promise.fulfil(Ok(held)));
    let finish = tokio::select! {
        _ = acquired.view.lost() => {
            waker.wake();
            finished.await
        }
        finish = &mut finished => finish,
    };

    if let Ok(Finish::Record(_until_recorded)) = finish {
        // This needs no timeout, because the library gives up when the lease ends.
        return ((acquired.release)(true).await, Instant::now() + RELEASE_TIMEOUT);
    }

    // An expired lock needs no release, so do not wait much longer than the remaining lease.
    // If one of several locks is lost, the others may still have a whole lease.
    let left = lease_of_several.unwrap_or_else(|| acquired.view.remaining());
    let until = Instant::now() + left.clamp(CLEANUP_TIMEOUT, RELEASE_TIMEOUT);
    let name = acquired.view.name().to_owned();

    // Resigning waits until all views of the term are dropped, so drop this one first.
    drop(acquired.view);
    (release_by(until, keeper, &name, acquired.release).await, until)
}

/// Releases the lock. If that is not confirmed by `until`, the error says why the latest request has failed.
async fn release_by(until: Instant, keeper: &Keeper, name: &str, release: Release) -> Result<Unlocked, Error> {
    // An earlier failure says nothing about the release.
    drop(keeper.take_last_failure("releasing"));

    if let Ok(released) = tokio::time::timeout_at(until, release(false)).await {
        return released;
    }

    let detail = match keeper.take_last_failure("releasing") {
        Some(failure) => failure.to_string(),
        None => "timed out waiting for the reply".to_owned(),
    };
    Err(Error::release_unconfirmed(name, detail))
}
