//! The embedded step that passes the hold of a mutex to another owner id, in both layouts.
//!
//! The hold keeps its grant record, and the lock is never free in between. The lease starts anew even if that shortens
//! it, because the old owner id relies on nothing any more. If the new owner id already holds the lock, the request is
//! a retry or an extension, and only raises the lease.

use super::key::busy;
use crate::backend::recipes::message::{Message, RELEASED};
use crate::backend::recipes::steps::{HeldBy, held_by};
use crate::backend::recipes::store::{Store, Value, token};
use crate::backend::recipes::stored::{grant_field, stored_note};
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, Cause, Layout, StepError};

pub(super) fn transfer(store: &mut Store<'_>, step: &Acquire, from: &Owner) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let note_key = target.note_key();

    match held_by(store, target, step.owner.as_str())? {
        HeldBy::Nobody => return Err(StepError::none(Cause::NotHeld)),
        HeldBy::Caller => {
            store.extend(target.key(), step.lease_ms);
            store.extend(&note_key, step.lease_ms);
            token::extend_grant_record(store, target, step.lease_ms);
            return Ok(Acquired::WITHOUT_TOKEN);
        }
        HeldBy::Other if held_by(store, target, from.as_str())? == HeldBy::Caller => {}
        HeldBy::Other => return busy(store, target).map(Acquired::Busy),
    }

    // Redisson's waiters sleep until the expiry that they have seen, or until a signal.
    if target.spec.layout == Layout::Redisson && store.ttl(target.key()) > Some(step.lease_ms) {
        store.publish(target.channel(), Message::Number(RELEASED));
    }

    replace_owner(store, target.key(), from.as_str(), step.owner.as_str());
    for key in [target.key()].into_iter().chain(target.grant_key_if_used()) {
        store.clamp_ttl(key, step.lease_ms, step.lease_ms);
    }
    match stored_note(step) {
        Some(note) => store.put_text(&note_key, &note, step.lease_ms),
        None => store.remove(&note_key),
    }
    Ok(Acquired::WITHOUT_TOKEN)
}

fn replace_owner(store: &mut Store<'_>, key: &str, old: &str, new: &str) {
    let Some(fields) = store.hash(key) else {
        return store.update(key, Value::Text(new.to_owned()));
    };

    fields.remove(old);
    let record = fields.remove(&grant_field(old)).unwrap_or_default();
    fields.extend([(new.to_owned(), "1".to_owned()), (grant_field(new), record)]);
}
