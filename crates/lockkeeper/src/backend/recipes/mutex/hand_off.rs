//! The remote hand-off of a mutex in Redisson's layout. This is the Rust model of `hand_off.lua`.
//!
//! Each waiting process has one entry in a queue, which is a sorted set beside the lock. A release grants the lock to
//! the first entry in the same step. It notifies only that entry's process, on a pub/sub channel that belongs to that
//! process. If the channel has no subscriber, the process counts as *disconnected*, and its entry is dropped.
//!
//! Now and then a release [yields](yielding) instead, which leaves the lock free for clients outside the queue.

use std::time::Duration;

use super::key::{signal, write_hold};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::{Message, OUTSIDE_TURN, RELEASED, remote_grant};
use crate::backend::recipes::store::token::{self, FreeBlock};
use crate::backend::recipes::store::{Store, signed};
use crate::backend::recipes::turns::yielding::{self, QUEUE_TTL};
use crate::base::owner::Owner;
use crate::engine::{Holder, Notice, QUEUE_POLL_INTERVAL_MS, QueueEntry, Target};

/// The most entries that one release examines. If all of them are disconnected, the release leaves the lock free and
/// wakes all waiters.
const MAX_ENTRIES_PER_RELEASE: usize = 16;

pub(super) const HANDOFF_LUA: LuaLibrary = library!(
    "hand_off.lua",
    QUEUE_POLL_INTERVAL_MS,
    MAX_ENTRIES_PER_RELEASE,
    OUTSIDE_TURN
);

/// Adds an entry to the queue, with the current time as its score.
///
/// A waiter sends its entry again with each retry. An existing entry keeps the lower of its score and the current time.
/// That is its old score, and so its old position, unless the server's clock has stepped back.
///
/// Nothing is added if the queue's key holds something other than a sorted set.
pub(super) fn enqueue(store: &mut Store<'_>, target: &Target, entry: String) {
    if store.check_kind(target.queue_key(), "zset").is_ok() {
        store.add_score(target.queue_key(), entry, signed(store.now.server_time), i64::min);
        store.extend(target.queue_key(), QUEUE_TTL);
        // The yield key stores when the last yield ended, which decides when the next one is due. It gets the same TTL
        // as the queue, so that it does not expire while processes still wait.
        store.extend(target.yield_key(), QUEUE_TTL);
    }
}

/// The processes of the first `limit` queue entries, head first. Disconnected ones are left out.
pub(crate) fn queued(store: &mut Store<'_>, target: &Target, limit: usize) -> Vec<Holder> {
    let entries = store.sorted(target.queue_key()).take(limit);
    let mut entries: Vec<_> = entries.filter_map(|(_, entry)| QueueEntry::read(entry)).collect();
    entries.retain(|(owner, _)| is_reachable(store, target, owner));
    entries.iter().map(|(owner, _)| Holder::queued(owner)).collect()
}

/// Whether the process of a queued owner is subscribed.
fn is_reachable(store: &Store<'_>, target: &Target, owner: &Owner) -> bool {
    store.subscribers(&target.process_channel(owner.process())) > 0
}

/// Hands a released lock off to the first connected process in the queue, or else signals on the lock's channel.
///
/// Returns the number of that signal's receivers. After a hand-off there are none, because no other waiter need wake.
pub(super) fn hand_off_or_signal(store: &mut Store<'_>, target: &Target) -> u64 {
    // The release has removed its own fields, and Redis deletes an empty hash. If the hash still exists, another client
    // has added a field to it. The lock is then not free, and cannot be handed off.
    if store.get(target.key()).is_some() {
        return signal(store, target, Message::Number(RELEASED));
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

        if let Some(length) = yielding::start(store, target, Some(since)) {
            notify(store, target, &owner, retry_after(length));
            return signal(store, target, Message::OutsideTurn);
        }

        // If no tokens are left, all waiters are woken. Their own acquires then report the error.
        let Ok(block) = token::next_block(store, target, entry.block) else {
            return signal(store, target, Message::Number(RELEASED));
        };
        store.remove_score(target.queue_key(), &stored);
        let message = grant_remotely(store, target, &owner, entry.life_ms, block);
        notify(store, target, &owner, message);

        // The new holder may be frozen. Its lock would then expire with the provisional lease, and an expiry sends no
        // signal. So the next waiter is told to retry at that time. That is unnecessary if its regular poll comes
        // sooner.
        if entry.life_ms < QUEUE_POLL_INTERVAL_MS {
            notify_head(store, target, entry.life_ms);
        }
        return 0;
    }

    // No connected process was found, so the lock stays free and there is no queue entry to pass. The call still keeps
    // the yields going for clients that poll outside the queue, or deletes the yield key if none does.
    yielding::start(store, target, None);
    signal(store, target, Message::Number(RELEASED))
}

/// Grants a free lock to a waiter for `ttl` milliseconds. Returns the message that tells the waiter of its grant.
pub(crate) fn grant_remotely(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    ttl: u64,
    block: FreeBlock,
) -> Notice {
    let grant_record = token::take_block(store, target, block);
    write_hold(store, target, owner, ttl, grant_record);
    let ends = store.now.server_time / 1_000 + ttl;
    let grant = remote_grant(block.first, block.size, ends, Duration::from_millis(ttl));
    Notice::Granted(owner.clone(), grant)
}

/// Tells the head of the queue to retry if the lock is free. This is called when a waiter leaves the queue.
///
/// Suppose that a yield has begun, and only the first waiter was told when to retry. If that waiter leaves, the others
/// know nothing of the free lock, and would sleep until their next poll.
pub(super) fn advance(store: &mut Store<'_>, target: &Target) {
    if store.get(target.key()).is_none() {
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
    let (since, entry) = store.sorted(target.queue_key()).next()?;
    Some((u64::try_from(since).unwrap_or(0), entry.to_owned()))
}
