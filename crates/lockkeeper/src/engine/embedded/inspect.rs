//! What is known of a name, of whatever kind it is. Changes nothing.

use std::collections::BTreeMap;

use crate::base::name::Name;
use crate::engine::inspection::{Content, Facts, Permits};
use crate::engine::object::{self, MUTEX};
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::store::token;
use crate::engine::{Holder, Inspection, NEVER, QueuedWaiter, Target};

pub(super) fn inspect(store: &mut Store<'_>, name: &Name) -> Inspection {
    let now = store.now;
    let target = Target::new(&MUTEX, name.clone());
    let (content, time_left) = match store.get(name.as_str()) {
        None => (Content::Nothing, None),
        Some(entry) => {
            let content = match &entry.value {
                Value::Text(text) => Content::Text(text.clone()),
                Value::Hash(fields) => Content::Fields(fields.clone()),
                Value::List(_) => Content::Other("list"),
                Value::Scores(_) => Content::Other("zset"),
                Value::Token(_) => Content::Other("string"),
            };
            (content, entry.time_left(now))
        }
    };
    let facts = Facts {
        time_left,
        token: token::last_known(store, &target),
        number_kind: object::kind_on_record(store, &target),
        permits: permits(store, &target),
        read_holds: read_holds(store, &target, &content, time_left),
        queue: object::queued(store, &target),
        fair_queue: object::fair_queue(store, &target),
        writers: object::waiting_writers(store, &target),
        parties: waiting(
            &scores(store, &target.barrier_parties_key()).unwrap_or_default(),
            now.milliseconds(),
        ),
        content,
    };
    object::inspect(name, facts)
}

fn scores(store: &mut Store<'_>, key: &str) -> Option<BTreeMap<String, i64>> {
    match &store.get(key)?.value {
        Value::Scores(scores) => Some(scores.clone()),
        _ => None,
    }
}

/// Waiters with the moments at which they count as dead.
fn waiting(ends: &BTreeMap<String, i64>, now: i64) -> Vec<QueuedWaiter> {
    let waiter =
        |(owner, end): (&String, &i64)| QueuedWaiter::new(owner.clone(), Some(u64::try_from(end - now).unwrap_or(0)));
    ends.iter().map(waiter).collect()
}

fn permits(store: &mut Store<'_>, target: &Target) -> Option<Permits> {
    let now = store.now;
    let ids = scores(store, &target.permits_key())?;
    let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    let ended = ids.values().filter(|end| object::has_ended(**end, now)).count();
    let present = now.milliseconds();
    let holder = |(id, end): (&String, &i64)| {
        let left = (*end < NEVER).then_some((end - present).unsigned_abs());
        Holder::new(id.clone(), left)
    };
    Some(Permits {
        held: count(ids.len() - ended),
        ended: count(ended),
        holders: ids.iter().filter(|(_, end)| **end > present).map(holder).collect(),
    })
}

/// Of too many holds none is looked at: they count as living as long as the lock.
fn read_holds(
    store: &mut Store<'_>,
    target: &Target,
    content: &Content,
    time_left: Option<u64>,
) -> BTreeMap<String, Option<u64>> {
    let Content::Fields(fields) = content else {
        return BTreeMap::new();
    };
    if !fields.contains_key("mode") {
        return BTreeMap::new();
    }
    let owners = fields.iter().filter(|(field, _)| *field != "mode");
    let holders: Vec<(String, u64)> = owners
        .map(|(owner, holds)| (owner.clone(), holds.parse().unwrap_or(0)))
        .collect();
    let are_too_many = object::are_too_many(holders.iter().map(|(_, holds)| *holds));
    let left_of = |(owner, holds): (String, u64)| {
        let left = if are_too_many {
            time_left
        } else {
            Some(object::hold_left(store, target, &owner, holds).unwrap_or(0))
        };
        (owner, left)
    };
    holders.into_iter().map(left_of).collect()
}
