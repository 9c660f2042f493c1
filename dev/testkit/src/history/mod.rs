//! Records which process held which lock when, and checks the record.
//!
//! Each worker process writes its own file with a [`Recorder`]. The file survives a kill. Afterwards the test reads all
//! files as one [`History`] and runs the [`checker`] on it.
//!
//! A hold is *active* while its holder may rely on it. That starts when the acquire call returns. It ends at the
//! release call, the deadline or the notice of a loss, whichever is first. The checker uses only these intervals, not
//! the state on the server.

pub mod checker;
mod line;
mod reader;
mod recorder;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use reader::History;
pub use recorder::{Attempt, RecordedHold, Recorder};

/// Whether others may hold the same object at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Sharing {
    /// One holder only: a mutex, a writer, an elected leader.
    Exclusive,
    /// Compatible with other shared holds: a reader, a semaphore permit.
    Shared,
}

/// How an attempt to get a hold ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// It was granted.
    Granted(Grant),
    /// It ended without a hold, for this reason.
    Refused(String),
    /// Its future was dropped.
    Dropped,
    /// Its process ended first.
    ProcessEnded,
}

/// The record of a granted hold. All times are nanoseconds of [`boot_time_ns`](crate::boot_time_ns).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The owner id on the server.
    pub owner: String,
    /// Fencing token, where the object has them.
    pub token: Option<u64>,
    /// When the acquire call returned.
    pub returned: u64,
    /// The last deadline known to the holder; `None` without one.
    pub deadline: Option<u64>,
    /// Just before release was called.
    pub release_called: Option<u64>,
    /// When the holder learned that it was lost.
    pub lost: Option<u64>,
    /// When the holder's process was known to have ended.
    pub process_ended: Option<u64>,
}

/// One acquire attempt and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Name of the process.
    pub process: String,
    /// Number of the attempt within its process, from 1.
    pub number: u64,
    /// Name of the object.
    pub object: String,
    /// Whether others may hold it too.
    pub sharing: Sharing,
    /// When the call began.
    pub called: u64,
    /// How it ended; `None` while it is still waiting.
    pub ending: Option<Ending>,
}

impl Entry {
    /// The grant, if there was one.
    #[must_use]
    pub fn grant(&self) -> Option<&Grant> {
        match &self.ending {
            Some(Ending::Granted(grant)) => Some(grant),
            _ => None,
        }
    }

    /// The half-open interval in which the hold was active.
    ///
    /// `None` if it was never granted, or if its deadline passed before the call returned.
    #[must_use]
    pub fn active(&self) -> Option<(u64, u64)> {
        let grant = self.grant()?;
        let ends = [grant.deadline, grant.release_called, grant.lost, grant.process_ended];
        let until = ends.into_iter().flatten().min().unwrap_or(u64::MAX);
        (grant.returned < until).then_some((grant.returned, until))
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{} on {}", self.process, self.number, self.object)?;

        match &self.ending {
            Some(Ending::Granted(grant)) => {
                write!(f, " as {}", grant.owner)?;
                if let Some(token) = grant.token {
                    write!(f, " with token {token}")?;
                }
                match self.active() {
                    Some((from, u64::MAX)) => write!(f, ", active from {from} on"),
                    Some((from, until)) => write!(f, ", active {from} to {until}"),
                    None => f.write_str(", never active"),
                }
            }
            Some(ending) => write!(f, ", {ending:?}"),
            None => write!(f, ", waiting since {}", self.called),
        }
    }
}
