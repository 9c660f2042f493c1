//! The priority: how a process that keeps losing the race after a release is served where the server has no queue.
//!
//! Without a queue, a release wakes all waiters, and the one nearest to the server always wins. So a [`Starving`]
//! process writes itself into the yield record, unless an older one is there. The first other waiter that finds the
//! object free then starts a short *turn*, in which only that process is granted.
//!
//! A process that has died or given up lets its turn pass. The record then stays until it expires, and admits no
//! successor. That limits the time for which the object is left unused to an eighth.

use super::record::{PRIORITY_TTL, Priority, TURN_US, YieldRecord};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, Busy, FAIR_MUTEX, Starving};

/// How often the process with the priority retries, which renews it, in milliseconds.
const PRIORITY_POLL_INTERVAL: u64 = 1_000;

pub(crate) const PRIORITY_LUA: LuaLibrary = library!("priority.lua", PRIORITY_POLL_INTERVAL);

/// What a caller has to do with priorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PriorityRole {
    /// A caller that does not wait for signals has no share in the race.
    Outside,
    Waiting,
    Starving(Starving),
}

fn role_of(step: &Acquire) -> PriorityRole {
    match step.starving {
        // The fair mutex has its own queue, and its script knows no priority.
        _ if step.target.spec == &FAIR_MUTEX => PriorityRole::Outside,
        _ if step.queue_entry().is_some() => PriorityRole::Waiting,
        Some(starving) => PriorityRole::Starving(starving),
        None if step.yields => PriorityRole::Waiting,
        None => PriorityRole::Outside,
    }
}

/// The argument `terms` of `check_priority`.
#[cfg(feature = "redis")]
pub(crate) fn priority_terms(step: &Acquire) -> String {
    match role_of(step) {
        PriorityRole::Outside => String::new(),
        PriorityRole::Waiting => "0".to_owned(),
        PriorityRole::Starving(Starving { id, waited }) => format!("{id} {waited}"),
    }
}

/// Takes and returns the refusal of a caller that is not the holder.
///
/// A free object is refused during the turn of another process. A starving caller that was refused claims the priority.
pub(crate) fn check_priority(store: &mut Store<'_>, step: &Acquire, refusal: Option<Busy>) -> Option<Busy> {
    let starving = match role_of(step) {
        _ if !store.has_timed_turns => return refusal,
        PriorityRole::Outside => return refusal,
        PriorityRole::Waiting => None,
        PriorityRole::Starving(starving) => Some(starving),
    };
    match refusal {
        Some(busy) if starving.is_some_and(|starving| claim(store, step, starving)) => Some(Busy {
            retry_after: Some(PRIORITY_POLL_INTERVAL),
            ..busy
        }),
        Some(busy) => Some(busy),
        None => turn_left(store, step, starving).map(|left| Busy::until(Some(left))),
    }
}

/// Records or renews the priority of a process, and returns whether it has it.
fn claim(store: &mut Store<'_>, step: &Acquire, starving: Starving) -> bool {
    let (now, mut record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let (id, since) = (u64::from(starving.id), now.saturating_sub(starving.waited * 1_000));
    let may_replace = |other: Priority| other.turn_ends == 0 && (other.id == id || since < other.since);
    let is_first = record.priority.is_none_or(may_replace);
    if is_first {
        record.priority = Some(Priority {
            id,
            since,
            expires: now + PRIORITY_TTL * 1_000,
            turn_ends: 0,
        });
        record.extend(store, &step.target, PRIORITY_TTL);
    }
    is_first
}

/// The milliseconds for which the free object is kept for another process. Ends the caller's own priority.
fn turn_left(store: &mut Store<'_>, step: &Acquire, starving: Option<Starving>) -> Option<u64> {
    let (now, mut record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let mut priority = record.priority.take()?;
    if starving.is_some_and(|starving| u64::from(starving.id) == priority.id) {
        record.extend(store, &step.target, 1);
        return None;
    }
    if priority.turn_ends == 0 {
        (priority.expires, priority.turn_ends) = (now + PRIORITY_TTL * 1_000, now + TURN_US);
        record.priority = Some(priority);
        record.extend(store, &step.target, PRIORITY_TTL);
    }
    (priority.turn_ends > now).then(|| (priority.turn_ends - now).div_ceil(1_000))
}
