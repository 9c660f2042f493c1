//! The embedded steps of the fair mutex. They do on the in-memory store what its Lua scripts do on Redis.
//!
//! `queue/` explains the rules and the terms of the queue, which Lockkeeper shares with Redisson.

use super::queue::{FAIR_POLL_INTERVAL, FairQueue, handoff_ttl, process_of};
use super::{FairMutexSteps, grace_ms};
use crate::backend::recipes::message::{Message, RELEASED};
use crate::backend::recipes::mutex::{self, MutexSteps};
use crate::backend::recipes::steps::{HeldBy, Steps, held_by};
use crate::backend::recipes::store::{Store, token};
use crate::backend::recipes::turns::yielding;
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, Busy, Release, Released, StepError, Target};

impl Steps for FairMutexSteps {
    /// Grants the free mutex if the caller is the head of the queue or the queue is empty. Otherwise enqueues the
    /// caller.
    ///
    /// A caller that will not wait is not enqueued, and cannot overtake the waiters either.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let owner = step.owner.as_str();
        let grace = span(grace_ms(step));
        let waits = step.if_busy.entry.is_some();
        let mut busy = Busy::until(None);
        busy.retry_after_ms = waits.then_some(FAIR_POLL_INTERVAL);

        let mut queue = FairQueue::new(store, target);
        let holder = held_by(queue.store, target, owner)?;
        busy.time_left_ms = match holder {
            // The caller already holds the lock, because this is a retry or the lock was handed off to it. A hold is
            // stored like that of an ordinary mutex, so that mutex's step can reply.
            HeldBy::Caller => return MutexSteps.acquire(store, step),
            HeldBy::Nobody => Some(0),
            HeldBy::Other => mutex::busy(queue.store, target)?.time_left_ms,
        };

        queue.check_kinds()?;
        if queue.len() > 0 || holder == HeldBy::Other {
            queue.note_alive(owner);
        }

        let other_head = queue.prune().filter(|head| head != owner);
        if holder == HeldBy::Nobody && other_head.is_none() {
            let granted = MutexSteps.acquire(queue.store, step)?;
            queue.remove(owner);
            // The caller has left the queue, so keep the next waiter from being removed as dead.
            queue.extend_front();
            return Ok(granted);
        }

        let left = busy.time_left_ms.map_or(0, span);
        if waits {
            queue.enqueue(owner, grace, left);
        } else if holder == HeldBy::Other {
            yielding::note_outside_waiter(queue.store, target);
        }
        if waits || queue.has_new_head {
            queue.extend_front();
        }

        if let Some(head) = other_head {
            if holder == HeldBy::Nobody {
                // The lock is free, but it is the head's turn. Wake the head, and report how long it has to acquire.
                // A try does so too, or a dead head would block a name that nobody else waits for.
                busy.time_left_ms = queue.hurry(&head, grace);
            } else if waits && process_of(owner).is_some() && process_of(&head) == process_of(owner) {
                // The head is another waiter of the caller's process. Only one waiter of a process polls, and the
                // process may have picked one that is not its first in this queue. So the caller's poll also counts for
                // the head, which would otherwise time out.
                queue.extend(&head, left + grace);
            }
        }
        Ok(Acquired::Busy(busy))
    }

    /// Releases this owner's hold, or removes the owner from the queue.
    ///
    /// If possible, a released lock is handed off to the head. If the lock stays free, the head is woken.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let target = &*step.target;
        let owner = step.owner.as_str();
        let mut queue = FairQueue::new(store, target);
        queue.note_alive(owner);

        let was_held = mutex::end_hold(queue.store, target, &step.owner)?;
        if !was_held {
            queue.check_kinds()?;
            queue.remove(owner);
        } else if hand_off(&mut queue, owner).is_some() {
            return Ok(Released::Freed { receivers: 0 });
        }

        if queue.check_kinds().is_ok() && queue.prune().is_some() {
            queue.extend_front();
        }

        // Signal after a release. Also signal if a waiter gives up while the lock is free: that waiter may have been
        // woken as the head, and the new head must be woken in its place.
        let signals = was_held || store.get(target.key()).is_none();
        let mut receivers = 0;
        if signals {
            receivers = mutex::signal(store, target, Message::Number(RELEASED));
        }
        Ok(Released::of(was_held.then_some(receivers)))
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        MutexSteps.force_release(store, target)
    }
}

/// Grants the lock, which `owner` has just released, to the head of the queue.
///
/// Returns `None` if no hand-off is possible. The head must then acquire the lock with a request of its own.
fn hand_off(queue: &mut FairQueue<'_, '_>, owner: &str) -> Option<()> {
    let target = queue.target;
    let head = queue.at(0)?;
    let ttl = handoff_ttl(&head)?;
    let woken = queue.woken_key(&head)?;
    let store = &mut *queue.store;
    let channel = target.waiter_channel(&head);

    // There is no hand-off in these cases:
    // - The lock's hash still exists after the release, because another client has added a field to it.
    // - Other callers use this name as an ordinary or fenced mutex. They can acquire only a free lock, so hand-offs
    //   would starve them. They show by their keys (the fenced mutex's token, and the ordinary mutex's queue and yield
    //   record), or by a subscriber on the lock's channel.
    // - The head's process has a wake-up record.
    // - The head is not subscribed to its own channel, so it would miss the message.
    let obstacles = [
        target.key(),
        target.peer_token_key(),
        target.queue_key(),
        target.yield_key(),
        &woken,
    ];
    if obstacles.iter().any(|key| store.get(key).is_some())
        || store.subscribers(target.channel()) > 0
        || store.subscribers(&channel) == 0
    {
        return None;
    }

    let token_count = 1;
    let block = token::next_block(store, target, token_count).ok()?;

    // If the head is in another process, that process may be frozen.
    if process_of(&head) != process_of(owner) {
        queue.suspend_handoffs(&head);
    }

    // The timeouts are in a key of their own, which may have been evicted or deleted. A head without a timeout gets no
    // hand-off.
    queue.timeout(&head)?;
    queue.remove(&head);
    let message = mutex::grant_remotely(queue.store, target, &Owner::from_text(&head), ttl, block);
    queue.store.publish(&channel, Message::Handoff(message));
    queue.extend_front_behind(span(ttl));
    Some(())
}

/// Converts milliseconds to the signed numbers that the queue uses.
///
/// A value that does not fit becomes `i64::MAX / 4`, so that adding other times to it cannot overflow.
fn span(milliseconds: u64) -> i64 {
    i64::try_from(milliseconds).unwrap_or(i64::MAX / 4)
}
