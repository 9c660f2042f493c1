//! The hand-off of a mutex between processes.
//!
//! Each process that waits has one entry in a queue beside the lock. A release gives the lock to the first of them in the same
//! step and tells that process alone, so nobody else asks. An entry of a process that does not listen is passed over. An entry of
//! a process that polls is served without a message: it finds the lock at its next poll.
//!
//! Others may wait outside of the queue: Redisson, whoever wants several names, a loop of `try_lock`. All of them together have
//! their turn as if they had one entry: then the lock is left free for a moment, and only they are told.

use std::collections::BTreeMap;
use std::time::Duration;

use super::hold::take;
use crate::base::owner::Owner;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Now, Value};
use crate::engine::store::token;
use crate::engine::{HandoffMessage, QUEUE_POLL_INTERVAL, QueueEntry, QueuedWaiter, RemoteGrant, Target};

/// How long the line of a mutex is remembered if nobody takes a place in it, in milliseconds: longer than a waiter goes without looking.
pub(crate) const QUEUE_TTL: u64 = 10 * 60 * 1000;

/// How many entries one release looks at.
const TRIES: usize = 16;

/// A lock is kept for a process that polls only after that process has waited for this many of its pauses: a slow one must not
/// leave the lock idle for long.
const PAUSES: u64 = 4;

/// For how long the lock is left free for waiters outside of the queue: a quarter of the time that they have waited, within these
/// bounds. This and the following are microseconds.
const SHORTEST_YIELD: u64 = 5_000;
const LONGEST_YIELD: u64 = 100_000;

/// Waiters outside of the queue have waited at least this long when their turn comes.
const LEAST_WAIT: u64 = 20_000;

/// Where none is known, one may still be there that leaves no trace, such as Redisson's spin lock: its turn comes this long after
/// the last one.
const UNKNOWN_AFTER: u64 = 500_000;

/// The turns of the waiters outside of the queue, in microseconds of the server's time.
#[derive(Clone, Copy)]
struct Outside {
    /// Since when they wait; ahead while none is known.
    since: u64,
    /// Until when the lock was last left free for them.
    until: u64,
}

impl Outside {
    /// `None` if there is no record, or one from before the server's clock stepped back.
    fn read(store: &mut Store<'_>, target: &Target) -> Option<Self> {
        let now = store.now;
        let Value::Text(record) = &store.get(&target.yield_key)?.value else {
            return None;
        };
        let (since, until) = record.split_once(' ')?;
        let outside = Self {
            since: since.parse().ok()?,
            until: until.parse().ok()?,
        };
        let is_possible = outside.until <= now.server_time + LONGEST_YIELD
            && outside.since <= now.server_time + LONGEST_YIELD + UNKNOWN_AFTER;
        is_possible.then_some(outside)
    }

    fn write(self, store: &mut Store<'_>, target: &Target) {
        store.put_for(&target.yield_key, self.record(), QUEUE_TTL);
    }

    fn record(self) -> Value {
        Value::Text(format!("{} {}", self.since, self.until))
    }

    /// A turn that begins now, and lasts for so many microseconds.
    fn turn(now: Now, lasts: u64) -> Self {
        let until = now.server_time + lasts;
        Self {
            since: until + UNKNOWN_AFTER,
            until,
        }
    }
}

/// What a release does with a lock that nobody holds any more.
pub(crate) enum Next {
    /// The first in the queue has it.
    Holds,
    /// It is free, and waiters outside of the queue come first.
    OutsideTurn,
    /// It is free for everybody.
    Free,
}

/// Gives an owner its entry in the queue, or lets it keep the one it has. An entry from before the server's clock stepped back counts
/// from now.
pub(crate) fn enqueue(store: &mut Store<'_>, target: &Target, owner: &Owner, queue_entry: QueueEntry) {
    let now = store.now;
    let (key, entry) = (&target.queue_key, queue_entry.entry(owner));
    let since = i64::try_from(now.server_time).unwrap_or(i64::MAX);
    match store.get(key) {
        Some(queue) => {
            if let Value::Scores(entries) = &mut queue.value {
                let known = entries.entry(entry).or_insert(since);
                *known = since.min(*known);
                queue.live_for(now, QUEUE_TTL);
            }
        }
        None => {
            let entries = BTreeMap::from([(entry, since)]);
            store.put_for(key, Value::Scores(entries), QUEUE_TTL);
        }
    }
}

/// Takes an owner out of the queue.
pub(crate) fn dequeue(store: &mut Store<'_>, target: &Target, owner: &Owner, queue_entry: QueueEntry) {
    remove(store, target, &queue_entry.entry(owner));
}

/// The processes that wait, the first one first. One that listened and is gone keeps its entry until it is passed over, and is not
/// told.
pub(crate) fn queued(store: &mut Store<'_>, target: &Target) -> Vec<QueuedWaiter> {
    let entries = in_order(store, target).into_iter();
    let claims: Vec<_> = entries.filter_map(|(_, entry)| QueueEntry::read(entry)).collect();
    let there = claims.into_iter().filter(|(owner, queue_entry)| {
        queue_entry.pause > 0 || store.subscribers(&target.process_channel(owner.process())) > 0
    });
    there.map(|(owner, _)| QueuedWaiter::of(&owner)).collect()
}

/// For how many milliseconds the lock, which is free, is left to waiters outside of the queue.
pub(crate) fn left_to_outside(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let now = store.now;
    let outside = Outside::read(store, target)?;
    let left = outside.until.checked_sub(now.server_time)?;
    (left > 0).then(|| left.div_ceil(1_000))
}

/// Notes that somebody was refused who will not be in the queue: it waits outside from now on.
pub(crate) fn note_outside(store: &mut Store<'_>, target: &Target) {
    let now = store.now;
    if let Some(outside) = Outside::read(store, target).filter(|outside| outside.since > now.server_time)
        && let Some(entry) = store.get(&target.yield_key)
    {
        let since = now.server_time;
        entry.value = Outside { since, ..outside }.record();
    }
}

/// Gives a lock that its owner has just released to the next in the queue, unless it is to be free.
pub(crate) fn hand_off(store: &mut Store<'_>, target: &Target) -> Next {
    let now = store.now;
    let mut place = 0;
    for _ in 0..TRIES {
        let Some((entry, since)) = entry_at(store, target, place) else {
            return Next::Free;
        };
        let Some((owner, queue_entry)) = QueueEntry::read(&entry) else {
            remove(store, target, &entry);
            continue;
        };
        let ear = target.process_channel(owner.process());
        if queue_entry.pause > 0 {
            if now.server_time < since.saturating_add(PAUSES * queue_entry.pause * 1_000) {
                place += 1;
                continue;
            }
        } else if store.subscribers(&ear) == 0 {
            remove(store, target, &entry);
            continue;
        }
        if let Some(lasts) = outside_turn(store, target, since) {
            if queue_entry.pause == 0 {
                store.hand_off(
                    &ear,
                    HandoffMessage::RetryAfter(Duration::from_millis(lasts.div_ceil(1_000))),
                );
            }
            return Next::OutsideTurn;
        }
        let Ok(block) = token::next_block(store, target, queue_entry.block) else {
            return Next::Free;
        };
        remove(store, target, &entry);
        token::record_block(store, target, &owner, queue_entry.life, block);
        take(store, target, &owner, queue_entry.life);
        let life = Duration::from_millis(queue_entry.life);
        if queue_entry.pause == 0 {
            let grant = RemoteGrant {
                first_token: block.first,
                block: block.size,
                ends: now.server_time / 1_000 + queue_entry.life,
                life,
            };
            store.hand_off(&ear, HandoffMessage::Granted(owner.clone(), grant));
        }
        // Should this one never react, the next looks when its time is over. Within longer times everybody looks anyway.
        if queue_entry.life < QUEUE_POLL_INTERVAL {
            tell_first(store, target, life);
        }
        return Next::Holds;
    }
    Next::Free
}

/// An entry was taken out: the one that was told of a free lock may have been this one, so the first that is left is told.
pub(crate) fn left_by_one(store: &mut Store<'_>, target: &Target) {
    if store.get(target.name.as_str()).is_none() {
        let left = left_to_outside(store, target).unwrap_or(0);
        tell_first(store, target, Duration::from_millis(left));
    }
}

/// Tells the first in the queue when it is to look at the lock.
fn tell_first(store: &mut Store<'_>, target: &Target, after: Duration) {
    if let Some((first, _)) = entry_at(store, target, 0)
        && let Some((first, _)) = QueueEntry::read(&first)
    {
        store.hand_off(
            &target.process_channel(first.process()),
            HandoffMessage::RetryAfter(after),
        );
    }
}

/// For how many microseconds the lock is left free for waiters outside of the queue, if it is their turn and not that of an entry that
/// was made at `since`.
fn outside_turn(store: &mut Store<'_>, target: &Target, since: u64) -> Option<u64> {
    let now = store.now;
    // Each process in the queue listens on both channels.
    let listen = store.subscribers(&target.channel) > store.subscribers(&target.queue_key)
        || store.get(&target.fair_queue_key()).is_some();
    let Some(outside) = Outside::read(store, target) else {
        Outside::turn(now, 0).write(store, target);
        return None;
    };
    let waiting = if listen {
        outside.since.min(outside.until)
    } else {
        outside.since
    };
    if since <= waiting || now.server_time < waiting + LEAST_WAIT {
        return None;
    }
    let lasts = ((now.server_time - waiting) / 4).clamp(SHORTEST_YIELD, LONGEST_YIELD);
    Outside::turn(now, lasts).write(store, target);
    Some(lasts)
}

fn entries<'a>(store: &'a mut Store<'_>, target: &Target) -> Option<&'a mut BTreeMap<String, i64>> {
    match &mut store.get(&target.queue_key)?.value {
        Value::Scores(entries) => Some(entries),
        _ => None,
    }
}

/// The entries, the first one first, each behind the time at which it was made.
fn in_order<'a>(store: &'a mut Store<'_>, target: &Target) -> Vec<(i64, &'a String)> {
    let entries = entries(store, target).into_iter().flatten();
    let mut entries: Vec<_> = entries.map(|(entry, since)| (*since, entry)).collect();
    entries.sort_unstable();
    entries
}

/// The entry in this place, and when it was made.
fn entry_at(store: &mut Store<'_>, target: &Target, place: usize) -> Option<(String, u64)> {
    let entries = in_order(store, target);
    let (since, entry) = entries.get(place)?;
    Some(((*entry).clone(), u64::try_from(*since).unwrap_or(0)))
}

fn remove(store: &mut Store<'_>, target: &Target, entry: &str) {
    if let Some(entries) = entries(store, target) {
        entries.remove(entry);
        if entries.is_empty() {
            store.remove(&target.queue_key);
        }
    }
}
