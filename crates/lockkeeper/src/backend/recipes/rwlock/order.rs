//! The order between the readers and the writers of a read-write lock.
//!
//! Redisson admits a reader whenever no writer holds the lock, so a steady stream of readers can block writers forever.
//! Lockkeeper's callers take turns instead. Writers wait in the ticket queue (`turns/tickets.rs`), and readers have a
//! second set of tickets. A reader enters unless a writer has a lower number, and the reverse. Readers that wait at the
//! same time form a *group* with one number, so that they enter together. Redisson's callers ignore both sets.

use super::hash::RwLockHash;
use crate::backend::recipes::store::{Store, signed};
use crate::backend::recipes::turns::tickets::{
    Demand, cut_ttl, last_number_from, number_for, numbers, rank, store_ticket, take_turn,
};
use crate::engine::ticket_timing::{HEAD_POLL_MS, READERS_TTL_MS, TICKETS_TTL_MS, TURN_MS};
use crate::engine::{Acquire, Busy, Rank, Target, Ticket, TicketRole};

/// Returns the busy reply for a reader that does not hold the lock yet, or `None` if it may enter.
pub(super) fn reader_turn(store: &mut Store<'_>, step: &Acquire, lock: Option<&RwLockHash>) -> Option<Busy> {
    let target = &*step.target;
    let ticket = step.ticket_role.ticket();
    let mut busy = Busy::until(lock.and_then(|lock| lock.time_left));

    if !lock.is_some_and(|lock| lock.writes) {
        let own = ticket.and_then(|ticket| ticket.number).unwrap_or(u64::MAX);
        if first_writer(store, target).is_none_or(|writer| writer >= own) {
            return None;
        }

        // That writer may be dead, and no signal would announce the expiry of its ticket. A reader does not cut that
        // time to one turn, or a stream of readers would starve a distant writer.
        busy.retry_after_ms = Some(cut_ttl(store, target.tickets_key(), TICKETS_TTL_MS) + 1);
    }

    if let Some(ticket) = ticket {
        busy.rank = enqueue_reader(store, target, ticket, lock);
    }
    Some(busy)
}

fn enqueue_reader(store: &mut Store<'_>, target: &Target, ticket: &Ticket, lock: Option<&RwLockHash>) -> Option<Rank> {
    let readers = target.readers_key();
    let writers = target.tickets_key();

    // A group that may already enter takes no newcomers, or it would never end.
    let last_group = numbers(store, &readers).next_back();
    let is_written = lock.is_some_and(|lock| lock.writes);
    let first_writer = first_writer(store, target);
    let open_group = last_group.filter(|group| is_written || first_writer.is_some_and(|writer| writer < *group));

    // A higher number than a newcomer's means that the clock has stepped back. All later writers would overtake it.
    let newest = last_number_from(store, writers, store.now.server_time);
    let number = ticket.number.or(open_group).map_or(newest, |number| number.min(newest));

    if !store_ticket(store, &readers, ticket, number) {
        return None;
    }
    if last_group.is_none() {
        store.extend(&readers, READERS_TTL_MS);
    }

    let writers_ahead = store.count_scores(writers, i64::MIN..=signed(number) - 1);
    Some(rank(store, number, signed(writers_ahead) + i64::from(lock.is_some())))
}

/// Removes the ticket of a reader that has entered, unless others will enter with it.
///
/// The key's TTL stays as it is. If each reader extended it, the ticket of a dead one would never expire.
pub(super) fn reader_entered(store: &mut Store<'_>, step: &Acquire) {
    if let Some(ticket) = step.ticket_role.ticket().filter(|ticket| !ticket.is_shared) {
        store.remove_score(&step.target.readers_key(), &ticket.member());
    }
}

/// Returns the busy reply for a writer, or `None` if it may enter. `held` is the lock if it has a live holder.
pub(super) fn writer_turn(store: &mut Store<'_>, step: &Acquire, held: Option<&RwLockHash>) -> Option<Busy> {
    let target = &*step.target;
    let role = match &step.ticket_role {
        TicketRole::JoinsBehindReaders(_) if held.is_none_or(|lock| lock.writes) => &TicketRole::Ignores,
        role => role,
    };

    let busy_reply = match held {
        Some(lock) => Some(Busy::until(lock.time_left)),
        None if are_readers_next(store, target, role) => {
            Some(Busy::until(Some(cut_ttl(store, &target.readers_key(), TURN_MS))))
        }
        None => None,
    };
    let mut busy = take_turn(
        store,
        target.tickets_key(),
        role,
        busy_reply,
        Demand::of_lock(busy_reply),
    )?;

    // Overlapping readers send no signal, so only a poll restores an expired queue.
    if *role != TicketRole::Ignores {
        busy.retry_after_ms.get_or_insert(HEAD_POLL_MS);
    }
    Some(busy)
}

/// Whether a group of readers is ahead of all writers, including the caller.
fn are_readers_next(store: &mut Store<'_>, target: &Target, role: &TicketRole) -> bool {
    if *role == TicketRole::Ignores || !store.has_timed_turns {
        return false;
    }
    let Some(readers) = numbers(store, &target.readers_key()).next() else {
        return false;
    };

    let own = role
        .ticket()
        .map(|ticket| number_for(store, target.tickets_key(), ticket));
    let mut writers = first_writer(store, target).into_iter().chain(own);
    writers.all(|writer| readers < writer)
}

/// The number of the first waiting writer.
fn first_writer(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    numbers(store, target.tickets_key()).next()
}
