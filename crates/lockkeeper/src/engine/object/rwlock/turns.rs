//! The turns of readers and writers, beside Redisson's keys.
//!
//! Redisson lets everybody in who comes in time, so that a stream of readers keeps writers out for ever. Ours keep to turns:
//!
//! - A writer that waits leaves a *notice*, and as long as one stands no new reader of ours comes in. The notice of a writer
//!   that is not heard of falls after two seconds.
//! - A reader that has waited for more than a second comes in before all writers as soon as the lock is free. If a writer was
//!   faster, it leaves a *mark*: when that one has gone, the other writers step back, once, for the time of a signal, and all
//!   readers who have waited for long come in together.
//!
//! So a writer waits for the readers who are in, and at most for one round of those who waited longer; a reader waits for those
//! who are in, and at most for two writers more. Java's callers know nothing of that.

use std::collections::BTreeMap;

use super::hash::put_for;
use crate::base::owner::Owner;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{QueuedWaiter, Target};

/// How long the notice of a writer stands that is not heard of, in milliseconds.
pub(crate) const NOTICE: u64 = 2_000;

/// How often a waiting writer looks again, so that its notice stands.
pub(crate) const LOOK_AGAIN: u64 = 1_000;

/// A reader that has waited for longer passes the notices.
pub(crate) const LONG_WAIT: u64 = 1_000;

/// For how long writers step back, and so how far apart the readers of one round may come.
pub(crate) const ROUND: u64 = 50;

/// How much longer a mark stands than the writer's lease before whose end it was left.
pub(crate) const MARK_BEYOND: u64 = 1_000;

/// The writers that wait, in the order in which their notices fall.
pub(crate) fn waiting_writers(store: &mut Store<'_>, target: &Target) -> Vec<QueuedWaiter> {
    let now_in_milliseconds = store.now.milliseconds();
    let mut notices: Vec<_> = notices(store, target).into_iter().collect();
    notices.retain(|(_, end)| *end > now_in_milliseconds);
    notices.sort_by(|(one, end), (other, other_end)| (end, one).cmp(&(other_end, other)));
    let waiter =
        |(owner, end): (String, i64)| QueuedWaiter::new(owner, Some((end - now_in_milliseconds).unsigned_abs()));
    notices.into_iter().map(waiter).collect()
}

fn notices(store: &mut Store<'_>, target: &Target) -> BTreeMap<String, i64> {
    match store.get(&target.writers_key()).map(|entry| &entry.value) {
        Some(Value::Scores(ends)) => ends.clone(),
        _ => BTreeMap::new(),
    }
}

/// How long the last notice still stands; `None` if none does.
pub(crate) fn notice_left(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let last = notices(store, target).into_values().max()?;
    let left = last - store.now.milliseconds();
    (left > 0).then_some(left.unsigned_abs())
}

/// What somebody else put under that key is left alone.
pub(crate) fn leave_notice(store: &mut Store<'_>, target: &Target, owner: &Owner) {
    let key = target.writers_key();
    if store
        .get(&key)
        .is_some_and(|entry| !matches!(entry.value, Value::Scores(_)))
    {
        return;
    }
    let mut ends = notices(store, target);
    ends.retain(|_, end| *end > store.now.milliseconds());
    ends.insert(
        owner.as_str().to_owned(),
        store.now.milliseconds() + NOTICE.cast_signed(),
    );
    store.put_for(&key, Value::Scores(ends), NOTICE);
}

/// Takes a writer's notice back, and tells whether there was one.
pub(crate) fn take_notice(store: &mut Store<'_>, target: &Target, owner: &Owner) -> bool {
    let key = target.writers_key();
    let Some(Value::Scores(ends)) = store.get(&key).map(|entry| &mut entry.value) else {
        return false;
    };
    let had_one = ends.remove(owner.as_str()).is_some();
    if ends.is_empty() {
        store.remove(&key);
    }
    had_one
}

pub(crate) fn leave_mark(store: &mut Store<'_>, target: &Target, life: u64) {
    let key = target.readers_key();
    if store.left(&key).is_none_or(|left| left < life) {
        put_for(store, &key, life);
    }
}

/// The lock is not written under: a mark stands for one round more. Tells how long, if there is one.
pub(crate) fn cut_mark(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let now = store.now;
    let entry = store.get(&target.readers_key())?;
    entry.time_left(now)?;
    entry.live_no_longer_than(now, ROUND);
    entry.time_left(now)
}

pub(crate) fn is_marked(store: &mut Store<'_>, target: &Target) -> bool {
    store.left(&target.readers_key()).is_some()
}
