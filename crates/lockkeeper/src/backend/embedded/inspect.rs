//! Inspects a name on the embedded engine. It changes nothing.
//!
//! The kind of object is not known in advance, so this reads the keys of every kind, as `inspect.lua` does on Redis.
//! `recipes::inspect` then works out from them which object it is, and who holds it.

use crate::backend::recipes;
use crate::backend::recipes::store::{Store, Value};
use crate::backend::recipes::stored::{GrantRecord, KeyContent, StoredKeys, parse_mark, parse_token};
use crate::engine::{Holder, Inspect, Inspection, MUTEX, Target, Waiters};

pub(super) fn inspect(store: &mut Store<'_>, step: &Inspect) -> Inspection {
    let max_waiters = match step.waiters {
        Waiters::All => usize::MAX,
        Waiters::First => 1,
    };

    let content = match store.get(step.name.stored()).map(|entry| &entry.value) {
        None => KeyContent::Nothing,
        Some(Value::Text(text)) => KeyContent::Text(text.clone()),
        Some(Value::Hash(fields)) => KeyContent::Fields(fields.clone()),
        Some(Value::List(_)) => KeyContent::Other("list"),
        Some(Value::Scores(_)) => KeyContent::Other("zset"),
    };

    // The names of the helper keys depend only on the object's name, so any spec will do.
    let target = Target::new(&MUTEX, step.name.clone());
    let stored = StoredKeys {
        time_left: store.ttl(target.key()),
        grant: store.text(target.grant_key()).and_then(|text| GrantRecord::parse(text)),
        peer_token: store.text(target.peer_token_key()).and_then(|text| parse_token(text)),
        server_time: store.now.server_time,
        number_kind: recipes::read_kind_record(store, &target),
        permits: recipes::leased_permits(store, &target),
        read_holds: recipes::read_hold_ttls(store, &target),
        queue: recipes::queued(store, &target, max_waiters),
        fair_queue: recipes::fair_queue(store, &target, max_waiters),
        tickets: members(store, target.tickets_key(), max_waiters),
        reader_tickets: members(store, &target.readers_key(), max_waiters),
        parties: participants(store, &target, max_waiters),
        mark: store.text(&target.mark_key()).and_then(|text| parse_mark(text)),
        note: store.text(&target.note_key()).cloned().unwrap_or_default(),
        content,
    };
    recipes::inspect(stored)
}

fn members(store: &mut Store<'_>, key: &str, limit: usize) -> Vec<String> {
    store
        .sorted(key)
        .take(limit)
        .map(|(_, member)| member.to_owned())
        .collect()
}

/// The `limit` participants of a barrier whose leases end first, each with its time left. They are sorted by owner id.
fn participants(store: &mut Store<'_>, target: &Target, limit: usize) -> Vec<Holder> {
    let now = store.now;
    let by_expiry = store.sorted(&target.barrier_parties_key()).take(limit);
    let mut participants: Vec<_> = by_expiry
        .map(|(expiry, owner)| Holder::new(owner.to_owned(), Some(now.until(expiry))))
        .collect();

    participants.sort_unstable_by(|one, next| one.owner.cmp(&next.owner));
    participants
}
