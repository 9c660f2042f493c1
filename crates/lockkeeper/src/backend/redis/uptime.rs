//! Tracks the restarts and the uptime of a quorum's node.
//!
//! A node that has restarted may have lost its locks, and would then grant them a second time. So unless the nodes are
//! configured as durable, the quorum ignores a node's grants until it has been up for longer than any lease. The
//! handshake of each new connection reads `INFO server`, and notes here which *run* of the server process it has
//! reached, and for how long that has been up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::Value;

use super::reply::info_field;
use crate::base::clock::Moment;
use crate::base::lock;
use crate::engine::StepError;

/// What `INFO server` says about the server's process.
pub(super) struct ReportedRun {
    /// The `run_id`.
    pub(super) id: Arc<str>,
    pub(super) uptime: Duration,
}

impl ReportedRun {
    /// Returns `None` for an error reply, or if a field is missing.
    pub(super) fn parse(info: &Value) -> Option<Self> {
        Some(Self {
            id: info_field(info, "run_id")?.into(),
            uptime: Duration::from_secs(info_field(info, "uptime_in_seconds")?.parse().ok()?),
        })
    }
}

/// One run of a server process, from its start to its exit.
#[derive(Clone)]
pub(crate) struct ServerRun {
    /// The server's `run_id`, which changes with each restart.
    pub(crate) id: Arc<str>,
    /// How many runs this client has seen, including this one.
    pub(crate) number: u64,
    /// A lower bound of the uptime at `first_seen`.
    uptime: Duration,
    /// When the client first connected to this run.
    first_seen: Moment,
    /// When the client last connected to this run.
    last_seen: Moment,
}

impl ServerRun {
    /// Returns a lower bound of the uptime.
    pub(crate) fn up_for(&self, now: Moment) -> Duration {
        self.uptime.saturating_add(now.since(self.first_seen))
    }
}

/// The current run of one server, or the error that prevents the client from knowing it.
///
/// Each new connection updates it. That is enough to notice every restart, because a restart closes all connections.
#[derive(Default)]
pub(crate) struct Uptime(Mutex<Option<Result<ServerRun, StepError>>>);

impl Uptime {
    /// Returns the last known run, or `None` before the first connection.
    pub(crate) fn run(&self) -> Option<Result<ServerRun, StepError>> {
        lock(&self.0).clone()
    }

    /// Remembers the run and the uptime from a reply to `INFO server`.
    pub(crate) fn learn(&self, info: &Result<Value, StepError>, now: Moment) {
        let reported = info.as_ref().map_err(StepError::clone).and_then(|info| {
            parse(info, now).ok_or_else(|| StepError::not_sent("INFO server has no run_id or no uptime_in_seconds"))
        });

        let mut known = lock(&self.0);
        *known = Some(reported.map(|new| match known.take() {
            // The server has not restarted. Its reported uptime is ignored, because its clock may have been changed.
            Some(Ok(old)) if old.id == new.id => ServerRun { last_seen: now, ..old },
            Some(Ok(old)) => ServerRun {
                number: old.number + 1,
                // The new run started after the old one was last seen, whatever uptime it reports.
                uptime: new.uptime.min(now.since(old.last_seen)),
                ..new
            },
            _ => new,
        }));
    }
}

fn parse(info: &Value, now: Moment) -> Option<ServerRun> {
    let reported = ReportedRun::parse(info)?;
    Some(ServerRun {
        id: reported.id,
        number: 1,
        // The server computes its uptime from two times in whole seconds, so it may report up to one second too much.
        uptime: reported.uptime.saturating_sub(Duration::from_secs(1)),
        first_seen: now,
        last_seen: now,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: &str, uptime: u64) -> Result<Value, StepError> {
        let text = format!("# Server\r\nredis_version:7.0.15\r\nrun_id:{id}\r\nuptime_in_seconds:{uptime}\r\n");
        Ok(Value::BulkString(text.into_bytes()))
    }

    fn at(seconds: u64) -> Moment {
        Moment::from_nanos(seconds * 1_000_000_000)
    }

    fn up_for(uptime: &Uptime, now: u64) -> u64 {
        uptime.run().unwrap().unwrap().up_for(at(now)).as_secs()
    }

    #[test]
    fn uptime_advances_on_the_local_clock() {
        let uptime = Uptime::default();
        uptime.learn(&info("a", 100), at(5));
        uptime.learn(&info("a", 4_000), at(10));
        assert_eq!(up_for(&uptime, 20), 114);
        assert_eq!(uptime.run().unwrap().unwrap().number, 1);
    }

    #[test]
    fn the_first_second_does_not_count() {
        let uptime = Uptime::default();
        uptime.learn(&info("a", 1), at(5));
        assert_eq!(up_for(&uptime, 5), 0);
    }

    #[test]
    fn a_new_run_started_after_the_previous_one_was_last_seen() {
        let uptime = Uptime::default();
        uptime.learn(&info("a", 100), at(5));
        uptime.learn(&info("b", 9_999), at(8));
        assert_eq!(up_for(&uptime, 8), 3);
        assert_eq!(uptime.run().unwrap().unwrap().number, 2);
    }

    #[test]
    fn a_missing_uptime_is_an_error() {
        let uptime = Uptime::default();
        uptime.learn(&Ok(Value::BulkString(b"# Server\r\n".to_vec())), at(5));
        assert!(uptime.run().unwrap().is_err());
    }
}
