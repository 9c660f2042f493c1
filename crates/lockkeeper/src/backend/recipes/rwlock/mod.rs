//! Redisson's read-write lock.

mod embedded;
mod fairness;
mod hash;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

pub(crate) use self::fairness::{RWLOCK_LUA, waiting_writers};
pub(crate) use self::hash::read_hold_ttls;
use crate::backend::recipes::stored::StoredKeys;
use crate::base::kind::ObjectKind;
use crate::base::owner::is_writing;
use crate::engine::{Holder, Inspection, Layout, WRITER};

/// Redisson's messages: the first wakes one waiter in each process, the second wakes all.
const WAKE_ONE: i64 = 0;
const WAKE_ALL: i64 = 1;

pub(super) struct RwLockSteps;

/// Reports the readers or the writer, and the waiting writers.
pub(super) fn inspect(fields: &BTreeMap<String, String>, stored: &StoredKeys) -> Option<Inspection> {
    let is_written = fields.get("mode")? == WRITER.mode();
    let holders = fields.iter().filter(|(field, _)| *field != "mode");
    let holder = |(owner, holds): (&String, &String)| {
        let writes = is_written && is_writing(owner);
        let reads_for = stored.read_holds.get(owner).filter(|_| !writes).copied();
        Some(Holder {
            holds: holds.parse().ok()?,
            writes,
            // Each read hold expires on its own.
            ..Holder::new(owner.clone(), reads_for.unwrap_or(stored.time_left))
        })
    };
    Some(Inspection {
        layout: Some(Layout::Redisson),
        holders: holders.map(holder).collect::<Option<_>>()?,
        waiting: stored.writers.clone(),
        ..ObjectKind::RwLock.into()
    })
}
