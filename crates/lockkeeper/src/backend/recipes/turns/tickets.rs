//! The ticket queue, in which waiters take turns if a release cannot hand the object off to them.
//!
//! The queue is a sorted set of tickets, `<permits> <id>`, scored by their numbers. It can refuse a free object, but
//! never grants one, so exclusion does not depend on it. A waiter remembers its number, and each of its requests stores
//! the ticket again. The queue may therefore be lost at any time, and that is how it gets rid of dead waiters: the
//! whole key expires unless the *head*, the waiter with the lowest number, keeps asking.
//!
//! `ARCHITECTURE.md` has the whole picture, `engine/ticket_timing.rs` has the times, and `rwlock/order.rs` adds the
//! readers. This file is the Rust model of `tickets.lua`.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::RELEASED;
use crate::backend::recipes::store::{Store, signed};
use crate::engine::ticket_timing::{BINDS_AFTER_US, HEAD_POLL_MS, TICKETS_TTL_MS, TURN_MS};
use crate::engine::{Acquire, Busy, Rank, ReturnTicket, Ticket, TicketRole};

/// Another client may have stored any score. Up to this one, Lua counts exactly.
const MAX_TICKET_NUMBER: i64 = 1 << 52;

pub(crate) const TICKETS_LUA: LuaLibrary = library!(
    "tickets.lua",
    HEAD_POLL_MS,
    TICKETS_TTL_MS,
    TURN_MS,
    BINDS_AFTER_US,
    MAX_TICKET_NUMBER
);

impl Ticket {
    /// The ticket as a member of the sorted set.
    pub(crate) fn member(&self) -> String {
        format!("{} {}", self.permits, self.id.as_str())
    }
}

/// The permits that an object has left, and those that the caller needs. A lock counts as one permit.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) available: i64,
    pub(crate) wanted: i64,
}

impl Demand {
    pub(crate) fn of_lock(busy_reply: Option<Busy>) -> Self {
        Self {
            available: i64::from(busy_reply.is_none()),
            wanted: 1,
        }
    }
}

/// Applies the queue to an acquire by a caller that is not the holder. Returns `None` if the caller may acquire.
///
/// `busy_reply` is the result without the queue.
pub(crate) fn take_turn(
    store: &mut Store<'_>,
    key: &str,
    role: &TicketRole,
    busy_reply: Option<Busy>,
    Demand { available, wanted }: Demand,
) -> Option<Busy> {
    if *role == TicketRole::Ignores {
        return busy_reply;
    }
    let first = numbers(store, key).next();
    if first.is_none() && (busy_reply.is_none() || *role == TicketRole::Respects) {
        return busy_reply;
    }

    let head_permits = head_permits(store, key);
    let own = role.ticket().map(|ticket| (ticket, number_for(store, key, ticket)));
    if let Some((ticket, number)) = own
        && !store_ticket(store, key, ticket, number)
    {
        return busy_reply;
    }

    // Each waiter ahead counts as one permit, and only the head reserves all of its own.
    let ahead = count_ahead(store, key, role.ticket());
    let reserved = if ahead == 0 { 0 } else { head_permits + ahead - 1 };

    let now = store.now.server_time;
    let binds = store.has_timed_turns && first.is_some_and(|first| now.abs_diff(first) >= BINDS_AFTER_US);
    if busy_reply.is_none() && (!binds || available >= reserved + wanted) {
        if let Some(ticket) = role.ticket() {
            remove_ticket(store, key, ticket);
        }
        return None;
    }

    // If permits are left, the head may be dead, and no signal would announce the expiry of the queue.
    let retry_after_ms = if ahead == 0 {
        store.clamp_ttl(key, TICKETS_TTL_MS, TICKETS_TTL_MS);
        Some(HEAD_POLL_MS)
    } else if available >= head_permits {
        Some(cut_ttl(store, key, TURN_MS) + 1)
    } else if available > 0 {
        Some(cut_ttl(store, key, TICKETS_TTL_MS) + 1)
    } else {
        None
    };

    // A waiter sends one signal when it leaves or releases, however many permits it wants.
    let signals = ahead + 1 - available.max(0);
    Some(Busy {
        retry_after_ms,
        rank: own.map(|(_, number)| rank(store, number, signals)),
        ..busy_reply.unwrap_or(Busy::until(None))
    })
}

/// Like [`take_turn`], for an exclusive lock.
pub(crate) fn take_turn_at_lock(store: &mut Store<'_>, step: &Acquire, busy_reply: Option<Busy>) -> Option<Busy> {
    let demand = Demand::of_lock(busy_reply);
    take_turn(store, step.target.tickets_key(), &step.ticket_role, busy_reply, demand)
}

/// Removes the ticket of a waiter that leaves, and sends the signal that those behind it expect of it.
pub(crate) fn return_ticket(store: &mut Store<'_>, ReturnTicket { target, ticket }: &ReturnTicket) {
    let key = target.own_tickets_key();
    let Some(number) = remove_ticket(store, &key, ticket) else {
        return;
    };

    // Readers that wait together share a number, and only the last of them signals.
    if store.count_scores(&key, number..=number) == 0 {
        store.publish(target.channel(), RELEASED);
    }
}

/// The numbers of all tickets, lowest first.
pub(crate) fn numbers<'a>(store: &'a mut Store<'_>, key: &str) -> impl DoubleEndedIterator<Item = u64> + use<'a> {
    let tickets = store.sorted(key);
    tickets.map(|(score, _)| score.clamp(0, MAX_TICKET_NUMBER).unsigned_abs())
}

/// The lowest number from `arrival` on that puts a ticket behind all others.
pub(crate) fn last_number_from(store: &mut Store<'_>, key: &str, arrival: u64) -> u64 {
    arrival.max(numbers(store, key).next_back().unwrap_or(0) + 1)
}

/// The number that a ticket has, or would get now.
pub(crate) fn number_for(store: &mut Store<'_>, key: &str, ticket: &Ticket) -> u64 {
    let arrival = store
        .now
        .server_time
        .saturating_sub(ticket.waited_ms.saturating_mul(1_000));
    ticket.number.unwrap_or_else(|| last_number_from(store, key, arrival))
}

/// Returns whether the ticket was stored. If the key has another type, its waiter does without the queue.
pub(crate) fn store_ticket(store: &mut Store<'_>, key: &str, ticket: &Ticket, number: u64) -> bool {
    if store.check_kind(key, "zset").is_err() {
        return false;
    }

    store.add_score(key, ticket.member(), signed(number), |_, new| new);
    true
}

/// Removes a ticket, and returns its score. If it was the head, its turn ends, and the queue lives on for the next one.
pub(crate) fn remove_ticket(store: &mut Store<'_>, key: &str, ticket: &Ticket) -> Option<i64> {
    let is_head = count_ahead(store, key, Some(ticket)) == 0;
    let score = store.remove_score(key, &ticket.member())?;
    if is_head {
        store.extend(key, TICKETS_TTL_MS);
    }
    Some(score)
}

/// Makes a queue expire within `most_ms`, and returns its TTL. A later call does not restart that time.
pub(crate) fn cut_ttl(store: &mut Store<'_>, key: &str, most_ms: u64) -> u64 {
    let left = store.ttl(key).map_or(most_ms, |left| left.min(most_ms));
    let now = store.now;
    if let Some(entry) = store.get(key) {
        entry.shorten(now, most_ms);
    }
    left
}

/// On a manual clock, a waiter asks after each signal, because no timer would make up for one that never comes.
pub(crate) fn rank(store: &Store<'_>, number: u64, signals: i64) -> Rank {
    let signals = if store.has_timed_turns { signals.max(1) } else { 1 };
    Rank {
        number,
        signals: signals.unsigned_abs(),
    }
}

/// Counts the tickets before `own`, or all of them if that is not stored.
fn count_ahead(store: &mut Store<'_>, key: &str, own: Option<&Ticket>) -> i64 {
    let Some(tickets) = store.scores(key) else { return 0 };
    let rank = own.and_then(|own| tickets.rank(&own.member()));
    signed(rank.unwrap_or(tickets.len()))
}

fn head_permits(store: &mut Store<'_>, key: &str) -> i64 {
    let head = store.sorted(key).next();
    let permits = head.and_then(|(_, head)| head.split_once(' ')?.0.parse::<u32>().ok());
    permits.map_or(1, |permits| permits.max(1).into())
}
