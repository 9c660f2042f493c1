//! The thread that acquires, holds and releases the lock for `run` and `elect`.
//!
//! The main thread supervises the command with blocking system calls, so the library's async calls run on this *holder
//! thread*. `Holder::start` starts the thread, which sends back the acquired lock or the error. If the lock is lost,
//! the thread wakes the supervisor. When the command has ended, `Holder::finish` makes the thread release the lock.
//!
//! Between two terms, `elect` calls `Holder::release` and `Holder::acquire_again` instead, which keep the keeper.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lockkeeper::{Error, HoldState, HoldView, Keeper, LossReason, Unlocked};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use super::acquisition::{Acquired, Release, TryEnd, acquire};
use super::contention::AcquireError;
use super::request::LockRequest;
use super::server::REPLY_TIMEOUT;
use super::timeouts::{CLEANUP_TIMEOUT, connect_within};
use super::{print_error, print_verbose};
use crate::arguments::{Server, Verbosity};
use crate::exit::Exit;
use crate::runtime::block_on_and_shut_down;
use crate::supervisor::{HeldName, Hold, HoldEnvironment, HoldStatus, Moment, Promise, Supervisor, Waker};

/// How long the CLI waits for the release before it exits.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the main thread waits for the result of a release. The holder thread enforces the shorter timeout itself.
const REPORT_TIMEOUT: Duration = RELEASE_TIMEOUT.saturating_add(Duration::from_secs(1));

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

/// What the main thread asks of the holder thread. When it drops the sender, the thread releases the lock and ends.
enum Order {
    Acquire(Box<Acquisition>),
    Release,
    /// Records the success of a job, and releases its lock. The promise is then dropped, which wakes the main thread.
    Record(Promise<()>),
    /// Returns the try of a job, and releases its lock.
    ReturnTry,
}

/// A lock to acquire, and where to report its grant and its release.
struct Acquisition {
    request: LockRequest,
    granted: Promise<Result<Held, AcquireError>>,
    released: mpsc::Sender<Result<Unlocked, Error>>,
}

impl Acquisition {
    fn new(request: LockRequest, granted: Promise<Result<Held, AcquireError>>) -> (Self, ReleaseReceiver) {
        let (released, receiver) = mpsc::channel();
        let acquisition = Self {
            request,
            granted,
            released,
        };
        (acquisition, receiver)
    }
}

type ReleaseReceiver = mpsc::Receiver<Result<Unlocked, Error>>;

/// The main thread's handle to the holder thread.
pub(super) struct Holder {
    orders: UnboundedSender<Order>,
    released: ReleaseReceiver,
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
        let (orders, received) = unbounded_channel();
        let (first, released) = Acquisition::new(request, promise);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = thread::Builder::new()
            .name("holder".to_owned())
            .spawn(move || block_on_and_shut_down(runtime, serve(server, first, waker, received)))?;

        Ok(Self {
            orders,
            released,
            thread,
        })
    }

    /// Records the success of a job, and waits until that is done or a stop signal arrives.
    ///
    /// The library retries the write for minutes, so the user must be able to interrupt this wait.
    ///
    /// [`finish`](Self::finish) returns the result.
    pub(super) fn record_success(&self, supervisor: &Supervisor) {
        let (promise, recorded) = supervisor.promise();
        drop(self.orders.send(Order::Record(promise)));
        drop(supervisor.wait_for(&recorded));
    }

    /// Keeps the try of a job from counting as failed. [`finish`](Self::finish) waits for that.
    pub(super) fn return_try(&self) {
        drop(self.orders.send(Order::ReturnTry));
    }

    /// Releases the lock, and returns the result. That is `None` if the server did not reply in time.
    pub(super) fn release(&self) -> Option<Result<Unlocked, Error>> {
        drop(self.orders.send(Order::Release));
        self.released.recv_timeout(REPORT_TIMEOUT).ok()
    }

    /// After [`release`](Self::release), acquires a lock with the same keeper, and sends the result to `promise`.
    pub(super) fn acquire_again(&mut self, request: LockRequest, promise: Promise<Result<Held, AcquireError>>) {
        let (next, released) = Acquisition::new(request, promise);
        self.released = released;
        drop(self.orders.send(Order::Acquire(Box::new(next))));
    }

    /// Releases the lock or cancels the wait for it, and ends the thread.
    ///
    /// Returns the result of the release, or `None` if no lock is held or the server did not reply in time.
    /// All clean-up is complete on return, unless the server did not reply.
    pub(super) fn finish(self) -> Option<Result<Unlocked, Error>> {
        drop(self.orders);
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let released = self.released.recv_timeout(REPORT_TIMEOUT).ok();

        // The thread drops its sender when it has closed the keeper.
        let closed = self.released.recv_timeout(deadline - Instant::now());
        if matches!(closed, Err(RecvTimeoutError::Disconnected)) {
            drop(self.thread.join());
        }
        released
    }
}

/// Connects, and then acquires, holds and releases a lock for as long as the main thread asks for another.
///
/// Before it returns, this function waits for the keeper's background clean-up. That clean-up may have to remove a
/// queue entry, release a grant that arrived too late, or release the other locks after one of several was lost.
async fn serve(server: Server, mut acquisition: Acquisition, waker: Waker, mut orders: UnboundedReceiver<Order>) {
    let mut started = Instant::now();
    let verbosity = acquisition.request.verbosity;
    print_verbose(verbosity, format_args!("connecting to {}", server.url));
    let deadline = acquisition.request.deadline();
    let keeper = tokio::select! {
        keeper = connect_within(&server, &mut acquisition.request) => keeper,
        _ = orders.recv() => return,
    };
    let keeper = match keeper {
        Ok(keeper) => keeper,
        Err(error) => return drop(acquisition.granted.fulfil(Err(error.into()))),
    };

    loop {
        let acquired = tokio::select! {
            acquired = acquire(&keeper, &server, &acquisition.request, deadline) => acquired,
            _ = orders.recv() => return close_after_wait(&keeper, deadline, CLEANUP_TIMEOUT).await,
        };
        let acquired = match acquired {
            Ok(acquired) => acquired,
            Err(failure) => {
                let (exit, overrun) = (failure.exit, failure.cleanup_timeout);
                drop(acquisition.granted.fulfil(Err(failure)));
                return close_after_failure(&keeper, deadline, exit, overrun).await;
            }
        };

        let names = report_grant(verbosity, &acquired.names, started.elapsed());
        let (released, until) = hold_until_told(&keeper, acquired, &waker, acquisition.granted, &mut orders).await;
        if released.is_ok() {
            print_verbose(verbosity, format_args!("released \"{names}\""));
        }
        let time_to_close = until.saturating_duration_since(Instant::now());
        // The receiver is gone if the main thread has timed out.
        drop(acquisition.released.send(released));

        let Some(Order::Acquire(next)) = orders.recv().await else {
            keeper.close_within(time_to_close).await;
            return;
        };
        acquisition = *next;
        started = Instant::now();
    }
}

/// Prints each lock with `--verbose`. Returns their names, joined for a message.
fn report_grant(verbosity: Verbosity, locks: &[HeldName], waited: Duration) -> String {
    for HeldName { name, token, .. } in locks {
        let token = token.map(|token| format!(" with token {token}")).unwrap_or_default();
        print_verbose(verbosity, format_args!("acquired \"{name}\"{token} after {waited:.1?}"));
    }

    let names: Vec<_> = locks.iter().map(|held| held.name.as_str()).collect();
    names.join("\", \"")
}

async fn close_after_failure(keeper: &Keeper, deadline: Option<Instant>, exit: Exit, overrun: Duration) {
    match exit {
        // A skipped job may have acquired the lock to read the mark. The other replicas are waiting for its release.
        Exit::Success => drop(keeper.close_within(RELEASE_TIMEOUT).await),
        _ => close_after_wait(keeper, deadline, overrun).await,
    }
}

/// Closes a keeper that has not got its lock.
///
/// The clean-up may overrun the `deadline` of `--wait` only by `overrun`. In any case, such as after an interrupt, it
/// gets no more than the timeout for one reply.
async fn close_after_wait(keeper: &Keeper, deadline: Option<Instant>, overrun: Duration) {
    let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()) + overrun);
    let closed = keeper
        .close_within(left.unwrap_or(REPLY_TIMEOUT).min(REPLY_TIMEOUT))
        .await;
    if closed.timed_out {
        print_error("timed out cleaning up after the wait; any remaining state expires on the server");
    }
}

/// Holds the lock until the next order, then releases it. Wakes the supervisor if the lock is lost.
///
/// Returns the result of the release and the deadline for closing the keeper.
async fn hold_until_told(
    keeper: &Keeper,
    acquired: Acquired,
    waker: &Waker,
    promise: Promise<Result<Held, AcquireError>>,
    orders: &mut UnboundedReceiver<Order>,
) -> (Result<Unlocked, Error>, Instant) {
    let lease_of_several = (acquired.names.len() > 1).then(|| acquired.view.remaining());
    let held = Held {
        environment: HoldEnvironment {
            names: acquired.names,
            try_number: acquired.try_number,
            due: acquired.due,
            deadline: Moment::now().after(acquired.view.remaining()),
        },
        hold: SupervisedHold(acquired.view.clone()),
    };

    // If the main thread has stopped waiting, the lock is still released below.
    drop(promise.fulfil(Ok(held)));
    let order = tokio::select! {
        _ = acquired.view.lost() => {
            waker.wake();
            orders.recv().await
        }
        order = orders.recv() => order,
    };

    if let Some(Order::Record(_until_recorded)) = order {
        // This needs no timeout, because the library has one.
        return (
            (acquired.release)(TryEnd::Succeeded).await,
            Instant::now() + RELEASE_TIMEOUT,
        );
    }
    let end = match order {
        Some(Order::ReturnTry) => TryEnd::Stopped,
        _ => TryEnd::Failed,
    };

    // An expired lock needs no release, so do not wait much longer than the remaining lease.
    // If one of several locks is lost, the others may still have a whole lease.
    let left = lease_of_several.unwrap_or_else(|| acquired.view.remaining());
    let until = Instant::now() + left.clamp(CLEANUP_TIMEOUT, RELEASE_TIMEOUT);
    let name = acquired.view.name().to_owned();

    // Resigning waits until all views of the term are dropped, so drop this one first.
    drop(acquired.view);
    (release_by(until, keeper, &name, acquired.release, end).await, until)
}

/// Releases the lock. If that is not confirmed by `until`, the error says why the latest request has failed.
async fn release_by(
    until: Instant,
    keeper: &Keeper,
    name: &str,
    release: Release,
    end: TryEnd,
) -> Result<Unlocked, Error> {
    // An earlier failure says nothing about the release.
    drop(keeper.take_last_failure("releasing"));

    if let Ok(released) = tokio::time::timeout_at(until, release(end)).await {
        return released;
    }

    let detail = match keeper.take_last_failure("releasing") {
        Some(failure) => failure.to_string(),
        None => "timed out waiting for the reply".to_owned(),
    };
    Err(Error::release_unconfirmed(name, detail))
}
