//! Runs the embedded engine's scheduled work, such as renewals, without a thread or a timer.
//!
//! A test may advance its clock by an hour at once. A held lock must survive that, as it would in real time, so all
//! renewals of that hour must take place. Therefore, whenever the engine is used, it first catches up. It runs all work
//! that has become due, in order, and each piece as of the time at which it was due. One such catching up is called an
//! *advance*.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use super::EmbeddedEngine;
use crate::base::clock::Moment;
use crate::base::{lock, lock_std};

/// Work that is due at certain times, such as a keeper's renewals.
///
/// The engine has no thread. Instead, each call of the engine first runs the work that has become due.
pub(crate) trait ScheduledWork: fmt::Debug + Send + Sync {
    /// The earliest time at which work is due.
    ///
    /// The engine caches this time. Whenever it becomes earlier, the implementor must call [`EmbeddedEngine::expect`],
    /// or the work would run late.
    fn next_due(&self) -> Option<Moment>;

    /// Runs some or all of the work that is due at `at`, using [`EmbeddedEngine::perform_at`].
    ///
    /// If [`next_due`](Self::next_due) is still not later than `at` afterwards, the engine calls this method again.
    ///
    /// The method runs inside any call of the engine, on that caller's thread. So it must not lock an in-process mutex
    /// that such a caller may hold, or the thread would deadlock.
    fn run_due(&self, at: Moment, engine: &EmbeddedEngine);
}

/// The most rounds of one advance. A *round* is one call of `run_due`.
///
/// The limit keeps a huge jump of the clock from blocking a caller almost forever. It is enough for months of renewals
/// of one hold. The next advance handles the rest, and until then the engine's time stays behind the clock.
const MAX_ROUNDS: usize = 1_000_000;

/// The most rounds in a row at the same time. Work that is still due after them is skipped until the next advance.
const MAX_ROUNDS_AT_ONCE: usize = 10_000;

/// How long a thread waits for another thread that is running due work.
///
/// Suppose that thread A calls the engine while it holds an in-process mutex, and waits here for thread B. If B's
/// `run_due` needs that mutex, which its documentation forbids, neither can go on. The timeout turns that deadlock into
/// a delay.
const MAX_ADVANCE_WAIT: Duration = Duration::from_millis(200);

/// All scheduled work, and the next time at which some is due.
#[derive(Debug)]
pub(super) struct Timeline {
    scheduled: Mutex<Vec<Weak<dyn ScheduledWork>>>,
    /// When the next work is due, in nanoseconds. `u64::MAX` if there is none.
    ///
    /// It may be too early, which only costs a check. It is never too late, once `expect` has returned.
    next_due: AtomicU64,
    /// Counts the calls of `expect`, so that `note_next_due` can detect a concurrent one.
    expectations: AtomicU64,
    /// The thread that is running due work, if any.
    running: Mutex<Option<ThreadId>>,
    /// Notified when that thread has finished.
    finished: Condvar,
}

impl Timeline {
    pub(super) fn new() -> Self {
        Self {
            scheduled: Mutex::default(),
            next_due: AtomicU64::new(u64::MAX),
            expectations: AtomicU64::new(0),
            running: Mutex::new(None),
            finished: Condvar::new(),
        }
    }

    /// Registers work, which stays registered until it is dropped.
    pub(super) fn enroll(&self, work: Weak<dyn ScheduledWork>) {
        let due = work.upgrade().and_then(|work| work.next_due());
        lock(&self.scheduled).push(work);
        if let Some(due) = due {
            self.expect(due);
        }
    }

    /// Notes that some work is due at `due`, so that the first advance from then on looks for it.
    pub(super) fn expect(&self, due: Moment) {
        self.expectations.fetch_add(1, Ordering::AcqRel);
        self.next_due.fetch_min(due.as_nanos(), Ordering::AcqRel);
    }

    /// Runs the work that is due up to `now`. Returns true if all of it has run, so that the engine's time may move on
    /// to `now`.
    ///
    /// Returns false if the limits on rounds leave some work due. In two cases it also does so without running
    /// anything:
    ///
    /// - The call comes from within `run_due`, so this thread is already in an advance.
    /// - Another thread is in an advance, and does not finish within `MAX_ADVANCE_WAIT`.
    pub(super) fn advance_to(&self, now: Moment, engine: &EmbeddedEngine) -> bool {
        if self.next_due.load(Ordering::Acquire) > now.as_nanos() {
            return true;
        }

        let Some(guard) = self.start_advance() else {
            return false;
        };
        // Another thread may have run the work while this one waited for the guard.
        if self.next_due.load(Ordering::Acquire) > now.as_nanos() {
            return true;
        }

        let mut scheduled = self.live_work();
        let mut moment = None;
        let mut rounds_at_once = 0;
        for _ in 0..MAX_ROUNDS {
            let due = scheduled
                .iter()
                .enumerate()
                .filter_map(|(index, work)| Some((work.next_due()?, index)))
                .min();
            let Some((due, index)) = due.filter(|(due, _)| *due <= now) else {
                break;
            };

            let at = engine.reach(due);
            scheduled[index].run_due(at, engine);

            rounds_at_once = if moment == Some(at) { rounds_at_once + 1 } else { 1 };
            moment = Some(at);
            let still_due = scheduled[index].next_due().is_some_and(|due| due <= at);
            if still_due && rounds_at_once > MAX_ROUNDS_AT_ONCE {
                // This work makes no progress. Skip it for the rest of this advance, so that it does not block other
                // work.
                scheduled.swap_remove(index);
            }
        }

        let next = self.note_next_due();
        drop(guard);
        next > now
    }

    fn live_work(&self) -> Vec<Arc<dyn ScheduledWork>> {
        let mut scheduled = lock(&self.scheduled);
        scheduled.retain(|work| work.strong_count() > 0);
        scheduled.iter().filter_map(Weak::upgrade).collect()
    }

    /// Recomputes `next_due` from all registered work, and returns it.
    fn note_next_due(&self) -> Moment {
        loop {
            let before = self.expectations.load(Ordering::Acquire);
            let due = self.live_work().iter().filter_map(|work| work.next_due()).min();
            let due = due.unwrap_or(Moment::MAX);
            self.next_due.store(due.as_nanos(), Ordering::Release);

            // The line above may have overwritten the earlier time of a concurrent `expect`. If so, compute it again.
            if self.expectations.load(Ordering::Acquire) == before {
                return due;
            }
        }
    }

    /// Acquires the right to run due work. Fails if this thread already has it, or another keeps it too long.
    fn start_advance(&self) -> Option<AdvanceGuard<'_>> {
        let me = std::thread::current().id();
        let running = lock_std(&self.running);
        if *running == Some(me) {
            return None;
        }

        let (mut running, _) = self
            .finished
            .wait_timeout_while(running, MAX_ADVANCE_WAIT, |running| running.is_some())
            .unwrap_or_else(PoisonError::into_inner);
        if running.is_some() {
            return None;
        }

        *running = Some(me);
        Some(AdvanceGuard { timeline: self })
    }
}

/// The right to run due work. It is released on drop, also after a panic.
struct AdvanceGuard<'a> {
    timeline: &'a Timeline,
}

impl Drop for AdvanceGuard<'_> {
    fn drop(&mut self) {
        *lock(&self.timeline.running) = None;
        self.timeline.finished.notify_all();
    }
}
