//! What both semaphores have in common: a number of permits under the name.
//!
//! Whoever makes more permits available publishes how many are available then, and never a number below one: Java's listener
//! stumbles over those.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::clock::Moment;
use crate::engine::object::number;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Now, Value};
use crate::engine::{Action, Cause, Operation, Outcome, StepError, Target};
use crate::error::Refusal;

/// Numbers stay below this, so that they are exact in every language.
const END: i64 = 1 << 53;

/// The number of permits under a key, if it is one that is exact in every language.
pub(crate) fn number(value: &Value) -> Option<i64> {
    whole_number(value).filter(|number| number.abs() < END)
}

/// The number under a key, if it is one as Redis counts with.
fn whole_number(value: &Value) -> Option<i64> {
    let Value::Text(text) = value else { return None };
    text.parse::<i64>().ok().filter(|number| number.to_string() == *text)
}

/// How many permits are available, those that have ended not counted; `None` if there is no semaphore. Anything else is of
/// another kind.
pub(crate) fn available(store: &mut Store<'_>, target: &Target) -> Result<Option<i64>, StepError> {
    let Some(text) = number::text(store, target)? else {
        return Ok(None);
    };
    match number(&Value::Text(text)) {
        None => Err(StepError::none(Cause::WrongKind("string".to_owned()))),
        available => Ok(available),
    }
}

/// The ids that are held, with their ends.
pub(crate) fn ids(store: &mut Store<'_>, target: &Target) -> BTreeMap<String, i64> {
    match store.get(&target.permits_key()).map(|entry| &entry.value) {
        Some(Value::Scores(ids)) => ids.clone(),
        _ => BTreeMap::new(),
    }
}

/// Writes the ids back, with the life that the key has.
pub(crate) fn put_ids(store: &mut Store<'_>, target: &Target, ids: BTreeMap<String, i64>) {
    let key = target.permits_key();
    if ids.is_empty() {
        store.remove(&key);
    } else if let Some(entry) = store.get(&key) {
        entry.value = Value::Scores(ids);
    } else {
        store.put(&key, Value::Scores(ids), None);
    }
}

/// Adds to the number, which keeps its life, and tells what it is then.
pub(crate) fn add(store: &mut Store<'_>, target: &Target, permits: i64) -> i64 {
    let key = target.name.as_str();
    let Some(entry) = store.get(key) else {
        store.put(key, Value::Text(permits.to_string()), None);
        return permits;
    };
    // Permits that ended just before may have taken the number out of the exact ones.
    let sum = whole_number(&entry.value).unwrap_or(0) + permits;
    entry.value = Value::Text(sum.to_string());
    sum
}

/// Tells how many permits are available, if there are any.
pub(crate) fn tell(store: &mut Store<'_>, target: &Target, available: i64) -> u64 {
    if available > 0 {
        store.publish(&target.channel, available)
    } else {
        0
    }
}

/// Makes available again what has ended, and tells how many are available then.
pub(crate) fn reclaim(store: &mut Store<'_>, target: &Target, available: i64) -> i64 {
    let now = store.now;
    let mut ids = ids(store, target);
    let before = ids.len();
    ids.retain(|_, end| !has_ended(*end, now));
    let ended = before - ids.len();
    if ended == 0 {
        return available;
    }
    put_ids(store, target, ids);
    let available = add(store, target, i64::try_from(ended).unwrap_or(i64::MAX));
    tell(store, target, available);
    available
}

pub(crate) fn has_ended(end: i64, now: Now) -> bool {
    (0..=now.milliseconds()).contains(&end)
}

pub(crate) fn operate(store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
    let (now, target, action) = (store.now, &*step.target, step.action);
    let available = available(store, target)?;
    if action == Action::CountPermits {
        return Ok(count(store, target, available));
    }
    let available = available.map(|available| reclaim(store, target, available));
    let answer = match action {
        Action::TrySetPermits { permits, life } if available.is_none() => {
            let expiry = life.map(|life| now.at.plus(Duration::from_millis(life)));
            set(store, target, permits, expiry);
            1
        }
        Action::SetPermits(permits) => {
            match available {
                None => set(store, target, permits, None),
                Some(available) => {
                    let held = ids(store, target).values().filter(|end| **end >= 0).count();
                    let total = available + i64::try_from(held).unwrap_or(i64::MAX);
                    let missing = i64::try_from(permits).unwrap_or(i64::MAX) - total;
                    let available = add(store, target, missing);
                    number::note(store, target);
                    if missing > 0 {
                        tell(store, target, available);
                    }
                }
            }
            1
        }
        Action::AddPermits { permits, if_there } if available.is_some() || !if_there => {
            let sum = available.unwrap_or(0) + permits;
            if sum.abs() >= END {
                let detail = "the number of permits would leave the range of exact numbers".to_owned();
                return Err(StepError::none(Cause::Refused(Refusal::Other, detail)));
            }
            add(store, target, permits);
            number::note(store, target);
            if permits > 0 {
                tell(store, target, sum);
            }
            1
        }
        Action::DrainPermits => {
            let taken = available.unwrap_or(0).max(0);
            if taken > 0 {
                add(store, target, -taken);
                number::refresh(store, target);
            }
            taken
        }
        Action::RemovePermits => {
            store.remove(target.name.as_str());
            store.remove(&target.permits_key());
            number::forget(store, target);
            i64::from(available.is_some())
        }
        Action::TrySetPermits { .. } => {
            // Whoever begins asks for it, which keeps the record alive.
            number::refresh(store, target);
            0
        }
        _ => 0,
    };
    Ok(Outcome::Number(answer))
}

fn set(store: &mut Store<'_>, target: &Target, permits: u64, expiry: Option<Moment>) {
    store.put(target.name.as_str(), Value::Text(permits.to_string()), expiry);
    number::note(store, target);
    tell(store, target, i64::try_from(permits).unwrap_or(i64::MAX));
}

/// What is available, with what has ended and was not made available again yet; and what is held.
fn count(store: &mut Store<'_>, target: &Target, available: Option<i64>) -> Outcome {
    let now = store.now;
    let Some(available) = available else {
        return Outcome::Permits {
            available: 0,
            acquired: 0,
        };
    };
    let ids = ids(store, target);
    let ended = ids.values().filter(|end| has_ended(**end, now)).count();
    let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    Outcome::Permits {
        available: available + number(ended),
        acquired: number(ids.len() - ended),
    }
}
