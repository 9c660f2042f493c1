//! The yield: how a contended mutex gives a turn to the clients that it cannot hand off to or wake.
//!
//! These *outside waiters* are Redisson, spin locks, and loops of `SET NX` or `try_lock`. Most leave no
//! trace, so the server does not look for them. Instead, while any client is known to wait, a release now and then
//! leaves the lock free for an eighth of the time since the last yield. Lockkeeper's own waiters are refused meanwhile,
//! unless they poll. If there is a queue, the next yield comes after all entries made before the end of this one.
//!
//! A client is known to wait if it has a queue entry, or if it has just polled and said so.

use super::record::{MAX_POLLS_FOR, YieldRecord};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, MAX_YIELD_US, Target};

/// The shortest yield. A client on the same network can react to a message within this time.
const MIN_YIELD_US: u64 = 5_000;

/// The time between two yields is this many times as long as the second of them.
const YIELD_RATIO: u64 = 8;

/// TTL of the queue and of its yield record in milliseconds. It is longer than the time between two polls of a waiter.
pub(crate) const QUEUE_TTL: u64 = 10 * 60 * 1000;

pub(crate) const YIELD_LUA: LuaLibrary = library!("yielding.lua", MIN_YIELD_US, YIELD_RATIO, QUEUE_TTL);

/// Whether an acquire is refused during a yield, and for how many milliseconds its caller then counts as polling.
pub(crate) fn yield_terms(step: &Acquire) -> (bool, u64) {
    if step.queue_entry().is_some() {
        (true, 0)
    } else if step.target.hands_off_locally() {
        (step.yields, step.polls_for.min(MAX_POLLS_FOR))
    } else {
        (false, 0)
    }
}

/// The milliseconds left of the current yield, if there is one.
pub(crate) fn time_left(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let left = YieldRecord::read(store, target)
        .ends
        .saturating_sub(store.now.server_time);
    (left > 0).then(|| left.div_ceil(1_000))
}

/// The milliseconds for which a yield keeps this caller from the free lock.
pub(crate) fn refusal(store: &mut Store<'_>, step: &Acquire) -> Option<u64> {
    time_left(store, &step.target).filter(|_| yield_terms(step).0)
}

/// Records that a refused caller polls, if it does.
pub(crate) fn record_poll(store: &mut Store<'_>, step: &Acquire) {
    if let (_, ttl @ 1..) = yield_terms(step) {
        let mut record = YieldRecord::read(store, &step.target);
        record.polled = record.polled.max(store.now.server_time + ttl * 1_000);
        record.extend(store, &step.target, ttl);
    }
}

/// Starts a yield at a release if one is due, and returns its length in milliseconds.
///
/// `head_since` is the arrival time of the head of the queue, if there is one.
pub(crate) fn start(store: &mut Store<'_>, target: &Target, head_since: Option<u64>) -> Option<u64> {
    let (now, mut record) = (store.now.server_time, YieldRecord::read(store, target));
    let YieldRecord { ends, polled, .. } = record;
    let ttl = head_since.map_or(polled.saturating_sub(now).div_ceil(1_000), |_| QUEUE_TTL);
    if ttl == 0 {
        if record.priority.is_none() {
            store.remove(target.yield_key());
        }
        return None;
    }
    // The first release only starts the count.
    let mut length = 0;
    if ends > 0 {
        length = (now.saturating_sub(ends) / YIELD_RATIO).min(MAX_YIELD_US);
        if length < MIN_YIELD_US || head_since.is_some_and(|since| since <= ends) || !store.has_timed_turns {
            return None;
        }
    }
    record.ends = now + length;
    record.write(store, target, ttl);
    (length > 0).then(|| length.div_ceil(1_000))
}
