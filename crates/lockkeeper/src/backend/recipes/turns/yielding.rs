//! The yield: now and then, a release leaves a contended mutex free for clients that are not in its queue.
//!
//! Among Lockkeeper's waiters, a contended mutex is handed off or acquired again at once, so it is hardly ever free.
//! But some clients can acquire only a free lock: Redisson, spin locks, and loops of `SET NX` or `try_lock`. These
//! *outside waiters* would starve.
//!
//! So while the mutex has a queue or a client polls for it, a release occasionally *yields*: it leaves the lock free
//! for a share of the time since the last yield. During the yield, Lockkeeper's own waiters get a busy reply. Those
//! that poll are normally exempt, because they too depend on finding the lock free.
//!
//! The share is an eighth while an outside waiter is *seen*, by one of these signs:
//!
//! - A recent acquire said that its caller *polls*, that is, retries on a timer because it cannot rely on signals.
//! - Beside the queue, a try or the acquire of a fenced mutex has recently found the lock held. Or a queued waiter has
//!   found it held by another library. Both are recorded like a poll.
//! - A waiter has recently left the queue before its turn, which is recorded in the same way. Such short waits succeed
//!   only at the end of a yield, when any waiter may take the free lock.
//! - The lock's channel has more subscribers than the holder and the queue explain, or a fair mutex has waiters.
//!
//! Otherwise the share is a 64th. It cannot be zero, because another library's spin lock leaves no trace on the server
//! until it has won once.
//!
//! If there is a queue, the next yield comes only after all entries that were made before the end of the last one have
//! been served. So a queued waiter is delayed by at most one yield.

use super::record::{MAX_POLLS_FOR, YieldRecord};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, Layout, MAX_YIELD_US, Target};

/// The shortest yield. A client on the same network can react to a message within this time.
const MIN_YIELD_US: u64 = 5_000;

/// While an outside waiter is seen, a yield lasts for the time since the previous yield, divided by this number.
const SEEN_YIELD_RATIO: u64 = 8;

/// The same while none is seen.
const UNSEEN_YIELD_RATIO: u64 = 64;

/// A subscriber lengthens a yield to at most the wait of the queue's head, divided by this number.
///
/// A process that is about to join the queue looks like an outside subscriber for a moment, and must not earn an eighth
/// of all the rounds before it. A subscriber that stays gets a yield after each round. The head has waited for at least
/// half of that round, so that yield keeps its length.
const HEAD_DELAY_RATIO: u64 = SEEN_YIELD_RATIO / 2;

/// For how many milliseconds an outside waiter counts as polling if it has not said when it will be back.
const SEEN_FOR: u64 = 5_000;

/// That time starts again only when less than this is left, so that a flood of tries writes once a second.
const SEEN_RENEWED_BELOW: u64 = SEEN_FOR - 1_000;

/// TTL of the mutex's queue and of its yield record, in milliseconds.
///
/// It is longer than the time between two requests of a queued waiter, so neither key expires while that waiter waits.
pub(crate) const QUEUE_TTL: u64 = 10 * 60 * 1000;

pub(crate) const YIELD_LUA: LuaLibrary = library!(
    "yielding.lua",
    MIN_YIELD_US,
    SEEN_YIELD_RATIO,
    UNSEEN_YIELD_RATIO,
    HEAD_DELAY_RATIO,
    SEEN_FOR,
    SEEN_RENEWED_BELOW,
    QUEUE_TTL
);

/// How an acquire takes part in yields.
pub(crate) struct YieldTerms {
    /// Whether the caller gets a busy reply during a yield.
    yields: bool,
    /// For how many milliseconds the caller counts as polling after it has found the lock held.
    polls_for: u64,
}

impl YieldTerms {
    #[cfg(feature = "redis")]
    pub(crate) fn arguments(&self) -> impl redis::ToRedisArgs + use<> {
        (self.yields, self.polls_for)
    }
}

pub(crate) fn yield_terms(step: &Acquire) -> YieldTerms {
    if step.queue_entry().is_some() {
        // A queued waiter always respects a yield, and its entry already shows that it waits.
        YieldTerms {
            yields: true,
            polls_for: 0,
        }
    } else if step.target.hands_off_locally() {
        YieldTerms {
            yields: step.if_busy.yields,
            polls_for: step.if_busy.polls_for_ms.unwrap_or(0).min(MAX_POLLS_FOR),
        }
    } else {
        // Other objects have no hand-offs, and so need no yields.
        YieldTerms {
            yields: false,
            polls_for: 0,
        }
    }
}

/// The milliseconds left of the current yield, if there is one.
pub(crate) fn time_left(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let left = YieldRecord::read(store, target)
        .ends?
        .saturating_sub(store.now.server_time);
    (left > 0).then(|| left.div_ceil(1_000))
}

/// The milliseconds for which a yield keeps this caller from acquiring the free lock. `None` if it may acquire now.
pub(crate) fn blocks_for(store: &mut Store<'_>, step: &Acquire) -> Option<u64> {
    time_left(store, &step.target).filter(|_| yield_terms(step).yields)
}

/// Records a caller that has found the lock held, if it depends on yields.
pub(crate) fn found_held(store: &mut Store<'_>, step: &Acquire) {
    let terms = yield_terms(step);
    if !terms.yields && step.target.spec.layout == Layout::Redisson {
        note_outside_waiter(store, &step.target);
    }
    if terms.polls_for > 0 {
        store_poll(store, &step.target, terms.polls_for);
    }
}

/// Records an outside waiter as polling, if hand-offs to a queue may keep the lock from it.
pub(crate) fn note_outside_waiter(store: &mut Store<'_>, target: &Target) {
    let renewed_below = store.now.server_time + SEEN_RENEWED_BELOW * 1_000;
    if store.get(target.queue_key()).is_some() && YieldRecord::read(store, target).polled < renewed_below {
        store_poll(store, target, SEEN_FOR);
    }
}

/// Records that a client polls for the next `ttl` milliseconds.
fn store_poll(store: &mut Store<'_>, target: &Target, ttl: u64) {
    let mut yield_record = YieldRecord::read(store, target);
    yield_record.polled = yield_record.polled.max(store.now.server_time + ttl * 1_000);
    yield_record.extend(store, target, ttl);
}

/// Whether a client outside the queue waits for a signal. The holder's process and each entry explain one subscriber.
fn has_outside_listener(store: &mut Store<'_>, target: &Target) -> bool {
    let entries = store.count_members(target.queue_key());
    store.subscribers(target.channel()) > entries as u64 + 1 || store.get(target.fair_queue_key()).is_some()
}

/// Starts a yield if one is due, and returns its length in milliseconds. A release calls this.
///
/// `head_since` is the arrival time of the first entry in the queue, if there is one.
///
/// If no client is known to wait, the yield record is deleted.
pub(crate) fn start(store: &mut Store<'_>, target: &Target, head_since: Option<u64>) -> Option<u64> {
    let now = store.now.server_time;
    let mut yield_record = YieldRecord::read(store, target);
    let YieldRecord { ends, polled, .. } = yield_record;

    // The yield record must last as long as the queue, or else as long as a client polls.
    let ttl = head_since.map_or(polled.saturating_sub(now).div_ceil(1_000), |_| QUEUE_TTL);
    if ttl == 0 {
        store.remove(target.yield_key());
        return None;
    }

    // The first release under contention has no earlier yield from which to compute a length, so it does not yield. It
    // only stores the current time as `ends`.
    let mut length = 0;
    if let Some(ends) = ends {
        let elapsed = now.saturating_sub(ends);
        let short = elapsed / UNSEEN_YIELD_RATIO;
        let long = elapsed / SEEN_YIELD_RATIO;
        let earned = match head_since {
            _ if polled > now => long,
            Some(since) if has_outside_listener(store, target) => {
                let bearable = now.saturating_sub(since) / HEAD_DELAY_RATIO;
                long.min(short.max(MIN_YIELD_US).max(bearable))
            }
            _ => short,
        };
        length = earned.min(MAX_YIELD_US);

        // There is no yield in these cases:
        // - It would be too short to be of use.
        // - The first entry of the queue has already waited during the last yield.
        // - The engine has a manual clock, which only a test advances. The yield would never end by itself.
        if length < MIN_YIELD_US || head_since.is_some_and(|since| since <= ends) || !store.has_timed_turns {
            return None;
        }
    }

    yield_record.ends = Some(now + length);
    yield_record.write(store, target, ttl);
    (length > 0).then(|| length.div_ceil(1_000))
}
