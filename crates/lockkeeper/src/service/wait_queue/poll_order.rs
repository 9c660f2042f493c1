//! Lets one waiter of a fair mutex poll the server on behalf of its whole process.
//!
//! A fair mutex serves callers in their order of arrival. So its local callers cannot be represented by one shared
//! `WaitQueue`, as those of an ordinary mutex are. Each has its own entry on the server, its own channel for signals,
//! and a *private* `WaitQueue`, whose dispatcher sends requests for this caller alone.
//!
//! Signals can be lost, so waiters must also poll. If all of them did, a thousand waiters would send a thousand times
//! the requests.
//!
//! Only the earliest waiter of the process can be next, so only that one polls. The others sleep without a timer, until
//! they get a signal or become the first. The [`PollOrder`] tracks which waiter is first.
//!
//! The local order must match that of the server's queue, so each waiter's *rank* comes from the server. On Redis it is
//! the time at which the waiter was enqueued, and on a store with sessions the position of its entry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::WaitQueue;
use crate::service::lock;

/// How long a waiter that has become first waits before it polls. In a fast queue it gets the lock before then, and
/// needs no poll.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(50);

/// One in this many callers does not accept a remote hand-off.
///
/// When such a caller's turn comes, it must acquire with a request, so the lock is briefly free. That gives a chance to
/// clients that poll outside the queue, such as Redisson's spin lock.
const CALLERS_PER_FREE_LOCK: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PollKey {
    rank: u64,
    caller: Option<u64>,
}

/// The waiters of one process for one fair mutex, in the order of their entries on the server.
#[derive(Debug, Default)]
pub(super) struct PollOrder {
    /// The private queue of each waiter, in the server's order.
    waiters: Mutex<BTreeMap<PollKey, Arc<WaitQueue>>>,
    /// Counts the callers, for [`CALLERS_PER_FREE_LOCK`].
    callers: AtomicU32,
}

impl PollOrder {
    /// Counts a caller, and returns whether it may accept a hand-off.
    pub(super) fn allows_handoff(&self) -> bool {
        self.callers.fetch_add(1, Ordering::Relaxed) % CALLERS_PER_FREE_LOCK != CALLERS_PER_FREE_LOCK - 1
    }
}

/// One waiter's position in the [`PollOrder`].
///
/// Dropping it takes the waiter out of the order. If that waiter was the first, the next one starts to poll.
pub(super) struct PollPosition {
    shared: Arc<WaitQueue>,
    key: PollKey,
    /// How soon after the drop the next waiter polls.
    pub(super) next_poll: Duration,
}

impl PollPosition {
    pub(super) fn new(queue: &Arc<WaitQueue>, rank: u64) -> Self {
        let shared = queue.shared();
        let caller = queue.key.caller;
        let key = PollKey { rank, caller };

        // On Redis, a waiter's polls also keep its entry from expiring, so the next waiter must start soon. On a store
        // with sessions, the heartbeats do that. A poll there only makes up for a lost signal, so it can wait for the
        // setting `recheck`, 30 seconds by default.
        let next_poll = if queue.target.is_in_session() {
            queue.core.settings.recheck
        } else {
            FIRST_POLL_DELAY
        };

        lock(&shared.poll_order.waiters).insert(key, Arc::clone(queue));
        Self { shared, key, next_poll }
    }

    /// Updates a waiter's position after a busy reply, on a store with sessions.
    ///
    /// If the waiter's entry was lost and created again, it is at the back of the server's queue. The waiter then moves
    /// to the back here too.
    pub(super) fn follow_entry(position: &mut Option<Self>, queue: &Arc<WaitQueue>, rank: Option<u64>) {
        if position.as_ref().map(|own| own.key.rank) != rank {
            *position = rank.map(|rank| Self::new(queue, rank));
        }
    }

    /// Whether no local waiter was queued earlier. If several have the same rank, any may be the first, so they all
    /// poll.
    pub(super) fn is_first(&self) -> bool {
        let waiters = lock(&self.shared.poll_order.waiters);
        waiters.keys().next().is_some_and(|first| first.rank == self.key.rank)
    }

    /// Makes all waiters poll at once, if this waiter is the first and its request has failed.
    ///
    /// The others send no requests, so they would otherwise not notice an outage and report it in time.
    pub(super) fn report_failure(&self) {
        if self.is_first() {
            let waiters: Vec<_> = lock(&self.shared.poll_order.waiters).values().cloned().collect();
            for queue in &waiters {
                resume_polling(queue, Duration::ZERO);
            }
        }
    }
}

impl Drop for PollPosition {
    fn drop(&mut self) {
        let mut waiters = lock(&self.shared.poll_order.waiters);
        let _removed = waiters.remove(&self.key);

        // If a waiter of this rank or an earlier one remains, it is polling already.
        let first = waiters.keys().next().map(|key| key.rank);
        let first = first.filter(|first| *first > self.key.rank);
        let next = waiters.iter().take_while(|(key, _)| Some(key.rank) == first);
        let next: Vec<_> = next.map(|(_, queue)| Arc::clone(queue)).collect();

        // Unlock first. A dispatcher calls `is_first` while its queue's state is locked, and `resume_polling` locks
        // that state.
        drop(waiters);
        for queue in &next {
            resume_polling(queue, self.next_poll);
        }
    }
}

/// Makes the waiter of a private queue poll again, `after` this time.
fn resume_polling(queue: &Arc<WaitQueue>, after: Duration) {
    let at = queue.core.clock_now().plus(after);
    queue.update(|state| state.resume_polling(at));
}
