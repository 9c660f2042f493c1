//! Works out which object is stored under a name, and who holds it or waits for it.
//!
//! An inspection gets only a name, so it must recognise the kind of object from the stored keys. The Redis engine and
//! the embedded engine each read those keys into a [`StoredKeys`], and then call the same code here.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{barrier, election, rwlock};
use crate::backend::recipes::stored::{
    BARRIER_MODE, ELECTION_MODE, GrantRecord, KeyContent, LeasedPermits, READ_MODE, StoredKeys, WRITE_MODE,
    grant_field, is_data, note_of, parse_counter,
};
use crate::base::kind::ObjectKind;
use crate::base::owner::{has_owner_shape, is_writing, may_be_plain, process_of};
use crate::base::random::HashSet;
use crate::base::token::Token;
use crate::engine::{Holder, Inspection, Layout, all_specs};

/// Interprets the keys of one name.
pub(crate) fn inspect(mut stored: StoredKeys) -> Inspection {
    let grant = take_grant(&mut stored.content).or(stored.grant);
    let token = grant.map(GrantRecord::last).max(stored.peer_token).map(Token::new);
    let age = grant.and_then(|grant| stored.server_time.checked_sub(grant.since));
    let mark = stored.mark;
    let note = std::mem::take(&mut stored.note);
    let ticket_holders = ticket_holders(&stored);

    let mut found = match &stored.content {
        KeyContent::Nothing => waited_for(stored),
        KeyContent::Other(kind) => Inspection::of_kind(ObjectKind::Other(kind)),
        KeyContent::Text(text) => match number(text, &stored) {
            Some(found) => found,
            None => lock(Layout::Plain, vec![Holder::new(text.clone(), stored.time_left)], stored),
        },
        KeyContent::Fields(fields) => {
            let found = match fields.get("mode").map(String::as_str) {
                None => holders(fields, stored.time_left).map(|holders| lock(Layout::Redisson, holders, stored)),
                Some(READ_MODE | WRITE_MODE) => rwlock::inspect(fields, &stored),
                Some(ELECTION_MODE) => election::inspect(fields, &stored, grant),
                Some(BARRIER_MODE) => barrier::inspect(fields, &stored),
                // The hash belongs to an application, which happens to use a field `mode` too.
                Some(_) => None,
            };
            found.unwrap_or_else(|| Inspection::of_kind(ObjectKind::Other("hash")))
        }
    };
    found.waiting.extend(ticket_holders);

    // `age` comes from the grant record, which only Lockkeeper's exclusive holds write. If the lock is held by a
    // reader, as a semaphore's permit, or by a client of another library, any grant record is left over from an earlier
    // hold. Those holders therefore get no age.
    let is_shared = matches!(found.kind, Some(ObjectKind::RwLock | ObjectKind::Semaphore));
    for holder in &mut found.holders {
        holder.note = note_of(holder, &note);
        // `process_of` recognises only Lockkeeper's owner ids.
        if (holder.writes || !is_shared) && process_of(&holder.owner).is_some() {
            holder.held_for = age.map(Duration::from_micros);
        }
    }

    Inspection {
        token: found.token.or(token),
        may_be_data: may_be_data(&found),
        ..found.with_mark(mark)
    }
}

/// Whether a key that looks like a lock may be application data.
///
/// Any string looks like a plain mutex, and any hash of numbers like a mutex in Redisson's layout. For example, the
/// hash `{apples: 3}` with a TTL reads as a mutex that the owner `apples` has locked three times. So a key is suspect
/// in these cases:
///
/// - A supposed holder does not look like an owner id that a lock library writes.
/// - A mutex does not have exactly one holder.
/// - A read-write lock has neither holders nor waiters.
pub(crate) fn may_be_data(found: &Inspection) -> bool {
    let are_owners = || found.holders.iter().all(|holder| has_owner_shape(&holder.owner));
    let is_plain = |holder: &Holder| may_be_plain(&holder.owner, holder.time_left.is_some());
    match found.kind {
        Some(ObjectKind::Mutex) if found.layout == Some(Layout::Plain) => !found.holders.iter().all(is_plain),
        Some(ObjectKind::Mutex) => found.holders.len() != 1 || !are_owners(),
        Some(ObjectKind::RwLock) => !are_owners() || found.holders.len() + found.waiting.len() == 0,
        _ => false,
    }
}

/// Removes the grant record from the fields of a hash, and returns it. The field would otherwise be read as a holder.
///
/// It is the field `<owner id>:token`, where `<owner id>` is another field of the same hash.
fn take_grant(content: &mut KeyContent) -> Option<GrantRecord> {
    let KeyContent::Fields(fields) = content else {
        return None;
    };
    let mut candidates = fields.keys().map(|owner| grant_field(owner));
    let field = candidates.find(|field| fields.contains_key(field))?;
    GrantRecord::parse(&fields.remove(&field)?)
}

/// Inspects a name whose main key does not exist. A free fair mutex or read-write lock may still have waiters.
fn waited_for(stored: StoredKeys) -> Inspection {
    let kind = if !stored.fair_queue.is_empty() {
        Some(ObjectKind::FairMutex)
    } else if stored.tickets.iter().any(|ticket| is_writing(ticket)) {
        Some(ObjectKind::RwLock)
    } else {
        None
    };

    Inspection {
        kind,
        waiting: stored.fair_queue,
        ..Inspection::default()
    }
}

/// The waiters that have a ticket. Each waiting reader has its own, but a process is listed only once for them.
fn ticket_holders(stored: &StoredKeys) -> Vec<Holder> {
    let mut waiters: Vec<_> = stored.tickets.iter().filter_map(|ticket| waiter_of(ticket)).collect();

    let mut reading = HashSet::default();
    for reader in stored.reader_tickets.iter().filter_map(|ticket| waiter_of(ticket)) {
        if reading.insert(process_of(&reader.owner)) {
            waiters.push(reader);
        }
    }
    waiters
}

fn waiter_of(ticket: &str) -> Option<Holder> {
    let (_permits, id) = ticket.split_once(' ')?;
    Some(Holder {
        writes: is_writing(id),
        ..Holder::new(id.to_owned(), None)
    })
}

/// Reads each field of a hash as an owner id, and its value as how often that re-entrant owner has locked it.
///
/// Returns `None` if the hash is not a lock.
fn holders(fields: &BTreeMap<String, String>, time_left: Option<u64>) -> Option<Vec<Holder>> {
    // A hash without expiry is more likely application data. It counts as a lock only if it has exactly one field, with
    // a positive count.
    if time_left.is_none() && is_data(fields) {
        return None;
    }

    let holder = |(owner, holds): (&String, &String)| {
        Some(Holder {
            holds: holds.parse().ok()?,
            ..Holder::new(owner.clone(), time_left)
        })
    };
    fields.iter().map(holder).collect()
}

/// Describes a held mutex with its waiters.
fn lock(layout: Layout, holders: Vec<Holder>, stored: StoredKeys) -> Inspection {
    // A fair mutex has the same hash as an ordinary one, but keeps its waiters in another helper key. So a fair mutex
    // without waiters is reported as an ordinary one.
    let (kind, waiting) = match stored.fair_queue {
        waiting if !waiting.is_empty() => (ObjectKind::FairMutex, waiting),
        _ => (ObjectKind::Mutex, stored.queue),
    };
    Inspection {
        layout: Some(layout),
        holders,
        waiting,
        ..Inspection::of_kind(kind)
    }
}

/// Inspects a string as the counter of a semaphore or latch. Returns `None` if it is not such a counter.
///
/// A number can also be a plain mutex, because an application's own `SET name 4711 NX PX ...` may use a number as the
/// owner id. So a number with a TTL counts as a lock, unless a helper key shows that it is a counter. That key is
/// either the kind record, or a semaphore's list of leased permits.
fn number(text: &str, stored: &StoredKeys) -> Option<Inspection> {
    let is_known = stored.permits.is_some() || stored.number_kind.is_some();
    if text.parse::<i64>().is_err() || !is_known && stored.time_left.is_some() {
        return None;
    }

    // Redisson's counting semaphore and latch have neither of these helper keys. They cannot be told apart, and are
    // reported as `Number`.
    let mut kinds = all_specs().map(|spec| spec.kind);
    let kind = match &stored.permits {
        Some(_) => ObjectKind::Semaphore,
        None => kinds
            .find(|kind| stored.number_kind.as_deref() == Some(kind.name()))
            .unwrap_or(ObjectKind::Number),
    };

    let none = LeasedPermits::default();
    let permits = stored.permits.as_ref().unwrap_or(&none);
    let mut found = Inspection::of_kind(kind);
    found.holders.clone_from(&permits.holders);

    let number = parse_counter(text);
    match kind {
        ObjectKind::Semaphore => {
            // Expired permits are available, although the stored counter does not include them yet.
            found.counts.available_permits = number.map(|number| number + permits.expired);
            found.counts.acquired_permits = number.and(Some(permits.held));
        }
        ObjectKind::CountingSemaphore => found.counts.available_permits = number,
        _ => found.counts.number = number,
    }
    Some(found)
}
