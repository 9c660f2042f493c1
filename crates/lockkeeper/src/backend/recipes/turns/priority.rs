//! The priority, which keeps a slow process from starving on an object that has no queue on the server.
//!
//! Without a queue, a release wakes all waiters, and the one nearest to the server wins every time. So a process that
//! has been losing for a while ([`Starving`]) claims the priority:
//!
//! 1. When its acquire finds the object busy, the process is written into the *yield record*, the helper key that
//!    stores both yields and priorities. That fails if a process that has waited longer is there already, or if a turn
//!    has started.
//! 2. After the release, the first other waiter that finds the object free starts a short *turn*. Until the turn ends,
//!    all other waiters get a busy reply.
//! 3. The starving process acquires the object, which ends its priority.
//!
//! If that process has died or given up, its turn passes unused. The priority then stays in the record until it
//! expires, and no other process can claim it meanwhile. A turn lasts 250 ms, and the priority expires two seconds
//! after the turn began. So unused turns take at most an eighth of the time.

use super::record::{PRIORITY_TTL, Priority, TURN_US, YieldRecord};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, Busy, FAIR_MUTEX, Starving};

/// How often the process with the priority retries, in milliseconds. Each retry renews the priority.
const PRIORITY_POLL_INTERVAL: u64 = 1_000;

/// The same rules in Lua. The constant replaces the placeholder of its name there.
pub(crate) const PRIORITY_LUA: LuaLibrary = library!("priority.lua", PRIORITY_POLL_INTERVAL);

/// How a caller takes part in priorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PriorityRole {
    /// The caller ignores priorities. A try is an example: it would fail although the object is free.
    Outside,
    /// The caller respects the turn of another process.
    Waiting,
    /// The caller respects the turn of another process, and claims the priority for its own.
    Starving(Starving),
}

fn role_of(step: &Acquire) -> PriorityRole {
    match step.starving {
        // The fair mutex has its own queue, and its script does not implement priorities.
        _ if step.target.spec == &FAIR_MUTEX => PriorityRole::Outside,
        // A waiter in the server's queue gets the lock by a hand-off, so it need not claim the priority.
        _ if step.queue_entry().is_some() => PriorityRole::Waiting,
        Some(starving) => PriorityRole::Starving(starving),
        // `yields` is set for a caller that is willing to let other waiters go first.
        None if step.yields => PriorityRole::Waiting,
        None => PriorityRole::Outside,
    }
}

/// Encodes the caller's role as the script argument that `check_priority` in `priority.lua` calls `terms`.
#[cfg(feature = "redis")]
pub(crate) fn priority_terms(step: &Acquire) -> String {
    match role_of(step) {
        PriorityRole::Outside => String::new(),
        PriorityRole::Waiting => "0".to_owned(),
        PriorityRole::Starving(Starving { id, waited }) => format!("{id} {waited}"),
    }
}

/// Applies the priority to an acquire by a caller that is not the holder.
///
/// `busy_reply` is the result of the earlier checks, and `None` if they would grant the object. The function returns
/// the updated result. A free object is reported as busy during the turn of another process. A starving caller that
/// finds the object busy claims the priority.
pub(crate) fn check_priority(store: &mut Store<'_>, step: &Acquire, busy_reply: Option<Busy>) -> Option<Busy> {
    let starving = match role_of(step) {
        // Turns are off on a manual clock, where they would never end.
        _ if !store.has_timed_turns => return busy_reply,
        PriorityRole::Outside => return busy_reply,
        PriorityRole::Waiting => None,
        PriorityRole::Starving(starving) => Some(starving),
    };
    match busy_reply {
        Some(busy) if starving.is_some_and(|starving| claim(store, step, starving)) => Some(Busy {
            retry_after: Some(PRIORITY_POLL_INTERVAL),
            ..busy
        }),
        Some(busy) => Some(busy),
        None => turn_left(store, step, starving).map(|left| Busy::until(Some(left))),
    }
}

/// Records or renews the priority of a starving process. Returns whether that process now has the priority.
fn claim(store: &mut Store<'_>, step: &Acquire, starving: Starving) -> bool {
    let (now, mut record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let (id, since) = (u64::from(starving.id), now.saturating_sub(starving.waited * 1_000));
    // `turn_ends` is 0 until the turn has started. Until then, the same process may renew its priority, and one that
    // has waited longer may take it.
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

/// Returns the milliseconds for which the free object is kept for another process, and starts that turn if necessary.
///
/// If the caller has the priority itself, the priority ends, and the result is `None`.
fn turn_left(store: &mut Store<'_>, step: &Acquire, starving: Option<Starving>) -> Option<u64> {
    let (now, mut record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let mut priority = record.priority.take()?;
    if starving.is_some_and(|starving| u64::from(starving.id) == priority.id) {
        // This writes the record back without the priority, which `take` has removed. `extend` never shortens a TTL, so
        // the minimal 1 ms keeps the current one.
        record.extend(store, &step.target, 1);
        return None;
    }
    // This caller is the first to find the object free, so the turn starts now.
    if priority.turn_ends == 0 {
        (priority.expires, priority.turn_ends) = (now + PRIORITY_TTL * 1_000, now + TURN_US);
        record.priority = Some(priority);
        record.extend(store, &step.target, PRIORITY_TTL);
    }
    (priority.turn_ends > now).then(|| (priority.turn_ends - now).div_ceil(1_000))
}
