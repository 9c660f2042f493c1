//! The end of a run that is made once in a period: its name stays taken for the rest of it, by nobody.

use std::time::Duration;

use super::hold::{Hold, free, hold};
use crate::base::owner::Owner;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Entry, Value};
use crate::engine::{Cooldown, Released, StepError, Target, cooldown_marker};

/// Puts a mark in the place of the owner, for exactly as long as its rest has left; frees the name if that is over. A repeat
/// finds the mark, and changes nothing. Nobody is told before the rest is over: its end needs no message.
pub(crate) fn cooldown(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    cooldown: Cooldown,
) -> Result<Released, StepError> {
    let now = store.now;
    let mark = cooldown_marker(owner);
    let entry = match hold(store, target, Some(owner))? {
        Hold::Nobody => return Ok(Released::NotThere),
        Hold::Theirs(entry) if is_there(entry, &mark) => {
            return Ok(Released::Cooldown {
                time_left: entry.time_left(now),
            });
        }
        Hold::Theirs(_) => return Ok(Released::NotThere),
        Hold::Ours(entry) => entry,
    };
    let left = cooldown
        .until
        .saturating_sub(now.server_time / 1_000)
        .min(cooldown.longest);
    if left < 1 {
        return free(store, target, owner);
    }
    match &mut entry.value {
        Value::Hash(fields) => {
            fields.remove(owner.as_str());
            fields.insert(mark, "1".to_owned());
        }
        value => *value = Value::Text(mark),
    }
    entry.expiry = Some(now.at.plus(Duration::from_millis(left)));
    Ok(Released::Cooldown {
        time_left: entry.time_left(now),
    })
}

fn is_there(entry: &Entry, mark: &str) -> bool {
    match &entry.value {
        Value::Hash(fields) => fields.contains_key(mark),
        Value::Text(text) => text == mark,
        _ => false,
    }
}
