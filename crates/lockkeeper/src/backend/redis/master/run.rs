//! What `INFO` says about one *run* of a server: its process, from its start to its exit.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::refusal::unless_refused;
use crate::backend::redis::reply::info_field;
use crate::base::clock::Moment;
use crate::engine::StepError;
use crate::error::Refusal;

/// The server computes its uptime from two times in whole seconds, so it may be off by this much.
const ROUNDING: Duration = Duration::from_secs(1);

/// A run as the server has just described it.
#[derive(Clone, Debug)]
pub(crate) struct ReportedRun {
    /// The `run_id`.
    pub(crate) id: Arc<str>,
    pub(super) uptime: Duration,
    /// The `master_replid`, which a master shares with its replicas.
    pub(super) history: Option<Arc<str>>,
    /// The `master_replid2`, in which a promoted replica keeps the history of its old master.
    pub(super) former_history: Option<Arc<str>>,
    /// Whether it has no replica, but still keeps the backlog for one, as it does for an hour.
    pub(super) has_lost_replicas: bool,
}

impl ReportedRun {
    /// Parses the replies to `INFO server` and `INFO replication`. `None` if the first is an error or lacks a field.
    pub(crate) fn parse(server: &Value, replication: &Value) -> Option<Self> {
        let field = |name| info_field(replication, name);
        // A master that starts from a snapshot reports its history too, but the backlog begins where that ends.
        let is_snapshot = |end| end != "1" && field("repl_backlog_first_byte_offset") == Some(end);
        let has_followed = !field("second_repl_offset").is_some_and(is_snapshot);
        Some(Self {
            id: info_field(server, "run_id")?.into(),
            uptime: Duration::from_secs(info_field(server, "uptime_in_seconds")?.parse().ok()?),
            history: field("master_replid").map(Arc::from),
            // Redis reports zeros for a history that does not exist.
            former_history: field("master_replid2")
                .filter(|id| has_followed && id.contains(|digit| digit != '0'))
                .map(Arc::from),
            has_lost_replicas: field("repl_backlog_active") == Some("1") && field("connected_slaves") == Some("0"),
        })
    }

    /// Like [`parse`](Self::parse), but says why a server has not told.
    pub(crate) fn from_replies(config: &RedisConfig, server: &Value, replication: &Value) -> Result<Self, StepError> {
        let server = unless_refused(config, server)?;
        let detail = "INFO server has no run_id or no uptime_in_seconds";
        Self::parse(server, replication).ok_or_else(|| StepError::refused(Refusal::Unsupported, detail.to_owned()))
    }

    pub(super) fn is_younger_than(&self, age: Duration) -> bool {
        self.uptime + ROUNDING <= age
    }

    pub(super) fn was_replica_of(&self, other: &Self) -> bool {
        self.former_history.is_some() && self.former_history == other.history
    }
}

/// A run as a keeper remembers it.
#[derive(Clone)]
pub(crate) struct ServerRun {
    /// The latest report.
    pub(crate) reported: ReportedRun,
    /// How many runs the keeper has seen, including this one.
    pub(crate) number: u64,
    /// A lower bound of the uptime at `first_seen`.
    uptime: Duration,
    first_seen: Moment,
    last_seen: Moment,
    /// Whether the last two reports had different ids, but the same uptime.
    has_repeated_uptime: bool,
}

impl ServerRun {
    /// What a keeper knows after this report, if it has known the `earlier` run.
    pub(crate) fn after(earlier: Option<Self>, reported: ReportedRun, now: Moment) -> Self {
        let uptime = reported.uptime.saturating_sub(ROUNDING);
        let is_repeat = |old: &Self| old.reported.id != reported.id && old.reported.uptime == reported.uptime;
        let has_repeated_uptime = earlier.as_ref().is_some_and(is_repeat);
        let (number, uptime, first_seen) = match earlier {
            None => (1, uptime, now),
            // The reported uptime is ignored, because the server's clock may have been changed.
            Some(same) if same.reported.id == reported.id => (same.number, same.uptime, same.first_seen),
            // The new run has had this role only since the old run was last seen, whatever uptime it reports.
            Some(old) => (old.number + 1, uptime.min(now.since(old.last_seen)), now),
        };
        Self {
            reported,
            number,
            uptime,
            first_seen,
            last_seen: now,
            has_repeated_uptime,
        }
    }

    /// Whether `found` has started later than this run. A proxy that makes its ids up may also make up one uptime.
    pub(super) fn is_older_than(&self, found: &ReportedRun, now: Moment) -> bool {
        let is_made_up = self.has_repeated_uptime && self.reported.uptime == found.uptime;
        found.is_younger_than(self.up_for(now)) && !is_made_up
    }

    /// Returns a lower bound of the uptime.
    pub(crate) fn up_for(&self, now: Moment) -> Duration {
        self.uptime.saturating_add(now.since(self.first_seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uptime_is_a_lower_bound_on_the_local_clock() {
        let at = |seconds| Moment::ZERO.plus(Duration::from_secs(seconds));
        let mut known = None;

        for (id, uptime, now, number, up_for) in [("a", 100, 5, 1, 99), ("a", 4_000, 20, 1, 114), ("b", 999, 23, 2, 3)]
        {
            let info = Value::BulkString(format!("run_id:{id}\r\nuptime_in_seconds:{uptime}\r\n").into());
            let run = ServerRun::after(known, ReportedRun::parse(&info, &Value::Nil).unwrap(), at(now));

            assert_eq!((run.number, run.up_for(at(now)).as_secs()), (number, up_for));
            known = Some(run);
        }
    }
}
