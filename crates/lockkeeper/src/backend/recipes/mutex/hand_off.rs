//! The remote hand-off of a mutex in Redisson's layout. This is the Rust model of `hand_off.lua`.
//!
//! Each waiting process has one entry in a queue, which is a sorted set beside the lock. A release grants the lock to
//! the first entry in the same step, and notifies only that process, on a channel of its own. If the process is not
//! subscribed to that channel, it counts as disconnected, and its entry is dropped.
//!
//! Now and then a release [yields](yielding) instead, which leaves the lock free for clients outside the queue.

use std::time::Duration;

use super::key::write_hold;
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::{Message, OUTSIDE_TURN, remote_grant};
use crate::backend::recipes::store::token::{self, FreeBlock};
use crate::backend::recipes::store::{Store, signed};
use crate::backend::recipes::turns::yielding::{self, QUEUE_TTL};
use crate::base::owner::Owner;
use crate::engine::{Holder, Notice, QUEUE_POLL_INTERVAL, QueueEntry, Target};

/// The maximum number of entries that one release examines. If all are disconnected, it wakes all waiters instead.
const MAX_ENTRIES_PER_RELEASE: usize = 16;

/// The Lua version of this file.
///
/// It also uses the longest time between two polls of a queued waiter, and the message that announces a yield.
pub(super) const HANDOFF_LUA: LuaLibrary = library!(
    "hand_off.lua",
    QUEUE_POLL_INTERVAL,
    MAX_ENTRIES_PER_RELEASE,
    OUTSIDE_TURN
);

/// Adds an entry to the queue, with the current time as its score.
///
/// An existing entry keeps its score, and so its position. Only if the server's clock has stepped back to before that
/// score does the entry get the current time.
pub(super) fn enqueue(store: &mut Store<'_>, target: &Target, entry: String) {
    if store.check_kind(target.queue_key(), "zset").is_ok() {
        store.add_score(target.queue_key(), entry, signed(store.now.server_time), i64::min);
        store.extend(target.queue_key(), QUEUE_TTL);
        // The yield key remembers the last yield. Serving all entries may take longer than its TTL, so it is renewed.
        store.extend(target.yield_key(), QUEUE_TTL);
    }
}

/// The queued processes, head first. Disconnected ones are left out, although their entries may still exist.
pub(crate) fn queued(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let entries = store.sorted(target.queue_key()).into_iter();
    let mut entries: Vec<_> = entries.filter_map(|(_, entry)| QueueEntry::read(entry)).collect();
    entries.retain(|(owner, _)| is_reachable(store, target, owner));
    entries.iter().map(|(owner, _)| Holder::queued(owner)).collect()
}

/// Whether the process of a queued owner is subscribed.
fn is_reachable(store: &Store<'_>, target: &Target, owner: &Owner) -> bool {
    store.subscribers(&target.process_channel(owner.process())) > 0
}

/// Hands a released lock off to the queue, and returns `None` if that succeeded.
///
/// Otherwise the result is the message to publish on the lock's channel: 0 to wake all waiters, or `OutsideTurn` if a
/// yield begins.
pub(super) fn hand_off(store: &mut Store<'_>, target: &Target) -> Option<Message> {
    // After a release, the hash still exists only if another client has added a field. The lock is then not free.
    if store.get(target.key()).is_some() {
        return Some(Message::Number(0));
    }
    for _ in 0..MAX_ENTRIES_PER_RELEASE {
        let Some((since, stored)) = head(store, target) else {
            break;
        };
        let reachable = QueueEntry::read(&stored).filter(|(owner, _)| is_reachable(store, target, owner));
        let Some((owner, entry)) = reachable else {
            store.remove_score(target.queue_key(), &stored);
            continue;
        };
        // If a yield is due, the lock stays free, and the first waiter is told to retry when the yield ends.
        if let Some(length) = yielding::start(store, target, Some(since)) {
            notify(store, target, &owner, retry_after(length));
            return Some(Message::OutsideTurn);
        }
        // Find the fencing tokens that the entry asks for. If that fails, the waiters get the error when they retry.
        let Ok(block) = token::next_block(store, target, entry.block) else {
            return Some(Message::Number(0));
        };
        store.remove_score(target.queue_key(), &stored);
        // `entry.life` is the provisional lease, in milliseconds.
        let message = grant_remotely(store, target, &owner, entry.life, block);
        notify(store, target, &owner, message);
        // The new holder may be frozen, and its lock would then expire without a signal. So the next waiter is told to
        // retry at that time. With a longer TTL, the waiter's regular poll is soon enough.
        if entry.life < QUEUE_POLL_INTERVAL {
            notify_head(store, target, entry.life);
        }
        return None;
    }
    // No queued waiter was found (`None`). A yield may still be due, for clients that poll.
    yielding::start(store, target, None);
    Some(Message::Number(0))
}

/// Grants a free lock to a waiter for `ttl` milliseconds. Returns the message that tells the waiter of its grant.
pub(crate) fn grant_remotely(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    ttl: u64,
    block: FreeBlock,
) -> Notice {
    let record = token::take_block(store, target, block);
    write_hold(store, target, owner, ttl, record);
    let ends = store.now.server_time / 1_000 + ttl;
    let grant = remote_grant(block.first, block.size, ends, Duration::from_millis(ttl));
    Notice::Granted(owner.clone(), grant)
}

/// Tells the head of the queue to retry if the lock is free. This is called when a waiter leaves the queue.
///
/// That waiter may have been the only one that was told of the free lock, and the others would then keep sleeping.
pub(super) fn advance(store: &mut Store<'_>, target: &Target) {
    if store.get(target.key()).is_none() {
        // The head retries when the current yield ends, or at once if there is none.
        let left = yielding::time_left(store, target);
        notify_head(store, target, left.unwrap_or(0));
    }
}

/// Asks the head of the queue to retry in `after` milliseconds.
fn notify_head(store: &mut Store<'_>, target: &Target, after: u64) {
    if let Some((owner, _)) = head(store, target).and_then(|(_, entry)| QueueEntry::read(&entry)) {
        notify(store, target, &owner, retry_after(after));
    }
}

fn retry_after(milliseconds: u64) -> Notice {
    Notice::RetryAfter(Duration::from_millis(milliseconds))
}

fn notify(store: &mut Store<'_>, target: &Target, owner: &Owner, message: Notice) {
    store.publish(&target.process_channel(owner.process()), Message::Handoff(message));
}

/// The arrival time and the stored entry of the head of the queue.
fn head(store: &mut Store<'_>, target: &Target) -> Option<(u64, String)> {
    let (since, entry) = *store.sorted(target.queue_key()).first()?;
    Some((u64::try_from(since).unwrap_or(0), entry.clone()))
}
