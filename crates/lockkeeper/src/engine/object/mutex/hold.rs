//! Who holds a mutex, and how a hold begins and ends.

use std::collections::BTreeMap;

use crate::base::owner::Owner;
use crate::engine::object::number;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Entry, Value};
use crate::engine::{Busy, Cause, Layout, Message, Released, StepError, Target, is_data, is_number};

/// How many fair waiters are told at most, should none of them hear.
const MOST_CALLED: usize = 64;

/// Who has the mutex, as one owner sees it.
pub(crate) enum Hold<'a> {
    Nobody,
    Ours(&'a mut Entry),
    Theirs(&'a mut Entry),
}

/// Looks at the key; anything but a mutex of the target's layout is an error.
pub(crate) fn hold<'a>(
    store: &'a mut Store<'_>,
    target: &Target,
    owner: Option<&Owner>,
) -> Result<Hold<'a>, StepError> {
    let Some(entry) = store.get(target.name.as_str()) else {
        return Ok(Hold::Nobody);
    };
    let ours = match (&entry.value, target.spec.layout) {
        (Value::Hash(fields), Layout::Redisson) if !fields.contains_key("mode") => {
            owner.is_some_and(|owner| fields.contains_key(owner.as_str()))
        }
        (Value::Text(text), Layout::Plain) => owner.is_some_and(|owner| text == owner.as_str()),
        (other, _) => return Err(StepError::none(Cause::WrongKind(other.kind()))),
    };
    Ok(if ours { Hold::Ours(entry) } else { Hold::Theirs(entry) })
}

/// How long somebody else is in the way; or that it is no mutex at all, for which nobody should wait, and which nobody should free.
pub(crate) fn in_the_way(store: &mut Store<'_>, target: &Target) -> Result<Busy, StepError> {
    let now = store.now;
    let wrong = |found: String| Err(StepError::none(Cause::WrongKind(found)));
    let Some(entry) = store.get(target.name.as_str()) else {
        return Ok(Busy::until(Some(0)));
    };
    let left = entry.time_left(now);
    match &entry.value {
        Value::Hash(fields) if left.is_none() && is_data(fields.values().map(String::as_str)) => {
            wrong("hash".to_owned())
        }
        Value::Text(text) if is_number(text) => match number::kind_on_record(store, target) {
            Some(word) => wrong(word),
            None => Ok(Busy::until(left)),
        },
        _ => Ok(Busy::until(left)),
    }
}

/// Writes the hold of an owner that may have it: a new one, or at least the lease from now for one that is there.
pub(crate) fn take(store: &mut Store<'_>, target: &Target, owner: &Owner, lease: u64) {
    let now = store.now;
    if let Some(entry) = store.get(target.name.as_str()) {
        entry.live_for(now, lease);
        return;
    }
    let value = match target.spec.layout {
        Layout::Redisson => Value::Hash(BTreeMap::from([(owner.as_str().to_owned(), "1".to_owned())])),
        Layout::Plain => Value::Text(owner.as_str().to_owned()),
    };
    store.put_for(target.name.as_str(), value, lease);
}

/// Frees the mutex if this owner holds it, whoever waits in line.
pub(crate) fn free(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Result<Released, StepError> {
    Ok(match end(store, target, owner)? {
        None => Released::NotThere,
        Some(_) => Released::Freed {
            receivers: signal(store, target, Message::Number(0)),
        },
    })
}

/// Ends the hold of this owner, if it has one; tells whether nobody has the name now.
pub(crate) fn end(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Result<Option<bool>, StepError> {
    let Hold::Ours(entry) = hold(store, target, Some(owner))? else {
        return Ok(None);
    };
    // A hash ends with its last field; only a stranger's hand puts a second one there.
    let others = match &mut entry.value {
        Value::Hash(fields) => {
            fields.remove(owner.as_str());
            !fields.is_empty()
        }
        _ => false,
    };
    if !others {
        store.remove(target.name.as_str());
    }
    Ok(Some(!others))
}

/// Frees the mutex whoever holds it; tells whether there was one. The token's record stays, so tokens go on rising.
pub(crate) fn force_release(store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
    let held = !matches!(hold(store, target, None)?, Hold::Nobody);
    if held {
        in_the_way(store, target)?;
        store.remove(target.name.as_str());
        signal(store, target, Message::Number(0));
    }
    Ok(held)
}

/// Tells that the lock is free to all who may take it: those who listen on its channel, and the first fair waiter. Tells how many
/// heard.
pub(crate) fn signal(store: &mut Store<'_>, target: &Target, message: Message) -> u64 {
    let heard = store.publish(&target.channel, message);
    match target.spec.layout {
        Layout::Redisson => heard + call_fair_waiter(store, target),
        Layout::Plain => heard,
    }
}

/// Tells the first fair waiter that hears that the lock is free. Tells how many heard.
fn call_fair_waiter(store: &mut Store<'_>, target: &Target) -> u64 {
    let Some(Value::List(waiters)) = store.get(&target.fair_queue_key()).map(|entry| &entry.value) else {
        return 0;
    };
    let first: Vec<_> = waiters.iter().take(MOST_CALLED).cloned().collect();
    let mut heard = first
        .iter()
        .map(|waiter| store.publish(&target.waiter_channel(waiter), 0));
    heard.find(|heard| *heard > 0).unwrap_or(0)
}
