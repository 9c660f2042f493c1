//! Keeps the readers and writers of a read-write lock from starving each other.
//!
//! Redisson admits a reader whenever no writer holds the lock, so a steady stream of readers can block writers forever.
//! Lockkeeper adds two keys, with which its own callers take turns:
//!
//! - A waiting writer stores a *write intent*. While there is one, new readers get a busy reply. The intent expires two
//!   seconds after the writer's last request.
//! - A stream of writers could then block the readers. So a reader that has waited for more than a second is *overdue*,
//!   and can set a flag, the *reader priority*.
//!
//! An overdue reader gets the lock in one of two ways:
//!
//! 1. If it finds the lock free, it ignores the intents and enters.
//! 2. If it finds a writer holding the lock, it sets the reader priority. After that writer's release, the next acquire
//!    by any caller starts the *readers' turn* of 50 ms. During the turn, writers get a busy reply, and all overdue
//!    readers ignore the intents and enter together.
//!
//! So a writer waits for the current readers and at most one more group of them. A reader waits for the current holders
//! and at most two more writers. Redisson's callers ignore both keys. All times here are milliseconds.

use super::hash::MAX_READ_HOLDS;
use super::{WAKE_ALL, WAKE_ONE};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::{Store, Value, signed};
use crate::base::owner::Owner;
use crate::engine::{Holder, Target};

/// How long a write intent lasts after the writer's last request.
const WRITE_INTENT_TTL: u64 = 2_000;

/// How often a waiting writer retries, which renews its intent.
pub(super) const WRITER_POLL_INTERVAL: u64 = 1_000;

/// A reader that has waited longer than this is overdue.
pub(super) const READER_PRIORITY_AFTER: u64 = 1_000;

/// The length of the readers' turn, during which a free lock is kept for the overdue readers.
const READER_TURN: u64 = 50;

/// How long the reader priority outlives the current writer's lease.
///
/// If that writer crashes and its lock expires, the reader priority is thus still set, and the readers get their turn.
pub(super) const READER_PRIORITY_EXTRA_TTL: u64 = 1_000;

pub(crate) const RWLOCK_LUA: LuaLibrary = library!(
    "shared.lua",
    MAX_READ_HOLDS,
    WAKE_ALL,
    WAKE_ONE,
    WRITE_INTENT_TTL,
    WRITER_POLL_INTERVAL,
    READER_PRIORITY_AFTER,
    READER_TURN,
    READER_PRIORITY_EXTRA_TTL
);

/// The waiting writers, in the order in which their intents expire.
pub(crate) fn waiting_writers(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let now = store.now;
    let mut intents = store.sorted(&target.writers_key());
    intents.retain(|(expiry, _)| *expiry > now.milliseconds());
    let waiter = |(expiry, owner): (i64, &String)| Holder::new(owner.clone(), Some(now.until(expiry)));
    intents.into_iter().map(waiter).collect()
}

/// The time until the last write intent expires, if there is one.
pub(super) fn intent_left(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let last = *store.scores(&target.writers_key())?.values().max()?;
    Some(store.now.until(last)).filter(|left| *left > 0)
}

/// Stores or renews a write intent. If the key of the intents holds another Redis type, nothing is stored.
///
/// The intents are a sorted set of the writers' owner ids, each scored by its expiry.
pub(super) fn store_intent(store: &mut Store<'_>, target: &Target, owner: &Owner) {
    let (key, now) = (target.writers_key(), store.now.milliseconds());
    if store.check_kind(&key, "zset").is_ok() {
        let mut intents = store.scores(&key).cloned().unwrap_or_default();
        intents.retain(|_, expiry| *expiry > now);
        intents.insert(owner.as_str().to_owned(), now + signed(WRITE_INTENT_TTL));
        store.put(&key, Value::Scores(intents), Some(WRITE_INTENT_TTL));
    }
}

/// Makes the reader priority expire within one turn. Returns its remaining TTL, or `None` if it is not set.
///
/// The key is set with a TTL that outlasts the writer's whole lease. Steps call this function once no writer holds the
/// lock. Otherwise an early release would leave the other writers blocked for the rest of that TTL.
pub(super) fn limit_reader_priority(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let key = target.reader_priority_key();
    // The TTL can only fall, so a later call does not restart the turn.
    store.ttl(&key)?;
    store.clamp_ttl(&key, 0, READER_TURN)
}
