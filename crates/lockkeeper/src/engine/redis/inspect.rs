//! What is known of a name, of whatever kind it is.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use redis::{Cmd, Value};

use super::connection::Connection;
use super::hold::run;
use super::reply::{Status, any_text, text, time_left};
use crate::base::name::Name;
use crate::engine::inspection::{Content, Facts, Permits};
use crate::engine::object::{self, MUTEX};
use crate::engine::script::{OPENING, Script};
use crate::engine::{Answer, Holder, NEVER, QueueEntry, QueuedWaiter, Reply, StepError, Target};

pub(super) static INSPECT: LazyLock<Script> = LazyLock::new(|| {
    let parts = [OPENING, object::READ_HOLDS];
    Script::new("inspect", &parts, &[include_str!("scripts/inspect.lua")])
});

/// How many fields of a hash are listed at most: a lock has few, and a peer's big hash must not hold up the server.
const MOST_FIELDS: u32 = 10_000;

pub(super) async fn inspect(connection: &Connection, name: &Name) -> Result<Answer, StepError> {
    let command = inspect_call(name.clone());
    let sent = connection.server.now();
    run(connection, &INSPECT, &command, sent, |told| {
        (told.status == Status::Done).then_some(())?;
        let facts = read(told.rest, told.server_time / 1000)?;
        Some(Reply::Inspected(object::inspect(name, facts)))
    })
    .await
}

pub(super) fn inspect_call(name: Name) -> Cmd {
    let target = Target::new(&MUTEX, name);
    let name = target.name.as_str();
    let mut command = INSPECT.call(11, 1, 11 * name.len() + 280);
    command
        .arg(name)
        .arg(&target.token_key)
        .arg(&target.peer_token_key)
        .arg(target.fair_queue_key())
        .arg(target.timeout_key())
        .arg(target.writers_key())
        .arg(target.hold_key_base())
        .arg(target.permits_key())
        .arg(target.number_record_key())
        .arg(target.barrier_parties_key())
        .arg(&target.queue_key)
        .arg(MOST_FIELDS);
    command
}

/// Takes the reply of the script apart; `now` is its time in milliseconds.
fn read(rest: &[Value], now: u64) -> Option<Facts> {
    let [
        kind,
        left,
        record,
        peer,
        content,
        fair_queue,
        writers,
        read_holds,
        number_kind,
        Value::Int(held),
        Value::Int(ended),
        permits,
        parties,
        queue,
    ] = rest
    else {
        return None;
    };
    let mut holders = timed(permits, now, hex)?;
    holders.sort();
    let permits = Permits {
        held: *held,
        ended: *ended,
        holders: holders.into_iter().map(|(id, left)| Holder::new(id, left)).collect(),
    };
    let mut parties = waiting(parties, now)?;
    parties.sort_by(|one, next| one.owner.cmp(&next.owner));
    Some(Facts {
        time_left: time_left(left),
        token: last_token(record).max(last_token(peer)),
        number_kind: Some(any_text(number_kind)).filter(|kind| !kind.is_empty()),
        permits: (*held >= 0).then_some(permits),
        read_holds: read_holds_of(content, read_holds)?,
        queue: queued(queue)?,
        fair_queue: waiting(fair_queue, now)?,
        writers: waiting(writers, now)?,
        parties,
        content: content_of(text(kind)?, content),
    })
}

fn content_of(kind: &str, content: &Value) -> Content {
    match (kind, content.as_map_iter()) {
        ("none", _) => Content::Nothing,
        ("string", _) => Content::Text(any_text(content)),
        ("hash", Some(fields)) => Content::Fields(
            fields
                .map(|(field, value)| (any_text(field), any_text(value)))
                .collect(),
        ),
        // A hash that is too large for a lock comes without its fields.
        ("hash", None) => Content::Other("hash"),
        (kind, _) => {
            let known = ["list", "set", "zset", "stream"]
                .into_iter()
                .find(|known| *known == kind);
            Content::Other(known.unwrap_or("value of a module"))
        }
    }
}

/// How long the longest read hold of each holder has left. There is a number for each field of the hash.
fn read_holds_of(fields: &Value, left: &Value) -> Option<BTreeMap<String, Option<u64>>> {
    let left = left.as_sequence()?.iter().map(time_left);
    let owners = fields
        .as_map_iter()
        .into_iter()
        .flatten()
        .map(|(owner, _)| any_text(owner));
    Some(owners.zip(left).collect())
}

/// Members of a sorted set with the milliseconds until their moments, which may be written with an exponent; `None` for one that never
/// comes, or is not on record.
fn timed(pairs: &Value, now: u64, member: fn(&Value) -> String) -> Option<Vec<(String, Option<u64>)>> {
    let pairs = pairs.as_sequence()?.chunks(2);
    pairs
        .map(|pair| {
            let [name, moment] = pair else { return None };
            let moment = text(moment).and_then(|moment| moment.parse::<f64>().ok());
            let moment = moment.and_then(|moment| format!("{:.0}", moment.max(0.0)).parse::<u64>().ok());
            let left = moment.filter(|moment| *moment < NEVER.unsigned_abs());
            Some((member(name), left.map(|moment| moment.saturating_sub(now))))
        })
        .collect()
}

fn waiting(pairs: &Value, now: u64) -> Option<Vec<QueuedWaiter>> {
    let waiter = |(owner, time_left)| QueuedWaiter::new(owner, time_left);
    Some(timed(pairs, now, any_text)?.into_iter().map(waiter).collect())
}

/// The processes in the queue of a mutex.
fn queued(entries: &Value) -> Option<Vec<QueuedWaiter>> {
    let entries = entries.as_sequence()?.iter().map(any_text);
    let waiters = entries.filter_map(|entry| QueueEntry::read(&entry).map(|(owner, _)| QueuedWaiter::of(&owner)));
    Some(waiters.collect())
}

/// The id of a permit, which Java keeps as bytes.
fn hex(id: &Value) -> String {
    match id {
        Value::BulkString(id) => id.iter().map(|byte| format!("{byte:02x}")).collect(),
        other => any_text(other),
    }
}

/// The number at the beginning of a record or of Redisson's token; `None` where there is none, or none below 2^53.
fn last_token(value: &Value) -> Option<u64> {
    let number = text(value)?.split(' ').next()?;
    let is_plain = number.bytes().all(|byte| byte.is_ascii_digit());
    is_plain
        .then_some(number)?
        .parse()
        .ok()
        .filter(|token| *token < 1 << 53)
}
