//! Reads and writes the main key of a mutex, and signals its release.
//!
//! The embedded steps of all kinds of mutexes share these functions, in both layouts. `shared.lua` has their
//! counterparts for the scripts of Redisson's layout.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::{Message, RELEASED};
use crate::backend::recipes::number;
use crate::backend::recipes::steps::{HeldBy, held_by};
use crate::backend::recipes::store::{Store, Value, token, wrong_kind};
use crate::backend::recipes::stored::{GrantRecord, grant_field, is_data, is_number};
use crate::base::owner::Owner;
use crate::engine::{Busy, Layout, StepError, Target};

/// The maximum number of a fair mutex's waiters that a release tries to wake, in search of one that is subscribed.
const MAX_FAIR_WAKE_UPS: usize = 64;

pub(crate) const MUTEX_LUA: LuaLibrary = library!("shared.lua", MAX_FAIR_WAKE_UPS);

/// Returns the busy reply for a mutex that another owner holds.
///
/// Fails if the key is application data or the counter of a semaphore or latch. A caller would wait for such a key
/// forever, and a forced release would destroy it.
pub(crate) fn busy(store: &mut Store<'_>, target: &Target) -> Result<Busy, StepError> {
    let left = store.ttl(target.key());
    // The kind of the other object, if the key is no lock: a hash without expiry whose fields are not those of a mutex,
    // or a number that has a kind record.
    let other = match store.get(target.key()).map(|entry| &entry.value) {
        Some(Value::Hash(fields)) if left.is_none() && is_data(fields) => Some("hash".to_owned()),
        Some(Value::Text(text)) if is_number(text) => number::read_kind_record(store, target),
        _ => None,
    };
    other.map_or(Ok(Busy::until(left)), |kind| Err(wrong_kind(&kind)))
}

/// Writes a new hold, or extends the existing one. The caller has checked that no other owner holds the mutex.
pub(crate) fn write_hold(store: &mut Store<'_>, target: &Target, owner: &Owner, lease: u64, grant_record: GrantRecord) {
    if store.get(target.key()).is_some() {
        return store.extend(target.key(), lease);
    }

    let value = match target.spec.layout {
        // The 1 is Redisson's count of re-entrant holds.
        Layout::Redisson => Value::hash(&[
            (owner.as_str(), "1"),
            (&grant_field(owner.as_str()), &grant_record.to_string()),
        ]),
        Layout::Plain => Value::Text(owner.as_str().to_owned()),
    };
    store.put(target.key(), value, Some(lease));
}

/// Ends this owner's hold, and returns whether it had one. The hash stays if another client has added a field to it.
pub(crate) fn end_hold(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Result<bool, StepError> {
    let is_holder = held_by(store, target, owner.as_str())? == HeldBy::Caller;
    if is_holder {
        token::remove_grant_record(store, target, owner.as_str());
        if let Some(note_key) = target.note_key_of(owner) {
            store.remove(&note_key);
        }
        // A plain mutex is a string and has no field, so its whole key is removed.
        if !store.remove_field(target.key(), owner.as_str()) {
            store.remove(target.key());
        }
    }
    Ok(is_holder)
}

/// Signals that the lock is free, and returns the number of receivers.
///
/// The message goes to the lock's channel. A fair mutex may use the same name, and its waiters listen on channels of
/// their own. So the first of them that is subscribed is woken too.
pub(crate) fn signal(store: &mut Store<'_>, target: &Target, message: Message) -> u64 {
    let receivers = store.publish(target.channel(), message);
    if target.spec.layout == Layout::Plain {
        return receivers;
    }

    let waiters = store.list(target.fair_queue_key()).into_iter().flatten();
    let channels: Vec<_> = waiters
        .take(MAX_FAIR_WAKE_UPS)
        .map(|waiter| target.waiter_channel(waiter))
        .collect();

    for channel in &channels {
        let woken = store.publish(channel, RELEASED);
        if woken > 0 {
            return receivers + woken;
        }
    }
    receivers
}
