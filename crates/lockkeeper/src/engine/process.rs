//! Requests about the processes that use a store, so that an inspection can say who holds a lock.
//!
//! Some engines cannot store a description of the process with each hold. There each keeper stores one *process record*
//! with its host, pid and program. Every owner id contains the id of that process record, so a reader can look it up.
//! `service/processes.rs` sends these requests.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::StepError;
use crate::base::process::{Process, ProcessId};
use crate::base::random::HashMap;

/// A request about processes. It affects no object.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProcessRequest {
    /// Stores this keeper's process record, with this TTL.
    Write(Duration),
    /// Reads the process record with this id. It can outlive its process, so finding one does not prove that the
    /// process still runs.
    Read(ProcessId),
    /// Lists the connected processes, or else the ages of the sessions. The cost grows with the number of all clients.
    ListConnected,
}

/// The processes that a request found.
#[derive(Debug, Default)]
pub(crate) struct ProcessList {
    pub(crate) processes: HashMap<ProcessId, KnownProcess>,
    /// Whether the list has all connected processes.
    ///
    /// If so, a [listable](KnownProcess::is_listable) process that is missing from it is not connected.
    pub(crate) is_complete: bool,
    /// When the server has started, in its Unix seconds, if keepers may not have connected again yet.
    pub(crate) recent_start: Option<u64>,
    pub(crate) session_ages: SessionAges,
}

/// The time since each session's last heartbeat, by [`Holder::session`](super::Holder::session).
pub(crate) type SessionAges = HashMap<String, Duration>;

/// How often a keeper writes its process record. That also restores it after a data loss, and opens a connection.
pub(crate) const PROCESS_RECORD_INTERVAL: Duration = Duration::from_mins(1);

/// What a deployment knows about one process.
#[derive(Clone, Debug)]
pub(crate) struct KnownProcess {
    pub(crate) process: Process,
    /// Whether [`ProcessRequest::ListConnected`] can recognise the connections of this process.
    ///
    /// On Redis it does so by their names in `CLIENT LIST`. So this is false if the server refused `CLIENT SETNAME`.
    pub(crate) is_listable: bool,
    /// When its process record was written, in the server's Unix seconds, if that says so.
    pub(crate) written_at: Option<u64>,
}

impl KnownProcess {
    pub(crate) const fn new(process: Process, is_listable: bool) -> Self {
        Self {
            process,
            is_listable,
            written_at: None,
        }
    }
}

pub(crate) type ProcessFuture<'a> = BoxFuture<'a, Result<ProcessList, StepError>>;

impl ProcessList {
    /// The reply to a read that found a process record.
    pub(crate) fn of(id: ProcessId, known: KnownProcess) -> Self {
        Self {
            processes: HashMap::from_iter([(id, known)]),
            ..Self::default()
        }
    }

    /// Whether a process that the list lacks may only have lost its connection in a restart of the server.
    ///
    /// A holder with a fixed lease sends nothing, so it connects again only to write its process record.
    pub(crate) fn may_reconnect(&self, known: &KnownProcess) -> bool {
        (self.recent_start).is_some_and(|start| known.written_at.is_none_or(|written_at| written_at < start))
    }

    /// Merges the lists of all servers. `None` stands for a server that sent no list.
    pub(crate) fn merged(lists: Vec<Option<Self>>) -> Self {
        let is_complete = |list: &Option<Self>| list.as_ref().is_some_and(|list| list.is_complete);
        Self {
            is_complete: !lists.is_empty() && lists.iter().all(is_complete),
            recent_start: lists.iter().flatten().filter_map(|list| list.recent_start).max(),
            processes: lists.into_iter().flatten().flat_map(|list| list.processes).collect(),
            ..Self::default()
        }
    }
}
