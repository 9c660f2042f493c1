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
pub(super) const ROUNDING: Duration = Duration::from_secs(1);

/// A run as the server has just described it.
#[derive(Clone, Debug)]
pub(crate) struct ReportedRun {
    /// The `run_id`.
    pub(crate) id: Arc<str>,
    pub(super) uptime: Duration,
    /// The `master_replid`, which a master shares with its replicas.
    pub(super) history: Option<Arc<str>>,
    /// The `master_replid2`. A promoted replica has its old master's id there, but so has one that restarts as a master
    /// from its snapshot.
    pub(super) former_history: Option<Arc<str>>,
    /// Whether the report shows that this run has been a replica.
    pub(super) has_followed: bool,
    /// Whether it has no replica, but still keeps the backlog for one, as it does for an hour.
    pub(super) has_lost_replicas: bool,
}

impl ReportedRun {
    /// Parses the sections `server`, `replication` and `stats` of `INFO`. `None` if the first lacks a field.
    pub(crate) fn parse([server, replication, stats]: [&Value; 3]) -> Option<Self> {
        let field = |name| info_field(replication, name);
        // Redis reports zeros for a history that does not exist.
        let former_history = field("master_replid2").filter(|id| id.contains(|digit| digit != '0'));
        // Before Redis 7, only the backlog tells: a server that has loaded a snapshot has none from the old history.
        let has_followed = info_field(stats, "total_net_repl_input_bytes").map_or_else(
            || former_history.is_some() && field("second_repl_offset") != field("repl_backlog_first_byte_offset"),
            |bytes| bytes != "0",
        );

        Some(Self {
            id: info_field(server, "run_id")?.into(),
            uptime: Duration::from_secs(info_field(server, "uptime_in_seconds")?.parse().ok()?),
            history: field("master_replid").map(Arc::from),
            former_history: former_history.map(Arc::from),
            has_followed,
            has_lost_replicas: field("repl_backlog_active") == Some("1") && field("connected_slaves") == Some("0"),
        })
    }

    /// Like [`parse`](Self::parse), but says why a server has not told.
    pub(crate) fn from_replies(config: &RedisConfig, sections: [&Value; 3]) -> Result<Self, StepError> {
        unless_refused(config, sections[0])?;
        let detail = "INFO server has no run_id or no uptime_in_seconds";
        Self::parse(sections).ok_or_else(|| StepError::refused(Refusal::Unsupported, detail.to_owned()))
    }

    /// Whether the run is certainly younger than `age`.
    pub(super) fn is_younger_than(&self, age: Duration) -> bool {
        self.uptime + ROUNDING <= age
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
    pub(super) first_seen: Moment,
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

    /// Whether `found` has started later than this run. A proxy that invents its ids may report a constant uptime.
    pub(super) fn is_older_than(&self, found: &ReportedRun, now: Moment) -> bool {
        let is_made_up = self.has_repeated_uptime && self.reported.uptime == found.uptime;
        found.is_younger_than(self.up_for(now)) && !is_made_up
    }

    /// The uptime that the server would report now.
    pub(super) fn uptime(&self, now: Moment) -> Duration {
        self.reported.uptime + now.since(self.last_seen)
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
            let run = ServerRun::after(known, ReportedRun::parse([&info; 3]).unwrap(), at(now));

            assert_eq!((run.number, run.up_for(at(now)).as_secs()), (number, up_for));
            known = Some(run);
        }
    }
}
