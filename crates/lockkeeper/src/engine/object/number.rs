//! The numbers of both semaphores and of a latch look alike. What tells them apart are the ids of permits beside one, or else our own
//! record of what it was made as. A number that a peer made has no record, and is whatever it is asked as.

use std::time::Duration;

use crate::engine::spec::OwnerIds;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{Cause, StepError, Target, is_name};

/// How long it is remembered what a number is, a semaphore or a latch, in milliseconds, from when it was last set, added to or counted
/// down.
pub(crate) const NUMBER_RECORD_TTL: u64 = 24 * 60 * 60 * 1000;

/// The text of the number under the name, `None` if there is none. Whatever else is there is another kind.
pub(crate) fn text(store: &mut Store<'_>, target: &Target) -> Result<Option<String>, StepError> {
    let wrong = |found: String| Err(StepError::none(Cause::WrongKind(found)));
    let text = match store.get(target.name.as_str()).map(|entry| &entry.value) {
        None => None,
        Some(Value::Text(text)) => Some(text.clone()),
        Some(other) => return wrong(other.kind()),
    };
    let has_permits = match store.get(&target.permits_key()).map(|entry| &entry.value) {
        None => false,
        Some(Value::Scores(_)) => true,
        Some(other) => return wrong(other.kind()),
    };
    let other = kind_on_record(store, target).filter(|known| known != target.spec.kind.name());
    match other {
        other if has_permits && target.spec.owner_ids != OwnerIds::Permits => {
            wrong(other.unwrap_or_else(|| "permits".to_owned()))
        }
        Some(other) if text.is_some() && !has_permits => wrong(other),
        _ => Ok(text),
    }
}

/// The name of the object that the number was made as, if one of our steps made it not long ago.
pub(crate) fn kind_on_record(store: &mut Store<'_>, target: &Target) -> Option<String> {
    match &store.get(&target.number_record_key())?.value {
        Value::Text(text) if is_name(text) => Some(text.clone()),
        _ => None,
    }
}

/// Remembers what the number is, for no longer than it lives.
pub(crate) fn note(store: &mut Store<'_>, target: &Target) {
    let now = store.now;
    let life = store.get(target.name.as_str()).and_then(|entry| entry.expiry);
    let expiry = now.at.plus(Duration::from_millis(NUMBER_RECORD_TTL));
    let expiry = life.map_or(expiry, |life| life.min(expiry));
    let word = Value::Text(target.spec.kind.name().to_owned());
    store.put(&target.number_record_key(), word, Some(expiry));
}

/// The number was asked for or changed: it is remembered for longer, if it is remembered at all.
pub(crate) fn refresh(store: &mut Store<'_>, target: &Target) {
    if kind_on_record(store, target).is_some() {
        note(store, target);
    }
}

/// There is no number any more.
pub(crate) fn forget(store: &mut Store<'_>, target: &Target) {
    store.remove(&target.number_record_key());
}
