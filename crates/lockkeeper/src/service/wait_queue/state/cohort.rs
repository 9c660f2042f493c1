//! Serves a *cohort* together: the callers that are waiting when their process gets the object.
//!
//! `ARCHITECTURE.md` has the principle. Writers with signals on Redis need no rule, because the next one's ticket
//! counts from its arrival, and so precedes later readers. The readers' cohort belongs to their place (`place.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::QueueState;
use crate::base::clock::Moment;
use crate::engine::WRITER;
use crate::service::wait_queue::waiter::LocalWaiter;

/// Keeps the server's queue short, however many writers a process has.
const MAX_SEPARATED_PER_GRANT: usize = 16;

/// The callers that had arrived when their process got the object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cohort {
    formed: Moment,
    /// The first serial number that is too late.
    end: u64,
}

impl Cohort {
    pub(super) const fn includes(self, waiter: &LocalWaiter) -> bool {
        waiter.serial < self.end
    }
}

impl QueueState {
    pub(super) const fn form_cohort(&self, now: Moment) -> Cohort {
        Cohort {
            formed: now,
            end: self.next_serial,
        }
    }

    fn is_in_cohort(&self, waiter: &LocalWaiter) -> bool {
        self.dispatcher.cohort.is_some_and(|cohort| cohort.includes(waiter))
    }

    /// Forms a new cohort if `waiter`, which gets a guard now, has arrived too late for the last one.
    pub(super) fn note_served(&mut self, waiter: &LocalWaiter, now: Moment) {
        if !self.is_in_cohort(waiter) {
            self.dispatcher.cohort = Some(self.form_cohort(now));
        }
    }

    /// After a release by this process, lets the cohort's next caller ask at once if no signal will wake it.
    pub(super) fn continue_cohort(&mut self) {
        let Some(head) = self.waiters.front() else { return };
        let gets_signals = head.request.polling.is_none() && self.dispatcher.live_channel().is_some();
        if !gets_signals && self.is_in_cohort(head) {
            self.dispatcher.pause = None;
        }
    }

    /// Handles the release of a counting semaphore's permits, which belong to no hold.
    pub(crate) fn permits_released(&mut self) {
        self.continue_cohort();
        self.wake_dispatcher();
    }

    /// How long the last cohort has had the object, if `waiter` has arrived too late for it.
    ///
    /// That counts as waiting, so the poller after a long cohort takes a ticket. If it ignored the ticket queue too,
    /// the object would hardly ever be free for other processes.
    pub(crate) fn time_behind_cohort(&self, waiter: &LocalWaiter, now: Moment) -> Duration {
        match self.dispatcher.cohort {
            Some(cohort) if !cohort.includes(waiter) => now.since(cohort.formed),
            _ => Duration::ZERO,
        }
    }

    /// After a grant, *separates* the writers that need entries of their own. Each goes on in a private queue.
    ///
    /// On a store with sessions, a new entry goes last. If the writers took theirs one by one, each would wait for a
    /// new group of readers.
    pub(crate) fn separate_writers(&mut self) -> Vec<Arc<LocalWaiter>> {
        if !self.target.is_in_session() || self.target.spec != &WRITER {
            return Vec::new();
        }

        let count = self.waiters.len().min(MAX_SEPARATED_PER_GRANT);
        self.waiters.drain(..count).collect()
    }

    /// Continues the wait of a separated writer in this private queue.
    pub(crate) fn adopt(&mut self, writer: &LocalWaiter, now: Moment) -> Arc<LocalWaiter> {
        // Another writer has just got the lock. So a timeout before the first reply must not blame the server.
        self.last_busy = now;
        let serial = self.take_serial();
        self.enqueue(&writer.request, serial, writer.since, now)
    }
}
