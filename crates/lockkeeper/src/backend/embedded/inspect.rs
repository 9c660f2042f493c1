//! Reads everything that is stored for a name, as `inspect.lua` does. It changes nothing.

use std::collections::BTreeMap;

use crate::backend::recipes::store::{Store, Value, signed, token};
use crate::backend::recipes::stored::{KeyContent, LeasedPermits, NEVER, StoredKeys};
use crate::backend::recipes::{self};
use crate::base::name::Name;
use crate::engine::{Holder, Inspection, MUTEX, Target};

pub(super) fn inspect(store: &mut Store<'_>, name: &Name) -> Inspection {
    let now = store.now;
    let (content, time_left) = match store.get(name.as_str()) {
        None => (KeyContent::Nothing, None),
        Some(entry) => {
            let content = match &entry.value {
                Value::Text(text) => KeyContent::Text(text.clone()),
                Value::Hash(fields) => KeyContent::Fields(fields.clone()),
                Value::List(_) => KeyContent::Other("list"),
                Value::Scores(_) => KeyContent::Other("zset"),
            };
            (content, entry.time_left(now))
        }
    };
    let target = Target::new(&MUTEX, name.clone());
    let stored = StoredKeys {
        time_left,
        token: token::last_known(store, &target),
        server_time: now.server_time,
        number_kind: recipes::kind_on_record(store, &target),
        permits: permits(store, &target),
        read_holds: recipes::read_hold_ttls(store, &target),
        queue: recipes::queued(store, &target),
        fair_queue: recipes::fair_queue(store, &target),
        writers: recipes::waiting_writers(store, &target),
        parties: participants(store, &target),
        content,
    };
    recipes::inspect(name, stored)
}

fn participants(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let now = store.now;
    let expiries = store.scores(&target.barrier_parties_key()).into_iter().flatten();
    expiries
        .map(|(owner, expiry)| Holder::new(owner.clone(), Some(now.until(*expiry))))
        .collect()
}

fn permits(store: &mut Store<'_>, target: &Target) -> Option<LeasedPermits> {
    let now = store.now;
    let ids: &BTreeMap<_, _> = store.scores(&target.permits_key())?;
    let expired = ids
        .values()
        .filter(|expiry| recipes::has_expired(**expiry, now))
        .count();
    let held = ids.iter().filter(|(_, expiry)| **expiry > now.milliseconds());
    let holders = held.map(|(id, expiry)| Holder::new(id.clone(), (*expiry < NEVER).then(|| now.until(*expiry))));
    Some(LeasedPermits {
        held: signed(ids.len() - expired),
        ended: signed(expired),
        holders: holders.collect(),
    })
}
