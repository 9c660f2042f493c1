//! Converts the library's `Inspection` of a lock into the report that the CLI prints and the console sends.
//!
//! The serialized form of these types is the output of `--json`.

use lockkeeper::{Holder, Inspection, Layout, ObjectKind};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

/// The state of a lock or synchronizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockState {
    /// At least one holder.
    Held,
    /// Held or free, depending on nodes of a quorum that have not replied.
    Unknown,
    /// No holder.
    Free,
    /// The key exists, but its kind has no holders. A latch is an example.
    Set,
}

/// One holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct HolderReport {
    /// The owner id on the server. It is the hash for a foreign key, whose id may be the application's data, and for
    /// a detached hold, whose id is its secret.
    pub(crate) owner: String,
    /// The hold count. It exceeds 1 if the client counts re-entry on the server, as Redisson does.
    pub(crate) holds: u64,
    /// The time left in milliseconds, or `None` if the key has no expiry or the time of its session is unknown.
    pub(crate) ttl_ms: Option<u64>,
    /// The hash of the owner id, as in the holder's log.
    pub(crate) owner_hash: String,
    /// The holder's process, if it is known.
    pub(crate) process: Option<ProcessReport>,
    /// The age of the hold in milliseconds, if it is known.
    pub(crate) held_ms: Option<u64>,
    /// Whether the process is connected. `None` if that is unknown, or if the hold has expired.
    pub(crate) connected: Option<bool>,
    /// Whether this is a reader whose lease has ended. Redis lists it for as long as other readers hold the lock.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) expired: bool,
    /// Whether the hold belongs to no process.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) detached: bool,
    /// The note of a detached hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
    /// A description of the process, the hold's age and the connection, for the text output.
    #[serde(skip)]
    pub(crate) description: String,
    /// The session, or on etcd the lease, with which the hold ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) session: Option<String>,
    /// Milliseconds since that session was renewed, if the store reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) renewed_ms: Option<u64>,
    /// Whether that session has missed its renewals, as after a crash.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overdue: bool,
    /// The address that a holder of another library has stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<IpAddr>,
    /// `read` or `write`, for a read-write lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mode: Option<&'static str>,
    /// The leader's candidate name, for an election.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) candidate: Option<String>,
}

/// The process of a holder or a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ProcessReport {
    /// The host name.
    pub(crate) host: String,
    /// The process id.
    pub(crate) pid: u32,
    /// The client name, or the name of the executable.
    pub(crate) program: String,
}

/// One waiter that is recorded on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct WaiterReport {
    /// The waiter's owner id.
    pub(crate) owner: String,
    /// Milliseconds until the waiter's entry expires, unless the waiter refreshes it.
    pub(crate) ttl_ms: Option<u64>,
    /// The waiter's process, if it is known.
    pub(crate) process: Option<ProcessReport>,
    /// A description of the waiter's process, for the text output.
    #[serde(skip)]
    pub(crate) description: Option<String>,
}

/// A lock as found on the server. The order of the fields is the order in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct LockReport {
    /// The lock's name.
    pub(crate) name: String,
    /// The kind of object, or `None` if the key does not exist.
    #[serde(serialize_with = "as_text")]
    pub(crate) kind: Option<ObjectKind>,
    /// `redisson` or `plain`. `None` for a free lock, and on other stores than Redis.
    pub(crate) layout: Option<String>,
    /// The lock's state.
    pub(crate) state: LockState,
    /// If the state is unknown, the addresses of the nodes that have not replied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) silent_nodes: Vec<String>,
    /// The current holders.
    pub(crate) holders: Vec<HolderReport>,
    /// The waiters that are recorded on the server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) waiters: Vec<WaiterReport>,
    /// Whether the number of waiters is unknown, because `waiters` usually lacks some or all of them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) waiters_unknown: bool,
    /// Counters specific to the kind, such as `available` permits.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) counts: BTreeMap<&'static str, i64>,
    /// The mark of a job: the latest scheduled time whose run is recorded, as an RFC 3339 time in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mark: Option<String>,
    /// For a job without a mark, the first scheduled time since it was deployed. Only `show` reads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_due: Option<String>,
    /// The failed tries of a job's scheduled time whose run is not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_tries: Option<FailedTriesReport>,
    /// The last fencing token given out, if it is still known.
    pub(crate) token: Option<u64>,
}

/// How often a job has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct FailedTriesReport {
    /// The scheduled time, as an RFC 3339 time in UTC.
    due: String,
    count: u32,
}

impl fmt::Display for FailedTriesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.count == 1 { "try" } else { "tries" };
        write!(f, "{} failed {noun} for {}", self.count, self.due)
    }
}

impl LockReport {
    /// Adds that the name is a job that has not run yet.
    pub(crate) fn with_first_due(self, time: Option<SystemTime>) -> Self {
        Self {
            kind: self.kind.or(time.map(|_| ObjectKind::Job)),
            first_due: time.map(in_utc),
            ..self
        }
    }

    /// The number of holders. It exceeds the length of `holders` if a semaphore has too many permits to list.
    pub(crate) fn holder_count(&self) -> usize {
        let acquired = self
            .counts
            .get("acquired")
            .and_then(|count| usize::try_from(*count).ok());
        self.holders.len().max(acquired.unwrap_or(0))
    }
}

#[expect(clippy::ref_option, reason = "serde passes it like that")]
fn as_text<S: Serializer>(kind: &Option<ObjectKind>, serializer: S) -> Result<S::Ok, S::Error> {
    kind.map(|kind| kind.to_string()).serialize(serializer)
}

fn process_of(holder: &Holder) -> Option<ProcessReport> {
    holder.process.clone().map(|process| ProcessReport {
        host: process.host,
        pid: process.pid,
        program: process.program,
    })
}

/// Formats a time in whole seconds, as in `2027-01-10T02:00:00Z`.
pub(crate) fn in_utc(time: SystemTime) -> String {
    jiff::Timestamp::try_from(time).map_or_else(|_| format!("{time:?}"), |time| format!("{time:.0}"))
}

fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn is_expired_reader(found: &Inspection, holder: &Holder) -> bool {
    let is_reader = found.kind == Some(ObjectKind::RwLock) && !holder.writes;
    is_reader && holder.session.is_none() && holder.time_left == Some(Duration::ZERO)
}

/// A healthy session is renewed six times within its timeout, so after a third of it two renewals are missing.
fn is_overdue(holder: &Holder) -> bool {
    match (&holder.session, holder.time_left) {
        (Some(_), Some(left)) => left.is_zero() || holder.since_renewal.is_some_and(|since| since * 2 > left),
        _ => false,
    }
}

/// Only the stores with sessions record every standby of an election. Redis records one once it has seen a term start
/// or end, and Kubernetes never does.
fn may_have_unlisted_standbys(found: &Inspection) -> bool {
    found.kind == Some(ObjectKind::Election) && found.holders.iter().any(|leader| leader.session.is_none())
}

/// Converts an inspection into the report that is printed.
pub(crate) fn report(found: &Inspection) -> LockReport {
    let is_foreign = found.is_foreign();
    let holders = found
        .holders
        .iter()
        .map(|holder| holder_report(found, holder.clone(), is_foreign));

    let waiters = found.waiting.iter().map(|waiter| WaiterReport {
        owner: waiter.owner.clone(),
        ttl_ms: waiter.time_left.map(milliseconds),
        process: process_of(waiter),
        description: waiter.process.as_ref().map(ToString::to_string),
    });

    LockReport {
        name: found.name.clone(),
        kind: found.kind,
        layout: found.layout.map(|layout| layout_name(layout).to_owned()),
        state: state_of(found),
        silent_nodes: silent_nodes_of(found),
        holders: holders.collect(),
        waiters: waiters.collect(),
        waiters_unknown: may_have_unlisted_standbys(found),
        counts: counts_of(found),
        mark: found.mark.map(in_utc),
        first_due: None,
        failed_tries: found.failed_tries.map(|tries| FailedTriesReport {
            due: in_utc(tries.due),
            count: tries.count,
        }),
        token: found.token.map(lockkeeper::Token::get),
    }
}

fn holder_report(found: &Inspection, mut holder: Holder, is_foreign: bool) -> HolderReport {
    // "Not connected" invites a forced unlock, which would end only the holds of the live readers.
    let expired = is_expired_reader(found, &holder);
    if expired && let Some(process) = &mut holder.process {
        process.connected = None;
    }

    let connected = holder.process.as_ref().and_then(|process| process.connected);
    let detached = holder.is_detached();
    let description = if expired {
        format!("{holder}, expired")
    } else if connected.is_none() && holder.session.is_none() && !detached {
        format!("{holder}, connection unknown")
    } else {
        holder.to_string()
    };

    let owner_hash = holder.owner_hash();
    let is_rwlock = found.kind == Some(ObjectKind::RwLock);
    HolderReport {
        process: process_of(&holder),
        overdue: !detached && is_overdue(&holder),
        owner: if is_foreign || detached {
            owner_hash.clone()
        } else {
            holder.owner
        },
        holds: holder.holds,
        ttl_ms: holder.time_left.map(milliseconds),
        owner_hash,
        held_ms: holder.held_for.map(milliseconds),
        renewed_ms: holder.since_renewal.map(milliseconds),
        connected,
        expired,
        detached,
        note: holder.note,
        description,
        // A detached hold's session is only the means by which it expires.
        session: holder.session.filter(|_| !detached),
        address: holder.address,
        mode: is_rwlock.then_some(if holder.writes { "write" } else { "read" }),
        candidate: found.candidate.clone(),
    }
}

fn state_of(found: &Inspection) -> LockState {
    if found.is_held() {
        LockState::Held
    } else if found.is_undecided() {
        LockState::Unknown
    } else if found.kind.is_none_or(ObjectKind::has_holders) {
        LockState::Free
    } else {
        LockState::Set
    }
}

/// The nodes that leave the state unknown. Otherwise none, or `watch` would report every lock when a node fails.
fn silent_nodes_of(found: &Inspection) -> Vec<String> {
    if !found.is_undecided() {
        return Vec::new();
    }

    let silent = found.nodes.iter().filter(|node| node.holders.is_none());
    silent.map(|node| node.address.clone()).collect()
}

/// The numbers that the inspected kind of object has, under their names in the output.
fn counts_of(found: &Inspection) -> BTreeMap<&'static str, i64> {
    let of_barrier = |count| found.parties().and(count);
    let counts = [
        ("available", found.available_permits()),
        ("acquired", found.acquired_permits().map(i64::from)),
        ("count", found.latch_count().map(i64::from).or(found.number())),
        ("parties", found.parties().map(i64::from)),
        ("waiting", of_barrier(found.waiting.len().try_into().ok())),
        ("broken", of_barrier(Some(found.is_broken().into()))),
    ];
    let known = counts.into_iter().filter_map(|(name, count)| Some((name, count?)));
    known.collect()
}

/// The name of a layout on the command line and in the output.
fn layout_name(layout: Layout) -> &'static str {
    match layout {
        Layout::Redisson => "redisson",
        Layout::Plain => "plain",
        _ => "unknown",
    }
}
