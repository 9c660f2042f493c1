//! The answers to operations that changed something, kept for a while so that a repeat changes nothing more.

use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{IDEMPOTENCY_TTL, Outcome};

pub(crate) fn known(store: &mut Store<'_>, key: &str) -> Option<Outcome> {
    match &store.get(key)?.value {
        Value::Text(number) => number.parse().ok().map(Outcome::Number),
        _ => None,
    }
}

pub(crate) fn keep(store: &mut Store<'_>, key: &str, outcome: &Outcome) {
    // What only looks is asked again.
    let Outcome::Number(number) = outcome else { return };
    store.put_for(key, Value::Text(number.to_string()), IDEMPOTENCY_TTL);
}
