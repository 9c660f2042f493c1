//! Inspects a name on the embedded engine. It changes nothing.
//!
//! The kind of object is not known in advance, so this reads the keys of every kind, as `inspect.lua` does on Redis.
//! `recipes::inspect` then works out from them which object it is, and who holds it.

use crate::backend::recipes;
use crate::backend::recipes::store::{Store, Value};
use crate::backend::recipes::stored::{GrantRecord, KeyContent, StoredKeys, parse_mark, parse_token};
use crate::base::name::Name;
use crate::engine::{Holder, Inspection, MUTEX, Target};

pub(super) fn inspect(store: &mut Store<'_>, name: &Name) -> Inspection {
    let content = match store.get(name.stored()).map(|entry| &entry.value) {
        None => KeyContent::Nothing,
        Some(Value::Text(text)) => KeyContent::Text(text.clone()),
        Some(Value::Hash(fields)) => KeyContent::Fields(fields.clone()),
        Some(Value::List(_)) => KeyContent::Other("list"),
        Some(Value::Scores(_)) => KeyContent::Other("zset"),
    };

    // The names of the helper keys depend only on the object's name, so any spec will do.
    let target = Target::new(&MUTEX, name.clone());
    let stored = StoredKeys {
        time_left: store.ttl(target.key()),
        grant: store.text(target.grant_key()).and_then(|text| GrantRecord::parse(text)),
        peer_token: store.text(target.peer_token_key()).and_then(|text| parse_token(text)),
        server_time: store.now.server_time,
        number_kind: recipes::read_kind_record(store, &target),
        permits: recipes::leased_permits(store, &target),
        read_holds: recipes::read_hold_ttls(store, &target),
        queue: recipes::queued(store, &target),
        fair_queue: recipes::fair_queue(store, &target),
        tickets: members(store, target.tickets_key()),
        reader_tickets: members(store, &target.readers_key()),
        parties: participants(store, &target),
        mark: store.text(&target.mark_key()).and_then(|text| parse_mark(text)),
        content,
    };
    recipes::inspect(stored)
}

fn members(store: &mut Store<'_>, key: &str) -> Vec<String> {
    store
        .sorted(key)
        .into_iter()
        .map(|(_, member)| member.clone())
        .collect()
}

/// The participants that wait at a barrier, each with the time left of its lease.
fn participants(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let now = store.now;
    let expiries = store.scores(&target.barrier_parties_key()).into_iter().flatten();
    expiries
        .map(|(owner, expiry)| Holder::new(owner.clone(), Some(now.until(*expiry))))
        .collect()
}
