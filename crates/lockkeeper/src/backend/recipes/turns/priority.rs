//! The priority, which keeps a slow process from starving on an object that has no queue on the server.
//!
//! Without a queue, a release wakes all waiters, and the one nearest to the server wins every time. So a process that
//! has been losing for a while ([`Starving`]) claims the priority:
//!
//! 1. The process finds the object busy, and its acquire stores the claim in the *yield record*. That helper key is
//!    named after the yield (`yielding.rs`), which keeps its state there too. The claim fails if another process has
//!    waited longer and has the priority, or if a turn (see below) has already started.
//! 2. The holder releases. A faster waiter finds the object free, but gets a busy reply. This starts the starving
//!    process's *turn*, 250 ms during which all other waiters get a busy reply too.
//! 3. The starving process's request arrives and acquires the object, which ends its priority.
//!
//! If the starving process has died or given up, the object stays free and unused for the whole turn. To limit that
//! waste, an unused priority stays in the yield record until two seconds after its turn began, and blocks new claims.
//! So unused turns take at most an eighth of the time.
//!
//! This file is the Rust model for the embedded engine. On Redis, `priority.lua` applies the same rules.

use super::record::{PRIORITY_TTL, Priority, TURN_US, YieldRecord};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{Acquire, Busy, FAIR_MUTEX, Starving};

/// How often the process with the priority retries, in milliseconds. Each retry renews the priority.
const PRIORITY_POLL_INTERVAL: u64 = 1_000;

pub(crate) const PRIORITY_LUA: LuaLibrary = library!("priority.lua", PRIORITY_POLL_INTERVAL);

/// How a caller takes part in priorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PriorityRole {
    /// The caller ignores priorities, and takes a free object even during another process's turn. A try does that,
    /// because it would otherwise fail although no one holds the object.
    Outside,
    /// The caller respects the turn of another process.
    Waiting,
    /// The caller respects the turn of another process, and claims the priority for its own.
    Starving(Starving),
}

fn role_of(step: &Acquire) -> PriorityRole {
    match step.if_busy.starving {
        // The fair mutex has its own queue, and its script does not implement priorities.
        _ if step.target.spec == &FAIR_MUTEX => PriorityRole::Outside,
        // A waiter in the server's queue gets the lock by a hand-off, so it need not claim the priority.
        _ if step.queue_entry().is_some() => PriorityRole::Waiting,
        Some(starving) => PriorityRole::Starving(starving),
        None if step.if_busy.yields => PriorityRole::Waiting,
        None => PriorityRole::Outside,
    }
}

/// Encodes the caller's role as a script argument, which `check_priority` in `priority.lua` receives as `terms`.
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
/// `busy_reply` is what the acquire would reply without priorities: `Some` if the object is busy, and `None` for a
/// grant. The function returns the reply to use, which differs in two cases:
///
/// - The object is busy, and the caller is starving. It claims the priority. If that succeeds, the reply tells it to
///   retry soon enough to renew the priority.
/// - The object is free, but it is the turn of another process. The reply is then busy until the turn ends.
pub(crate) fn check_priority(store: &mut Store<'_>, step: &Acquire, busy_reply: Option<Busy>) -> Option<Busy> {
    let starving = match role_of(step) {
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

/// Stores or renews the priority of a starving process. Returns whether that process now has the priority.
fn claim(store: &mut Store<'_>, step: &Acquire, starving: Starving) -> bool {
    // Server times are in microseconds, while `waited` and `PRIORITY_TTL` are in milliseconds.
    let (now, mut yield_record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let (id, since) = (u64::from(starving.id), now.saturating_sub(starving.waited * 1_000));
    let may_replace = |other: Priority| other.turn_ends.is_none() && (other.id == id || since < other.since);
    let is_first = yield_record.priority.is_none_or(may_replace);
    if is_first {
        yield_record.priority = Some(Priority {
            id,
            since,
            expires: now + PRIORITY_TTL * 1_000,
            turn_ends: None,
        });
        yield_record.extend(store, &step.target, PRIORITY_TTL);
    }
    is_first
}

/// Returns the milliseconds for which the free object is kept for another process, and starts that turn if necessary.
///
/// If the caller has the priority itself, the priority ends, and the result is `None`.
fn turn_left(store: &mut Store<'_>, step: &Acquire, starving: Option<Starving>) -> Option<u64> {
    let (now, mut yield_record) = (store.now.server_time, YieldRecord::read(store, &step.target));
    let mut priority = yield_record.priority.take()?;
    if starving.is_some_and(|starving| u64::from(starving.id) == priority.id) {
        // `take` has removed the priority, so writing the record back ends it.
        yield_record.update(store, &step.target);
        return None;
    }
    // This caller is the first to find the object free, so the turn starts now.
    if priority.turn_ends.is_none() {
        priority.expires = now + PRIORITY_TTL * 1_000;
        priority.turn_ends = Some(now + TURN_US);
        yield_record.priority = Some(priority);
        yield_record.extend(store, &step.target, PRIORITY_TTL);
    }
    let turn_ends = priority.turn_ends?;
    (turn_ends > now).then(|| (turn_ends - now).div_ceil(1_000))
}
