//! Suspends grants after a data loss: a restart without persistence, a flush, or a failover.
//!
//! A record on the server holds the run id of the process that granted last. A client that finds no record, or another
//! run id, writes a new record. Nothing is then granted until every lease that may have been lost has expired. The
//! client also reads the record after each grant, so it notices a flush on a connection that stays open.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::Connection;
use crate::backend::recipes::script::{Script, ScriptCall};
use crate::backend::redis::refusal::server_refused;
use crate::backend::redis::reply::{ScriptReply, Status, info_field, not_understood, number, text, time_reply};
use crate::base::lease::{too_long, whole_milliseconds};
use crate::engine::{Cause, StepError};

pub(crate) static QUARANTINE_SCRIPT: Script = Script::new("quarantine", &[], include_str!("quarantine.lua"));

/// The key of the record. There is one for the whole database.
pub(in crate::backend::redis) const RECORD: &str = "lockkeeper_quarantine";

/// Far longer than any lease. If the record expires because nothing was granted, the cost is one more quarantine.
const RECORD_TTL: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// How much longer than its lease a key may live, for local hand-offs.
const HANDOFF_ALLOWANCE: Duration = Duration::from_secs(1);

/// One connection's view of the server's quarantine.
pub(crate) struct Quarantine {
    run_id: String,
    longest: Duration,
    /// The server time at which grants resume, in microseconds.
    end: AtomicU64,
}

impl Quarantine {
    /// Reads the record, and starts a quarantine if the record does not have this server's run id.
    pub(super) async fn join(connection: &Connection, longest: Duration) -> Result<Self, StepError> {
        let info = connection.server_info().await?;
        let run_id = info_field(&info, "run_id").ok_or_else(not_understood)?.to_owned();
        let (script, command) = quarantine_call(&run_id, length(longest));
        let (reply, _) = connection.evaluate(script, &command, &Vec::new).await?;
        let reply = ScriptReply::parse(&reply)?;
        reply.check()?;
        let (Status::Done, [end]) = (reply.status, reply.rest) else {
            return Err(not_understood());
        };
        let end = number(end).ok_or_else(not_understood)?;
        if let Some(left) = remaining(end, reply.server_time) {
            tracing::warn!(
                server = %connection.server.config.server(), ?left,
                "the server lost its data or was replaced; nothing is granted for the longest lease"
            );
        }
        let end = AtomicU64::new(end);
        Ok(Self { run_id, longest, end })
    }

    /// Returns how long grants would be suspended, without starting a quarantine. `None` if the request fails.
    pub(crate) async fn left(
        connection: &Connection,
        run_id: &str,
        longest: Duration,
        until: Instant,
    ) -> Option<Duration> {
        let mut both = redis::pipe();
        both.cmd("GETEX").arg(RECORD).cmd("TIME");
        let (end, now) = match &*connection.request_all(&both, until).await.ok()? {
            [Value::ServerError(_), _] => return None,
            [record, time] => (recorded_end(record, run_id), time_reply(time)?),
            _ => return None,
        };
        // Without a record for this run id, the next client starts a full quarantine.
        let left = remaining(end.unwrap_or(u64::MAX), now).unwrap_or_default();
        Some(left.min(length(longest)))
    }

    /// Checks that an acquire request may be sent at `server_time`.
    pub(crate) fn check_acquire(&self, lease_ms: u64, server_time: u64) -> Result<(), StepError> {
        self.check_lease(lease_ms)?;
        let left = remaining(self.end.load(Ordering::Acquire), server_time);
        left.map_or(Ok(()), |left| Err(StepError::none(Cause::Quarantined { left })))
    }

    /// Rejects a lease that could outlive a quarantine.
    pub(crate) fn check_lease(&self, lease_ms: u64) -> Result<(), StepError> {
        let (lease, longest) = (Duration::from_millis(lease_ms), self.longest);
        if lease > length(longest) {
            return Err(StepError::none(Cause::Lease(Box::new(too_long(lease, longest)))));
        }
        Ok(())
    }

    /// The command that reads the record after a grant and extends its expiry.
    pub(crate) fn read() -> Cmd {
        let mut command = redis::cmd("GETEX");
        command.arg(RECORD).arg("PX").arg(whole_milliseconds(RECORD_TTL));
        command
    }

    /// Checks a grant at `server_time` against the reply to [`read`](Self::read).
    pub(crate) fn check_grant(&self, connection: &Connection, record: &Value, server_time: u64) -> Result<(), Cause> {
        if let Value::ServerError(error) = record {
            // The client cannot know whether the server still has its data.
            return Err(server_refused(&connection.server.config, error).cause);
        }
        let Some(end) = recorded_end(record, &self.run_id) else {
            // The next connection starts the quarantine.
            connection.close();
            let left = length(self.longest);
            return Err(Cause::Quarantined { left });
        };
        self.end.store(end, Ordering::Release);
        remaining(end, server_time).map_or(Ok(()), |left| Err(Cause::Quarantined { left }))
    }
}

/// Returns the server time at which grants resume, if the record has this run id.
fn recorded_end(record: &Value, run_id: &str) -> Option<u64> {
    let (recorded_id, end) = text(record)?.split_once(' ')?;
    end.parse().ok().filter(|_| recorded_id == run_id)
}

fn remaining(end: u64, server_time: u64) -> Option<Duration> {
    (end > server_time).then(|| Duration::from_micros(end - server_time))
}

/// The length of a quarantine, which is the longest time that a lost key would have lived.
fn length(longest_lease: Duration) -> Duration {
    longest_lease.saturating_add(HANDOFF_ALLOWANCE)
}

pub(crate) fn quarantine_call(run: &str, length: Duration) -> ScriptCall {
    let ttl = whole_milliseconds(RECORD_TTL.max(length.saturating_mul(10)));
    QUARANTINE_SCRIPT.call(&[RECORD], &[&run, &whole_milliseconds(length), &ttl])
}
