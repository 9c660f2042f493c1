//! The remote hand-off of a mutex.
//!
//! Each waiting process has one entry in a queue beside the lock. A release grants the lock to the first entry in the
//! same step and notifies only that process. The entry of a disconnected process is dropped. A process that polls gets
//! no message, and finds the lock at its next poll.
//!
//! Some callers wait outside the queue: Redisson, multi mutexes and `try_lock` loops. Together they count as one entry.
//! On their turn the queue *yields*: the lock stays free for a moment, and only they are woken. In the plain
//! layout they are always assumed to exist, because other libraries poll there without leaving a trace.

use std::time::Duration;

use super::key::{MAX_FAIR_WAKE_UPS, write_hold};
use crate::backend::recipes::script::{LuaLibrary, library};
use crate::backend::recipes::store::token::{self, RECORD_EXTRA_TTL, TokenBlock};
use crate::backend::recipes::store::{Store, Value, signed};
use crate::base::owner::Owner;
use crate::engine::signal::OUTSIDE_TURN;
use crate::engine::{HandoffMessage, Holder, Layout, Message, QUEUE_POLL_INTERVAL, QueueEntry, RemoteGrant, Target};

/// TTL of the queue in milliseconds. It is longer than the time between two polls of a waiter.
const QUEUE_TTL: u64 = 10 * 60 * 1000;

/// How many entries one release examines.
const MAX_ENTRIES_PER_RELEASE: usize = 16;

/// How many of its poll intervals a polling process waits before it is served. A slow poller would otherwise leave
/// the lock idle too often.
const POLLS_BEFORE_HANDOFF: u64 = 4;

/// The bounds of the length of a yield.
const MIN_YIELD_US: u64 = 5_000;
const MAX_YIELD_US: u64 = 100_000;

/// Outside waiters wait this many times as long as the yield that follows.
pub(super) const YIELD_RATIO: u64 = 4;

/// The same for the plain layout, where a yield often benefits no client.
pub(crate) const PLAIN_YIELD_RATIO: u64 = 8;

/// How often the queue yields when no outside waiter is known. Some leave no trace, such as Redisson's spin lock.
const BLIND_YIELD_INTERVAL_US: u64 = 500_000;

pub(crate) const MUTEX_LUA: LuaLibrary =
    library!("shared.lua", MAX_FAIR_WAKE_UPS, MAX_YIELD_US, BLIND_YIELD_INTERVAL_US);

pub(crate) const HANDOFF_LUA: LuaLibrary = library!(
    "hand_off.lua",
    QUEUE_TTL,
    QUEUE_POLL_INTERVAL,
    MAX_ENTRIES_PER_RELEASE,
    POLLS_BEFORE_HANDOFF,
    MIN_YIELD_US,
    RECORD_EXTRA_TTL,
    OUTSIDE_TURN
);

/// The state of the outside waiters, in microseconds of server time.
struct YieldRecord {
    /// Since when they wait. It is in the future while none is known.
    since: u64,
    /// The end of the last yield.
    until: u64,
}

/// Returns `None` if there is no record, or if it was written before the server's clock stepped back.
fn read_yield(store: &mut Store<'_>, target: &Target) -> Option<YieldRecord> {
    let (since, until) = store.text(&target.yield_key)?.split_once(' ')?;
    let (since, until) = (since.parse().ok()?, until.parse().ok()?);
    let latest = store.now.server_time + MAX_YIELD_US;
    (until <= latest && since <= latest + BLIND_YIELD_INTERVAL_US).then_some(YieldRecord { since, until })
}

/// The milliseconds left of the current yield, if there is one.
pub(super) fn yield_left(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let left = read_yield(store, target)?.until.checked_sub(store.now.server_time)?;
    (left > 0).then(|| left.div_ceil(1_000))
}

/// Records that a refused caller waits outside the queue from now on.
pub(crate) fn record_outside_waiter(store: &mut Store<'_>, target: &Target) {
    let now = store.now.server_time;
    if let Some(record) = read_yield(store, target).filter(|record| record.since > now) {
        store.update(&target.yield_key, Value::Text(format!("{now} {}", record.until)));
    }
}

/// Whether a client outside the queue is subscribed, or waits for the fair mutex.
fn has_outside_waiters(store: &mut Store<'_>, target: &Target) -> bool {
    // Each queued process subscribes to both channels.
    store.subscribers(&target.channel) > store.subscribers(&target.queue_key)
        || store.get(&target.fair_queue_key()).is_some()
}

/// Whether `owner` holds the lock and no other client is known to wait for it.
pub(super) fn is_uncontended(store: &mut Store<'_>, target: &Target, owner: &Owner) -> bool {
    let is_holder = store
        .hash(target.key())
        .is_some_and(|fields| fields.contains_key(owner.as_str()));
    if !is_holder || store.get(&target.queue_key).is_some() || has_outside_waiters(store, target) {
        return false;
    }
    let now = store.now.server_time;
    if let Some(record) = read_yield(store, target).filter(|record| now < record.since + BLIND_YIELD_INTERVAL_US) {
        return now < record.since;
    }
    // A refused `try` call leaves a trace only in an existing record. This one expires before it would cause a yield.
    let record = format!("{} {now}", now + BLIND_YIELD_INTERVAL_US);
    store.put_text(&target.yield_key, &record, BLIND_YIELD_INTERVAL_US / 1_000);
    true
}

/// Starts a yield if the outside waiters come before an entry made at `since`. Returns its length in microseconds.
fn start_yield(store: &mut Store<'_>, target: &Target, since: u64) -> Option<u64> {
    let now = store.now.server_time;
    let is_plain = target.spec.layout == Layout::Plain;
    let ratio = if is_plain { PLAIN_YIELD_RATIO } else { YIELD_RATIO };
    let mut length = None;
    if let Some(mut record) = read_yield(store, target) {
        if is_plain || has_outside_waiters(store, target) {
            record.since = record.since.min(record.until);
        }
        if !store.has_timed_turns || since <= record.since || now < record.since + MIN_YIELD_US * ratio {
            return None;
        }
        // The lock may have been free before the entry was made, so a yield at most doubles the entry's wait.
        let earned = ((now - record.since) / ratio).min(now.saturating_sub(since));
        length = Some(earned.clamp(MIN_YIELD_US, MAX_YIELD_US));
    }
    let until = now + length.unwrap_or(0);
    let record = format!("{} {until}", until + BLIND_YIELD_INTERVAL_US);
    store.put_text(&target.yield_key, &record, QUEUE_TTL);
    length
}

/// Adds an entry to the queue. An existing entry keeps its time, unless the server's clock stepped back before it.
pub(super) fn enqueue(store: &mut Store<'_>, target: &Target, entry: String) {
    if store.check_kind(&target.queue_key, "zset").is_ok() {
        store.add_score(&target.queue_key, entry, signed(store.now.server_time), i64::min);
        store.extend(&target.queue_key, QUEUE_TTL);
    }
}

/// The queued processes, head first. Disconnected ones are left out, although their entries may still exist.
pub(crate) fn queued(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let entries = store.sorted(&target.queue_key).into_iter();
    let mut entries: Vec<_> = entries.filter_map(|(_, entry)| QueueEntry::read(entry)).collect();
    entries.retain(|entry| is_reachable(store, target, entry));
    entries.iter().map(|(owner, _)| Holder::queued(owner)).collect()
}

/// Whether the process of an entry polls or is subscribed.
fn is_reachable(store: &Store<'_>, target: &Target, (owner, entry): &(Owner, QueueEntry)) -> bool {
    entry.pause > 0 || store.subscribers(&target.process_channel(owner.process())) > 0
}

/// Hands a released lock off to the queue. Returns `None` if that succeeded, or else the message to publish.
pub(super) fn hand_off(store: &mut Store<'_>, target: &Target) -> Option<Message> {
    let now = store.now.server_time;
    let mut position = 0;
    for _ in 0..MAX_ENTRIES_PER_RELEASE {
        let Some((since, stored)) = entry_at(store, target, position) else {
            break;
        };
        // The key still exists only if another client added a field.
        if store.get(target.key()).is_some() {
            break;
        }
        let Some((owner, entry)) = QueueEntry::read(&stored).filter(|entry| is_reachable(store, target, entry)) else {
            store.remove_score(&target.queue_key, &stored);
            continue;
        };
        if entry.pause > 0 && now < since.saturating_add(POLLS_BEFORE_HANDOFF * entry.pause * 1_000) {
            position += 1;
            continue;
        }
        if let Some(length) = start_yield(store, target, since) {
            if entry.pause == 0 {
                notify(store, target, &owner, retry_after(length.div_ceil(1_000)));
            }
            return Some(Message::OutsideTurn);
        }
        let Ok(block) = token::next_block(store, target, entry.block) else {
            break;
        };
        store.remove_score(&target.queue_key, &stored);
        let message = grant_remotely(store, target, &owner, entry.life, block);
        if entry.pause == 0 {
            notify(store, target, &owner, message);
        }
        // The new holder may never react, so the next waiter retries at the expiry. Its regular poll covers a long TTL.
        if entry.life < QUEUE_POLL_INTERVAL {
            notify_head(store, target, entry.life);
        }
        return None;
    }
    if target.spec.layout == Layout::Plain {
        // The lock stays free, so the outside waiters have their turn.
        store.remove(&target.yield_key);
    }
    Some(Message::Number(0))
}

/// Grants a free lock to a waiter for `ttl` milliseconds, and returns the message for it.
pub(crate) fn grant_remotely(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    ttl: u64,
    block: TokenBlock,
) -> HandoffMessage {
    token::record_block(store, target, ttl, block);
    write_hold(store, target, owner, ttl);
    let grant = RemoteGrant {
        first_token: block.first,
        block: block.size,
        ends: store.now.server_time / 1_000 + ttl,
        life: Duration::from_millis(ttl),
    };
    HandoffMessage::Granted(owner.clone(), grant)
}

/// Lets the queue advance if the lock is free.
///
/// A waiter that left may have been the only one that was notified. A plain lock may also have been released without
/// regard to its queue.
pub(super) fn advance(store: &mut Store<'_>, target: &Target) {
    if store.get(target.key()).is_some() {
        return;
    }
    let left = yield_left(store, target);
    if left.is_some() || target.spec.layout == Layout::Redisson {
        notify_head(store, target, left.unwrap_or(0));
    } else if let Some(message) = hand_off(store, target) {
        store.publish(&target.channel, message);
    }
}

/// Asks the head of the queue to retry in `after` milliseconds.
fn notify_head(store: &mut Store<'_>, target: &Target, after: u64) {
    if let Some((head, _)) = entry_at(store, target, 0).and_then(|(_, entry)| QueueEntry::read(&entry)) {
        notify(store, target, &head, retry_after(after));
    }
}

fn retry_after(milliseconds: u64) -> HandoffMessage {
    HandoffMessage::RetryAfter(Duration::from_millis(milliseconds))
}

fn notify(store: &mut Store<'_>, target: &Target, owner: &Owner, message: HandoffMessage) {
    store.publish(&target.process_channel(owner.process()), Message::Handoff(message));
}

/// The arrival time and the stored entry at a position of the queue.
fn entry_at(store: &mut Store<'_>, target: &Target, position: usize) -> Option<(u64, String)> {
    let (since, entry) = *store.sorted(&target.queue_key).get(position)?;
    Some((u64::try_from(since).unwrap_or(0), entry.clone()))
}
