use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use super::WaitQueue;
use crate::base::clock::Moment;
use crate::error::Error;
use crate::service::guard::GuardInner;
use crate::service::request::Request;
use crate::service::waiting::DeadlineTimer;

/// One waiting caller, and the slot into which its turn is put.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) request: Request,
    pub(super) since: Moment,
    /// Attempts that were made for this waiter.
    attempts: AtomicU32,
    slot: Mutex<Slot>,
}

#[derive(Debug)]
enum Slot {
    Waiting(Option<Waker>),
    Granted(Arc<GuardInner>),
    Failed(Error),
    /// The turn lay there for too long and was passed on.
    Evicted,
    /// The outcome was taken, or the caller has gone.
    Gone,
}

impl Waiter {
    pub(super) fn new(request: Request, since: Moment, attempts: u32) -> Arc<Self> {
        Arc::new(Self {
            request,
            since,
            attempts: AtomicU32::new(attempts),
            slot: Mutex::new(Slot::Waiting(None)),
        })
    }

    fn slot(&self) -> MutexGuard<'_, Slot> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many attempts were made for this waiter.
    pub(super) fn attempts(&self) -> u32 {
        self.attempts.load(Ordering::Relaxed)
    }

    /// Counts one more attempt made for this waiter and tells how many there were.
    pub(super) fn count_attempt(&self) -> u32 {
        self.attempts.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Puts a turn into the slot and returns whom to wake; gives the turn back if nobody waits here any more.
    pub(super) fn grant(&self, turn: Arc<GuardInner>) -> Result<Option<Waker>, Arc<GuardInner>> {
        let mut slot = self.slot();
        match &mut *slot {
            Slot::Waiting(waker) => {
                let waker = waker.take();
                *slot = Slot::Granted(turn);
                Ok(waker)
            }
            _ => Err(turn),
        }
    }

    /// Ends the wait with an error.
    pub(super) fn fail(&self, error: Error) {
        let mut slot = self.slot();
        if let Slot::Waiting(waker) = &mut *slot {
            let waker = waker.take();
            *slot = Slot::Failed(error);
            drop(slot);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    /// Takes back a turn that was not taken.
    pub(super) fn evict(&self) -> Option<Arc<GuardInner>> {
        let mut slot = self.slot();
        if matches!(*slot, Slot::Granted(_))
            && let Slot::Granted(turn) = std::mem::replace(&mut *slot, Slot::Evicted)
        {
            return Some(turn);
        }
        None
    }

    /// Whether the caller has taken the outcome, or has gone without it.
    pub(super) fn has_left(&self) -> bool {
        matches!(*self.slot(), Slot::Gone)
    }

    fn leave(&self) -> Slot {
        std::mem::replace(&mut *self.slot(), Slot::Gone)
    }
}

/// How a wait ended.
#[derive(Debug)]
pub(super) enum Waited {
    Granted(Arc<GuardInner>),
    Failed(Error),
    Evicted,
    TimedOut,
}

/// The wait of one caller. Dropping it leaves the queue; a turn that was just granted is passed on.
#[derive(Debug)]
pub(super) struct Wait<'a> {
    queue: &'a Arc<WaitQueue>,
    waiter: Arc<Waiter>,
    deadline: Option<Moment>,
    timer: DeadlineTimer,
    done: bool,
}

impl<'a> Wait<'a> {
    pub(super) fn new(queue: &'a Arc<WaitQueue>, waiter: Arc<Waiter>, deadline: Option<Moment>) -> Self {
        Self {
            queue,
            waiter,
            deadline,
            timer: DeadlineTimer::default(),
            done: false,
        }
    }

    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        let core = &self.queue.core;
        self.deadline
            .is_some_and(|deadline| self.timer.poll_until(core, deadline, cx).is_ready())
    }

    fn take(&mut self) -> Option<Waited> {
        let outcome = match self.waiter.leave() {
            Slot::Granted(turn) => {
                turn.hold.set_claimed(true);
                Waited::Granted(turn)
            }
            Slot::Failed(error) => Waited::Failed(error),
            Slot::Evicted => Waited::Evicted,
            Slot::Waiting(_) | Slot::Gone => return None,
        };
        self.done = true;
        Some(outcome)
    }
}

impl Future for Wait<'_> {
    type Output = Waited;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Waited> {
        // A task that always finds its turn ready must still let its neighbours run.
        let progress = ready!(tokio::task::coop::poll_proceed(cx));
        {
            let mut slot = self.waiter.slot();
            if let Slot::Waiting(waker) = &mut *slot {
                let mut former = None;
                if !waker.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
                    former = waker.replace(cx.waker().clone());
                }
                drop(slot);
                // The last use of a task may end it here, and with it a guard of this queue.
                drop(former);
                if !self.is_over(cx) {
                    return Poll::Pending;
                }
            }
        }
        progress.made_progress();
        if let Some(waited) = self.take() {
            return Poll::Ready(waited);
        }
        self.done = true;
        self.queue.leave(&self.waiter);
        Poll::Ready(Waited::TimedOut)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if !self.done {
            // A granted turn ends when it is dropped here, which passes it on.
            drop(self.waiter.leave());
            self.queue.leave(&self.waiter);
        }
    }
}
