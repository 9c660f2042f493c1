//! The embedded steps of the fair mutex. They do on the in-memory store what its Lua scripts do on Redis.
//!
//! The waiters are in a queue that Lockkeeper shares with Redisson. `queue.rs` explains its rules, and these terms:
//!
//! - The *head* is the first waiter.
//! - A waiter's *timeout* is the server time at which it counts as dead. Polls extend it.
//! - A waiter's *grace* is how long it may stay silent before it loses its position.
//! - A *wake-up record* says that a process was woken or handed the lock, and has sent no request since.

use super::FairMutexSteps;
use super::queue::{FAIR_POLL_INTERVAL, FairQueue, WOKEN_TTL, handoff_ttl, process_of};
use crate::backend::recipes::message::Message;
use crate::backend::recipes::mutex::{self, MutexSteps};
use crate::backend::recipes::steps::{HeldBy, Steps, held_by};
use crate::backend::recipes::store::{Store, token};
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, Busy, Release, Released, StepError, Target};

impl Steps for FairMutexSteps {
    /// Grants the free mutex if the caller is the head of the queue or the queue is empty. Otherwise enqueues the
    /// caller.
    ///
    /// A caller that will not wait is not enqueued, and cannot overtake the waiters either.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let (target, owner) = (&*step.target, step.owner.as_str());
        // `None` for a caller that will not wait.
        let grace = step.waiting.map(|waiting| span(Some(waiting.grace)).max(1));
        let mut busy = Busy::until(None);
        busy.retry_after = grace.and(Some(FAIR_POLL_INTERVAL));
        let mut queue = FairQueue::new(store, target);
        let holder = held_by(queue.store, target, owner)?;
        busy.time_left = match holder {
            // A retry, or the lock was handed off to the caller. The hold is stored as that of an ordinary mutex.
            HeldBy::Caller => return MutexSteps.acquire(store, step),
            HeldBy::Nobody => Some(0),
            HeldBy::Other => mutex::busy(queue.store, target)?.time_left,
        };
        queue.check_kinds()?;
        if queue.len() > 0 {
            // This request shows that the caller's process is alive, so its wake-up record is deleted.
            queue.record_reply(owner);
        }
        // `prune` removes dead waiters from the front, and returns the remaining head.
        let other_head = queue.prune().filter(|head| head != owner);
        if holder == HeldBy::Nobody && other_head.is_none() {
            let granted = MutexSteps.acquire(queue.store, step)?;
            queue.remove(owner);
            // Extend the timeout of the next Lockkeeper waiter. The 0 says that this step has made no hand-off.
            queue.extend_front(0);
            return Ok(granted);
        }
        let left = span(busy.time_left);
        if let Some(grace) = grace {
            queue.enqueue(owner, grace, left);
        }
        if grace.is_some() || queue.has_new_head {
            queue.extend_front(0);
        }
        if let Some((grace, head)) = grace.zip(other_head) {
            if holder == HeldBy::Nobody {
                // The lock is free, but it is the head's turn. Wake the head, and report how long it has to acquire.
                busy.time_left = queue.hurry(&head, grace);
            } else if process_of(owner).is_some() && process_of(&head) == process_of(owner) {
                // The head belongs to the caller's process. The caller polls for all waiters of that process, and may
                // not know which of them is first, so its poll keeps the head alive too.
                queue.extend(&head, left + grace);
            }
        }
        Ok(Acquired::Busy(busy))
    }

    /// Releases this owner's hold, or removes the owner from the queue.
    ///
    /// If possible, a released lock is handed off to the head. If the lock stays free, the head is woken.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, step.owner.as_str());
        let mut queue = FairQueue::new(store, target);
        queue.record_reply(owner);
        let was_held = mutex::end_hold(queue.store, target, &step.owner)?;
        if !was_held {
            queue.check_kinds()?;
            queue.remove(owner);
        } else if hand_off(&mut queue, owner).is_some() {
            return Ok(Released::Freed { receivers: 0 });
        }
        if queue.check_kinds().is_ok() && queue.prune().is_some() {
            queue.extend_front(0);
        }
        // A waiter that gives up signals too if the lock is free, because it may have been the one that was woken.
        let signals = was_held || store.get(target.key()).is_none();
        let receivers = signals.then(|| mutex::signal(store, target, Message::Number(0)));
        Ok(Released::of(receivers.filter(|_| was_held)))
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        MutexSteps.force_release(store, target)
    }
}

/// Grants the lock that `owner` has released to the head. Returns `None` if the head must acquire it by itself.
fn hand_off(queue: &mut FairQueue<'_, '_>, owner: &str) -> Option<()> {
    let (target, head) = (queue.target, queue.at(0)?);
    // Only a Lockkeeper waiter accepts a hand-off, and its owner id ends with the TTL that the lock then starts with.
    let (ttl, woken) = (handoff_ttl(&head)?, queue.woken_key(&head)?);
    let (store, channel) = (&mut *queue.store, target.waiter_channel(&head));
    // A hand-off would starve the callers that use this name as an ordinary or fenced mutex, because they need a free
    // lock. So there is none if their keys exist or their channel has subscribers. There is none either if the head's
    // process has a wake-up record, or if another client has added a field that keeps the lock's hash alive.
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
    // Another process may be frozen. An empty wake-up record denies it further hand-offs until it sends a request.
    if process_of(&head) != process_of(owner) {
        store.put_text(&woken, "", WOKEN_TTL);
    }
    // A head whose timeout is missing gets no hand-off.
    queue.timeout(&head)?;
    queue.remove(&head);
    let message = mutex::grant_remotely(queue.store, target, &Owner::from_text(&head), ttl, block);
    queue.store.publish(&channel, Message::Handoff(message));
    queue.extend_front(span(Some(ttl)));
    Some(())
}

/// Converts milliseconds for the queue's arithmetic. A lock without expiry counts as 0.
///
/// The fallback for a huge value leaves room to add other times to it.
fn span(milliseconds: Option<u64>) -> i64 {
    i64::try_from(milliseconds.unwrap_or(0)).unwrap_or(i64::MAX / 4)
}
