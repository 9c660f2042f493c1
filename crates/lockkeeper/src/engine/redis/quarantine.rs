//! Holding grants off after a loss of data: a server that restarted empty, was flushed, or took over without everything.
//!
//! A record on the server names the run of the server that granted last. Whoever meets a server without it, or with that of
//! another run, writes it anew, and nothing is granted until every lease that may have been forgotten is over. It is read with
//! each grant on the same connection, so that a flush under open connections is noticed too.

use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::connection::Connection;
use super::reply::{Status, not_understood, number, refused, text, time_reply, told};
use crate::base::lease::whole_milliseconds;
use crate::engine::script::{OPENING, Script};
use crate::engine::{Cause, StepError};

pub(super) static LOOK: LazyLock<Script> =
    LazyLock::new(|| Script::new("quarantine", &[OPENING], &[include_str!("scripts/quarantine.lua")]));

/// The record. It concerns all names of a database.
const RECORD: &str = "lockkeeper_quarantine";

/// The record outlives any lease by far; a record that ran out for want of grants costs one more quarantine.
const RECORD_LIFE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Beside the lease, a key may live for the time of the local turns.
const TURNS: Duration = Duration::from_secs(1);

/// What one connection knows of its server.
pub(super) struct Quarantine {
    run: String,
    longest: Duration,
    /// In microseconds of the server's time.
    until: AtomicU64,
}

impl Quarantine {
    /// Asks the server who it is, and whether it is the one that granted last.
    pub(super) async fn look(connection: &Connection, longest: Duration, until: Instant) -> Result<Self, StepError> {
        let mut info = redis::cmd("INFO");
        info.arg("server");
        let told_of_server = connection
            .request(&info, until)
            .await
            .map_err(|failure| failure.error)?;
        let run = text_of(&told_of_server)
            .lines()
            .find_map(|line| line.strip_prefix("run_id:"))
            .ok_or_else(|| not_understood().error)?
            .trim()
            .to_owned();
        let (script, command) = look_call(&run, span(longest));
        let (reply, _) = connection
            .evaluate(script, &command, &Vec::new)
            .await
            .map_err(|failure| failure.error)?;
        let told = told(&reply).ok_or_else(|| not_understood().error)?;
        if let Some(error) = refused(&told) {
            return Err(error);
        }
        let from = match (told.status, told.rest) {
            (Status::Done, [from]) => number(from),
            _ => None,
        };
        let from = from.ok_or_else(|| not_understood().error)?;
        if from > told.server_time {
            tracing::warn!(
                server = %connection.server().config.server(), left = ?Duration::from_micros(from - told.server_time),
                "the server lost its data or was replaced; nothing is granted for the longest lease"
            );
        }
        Ok(Self {
            run,
            longest,
            until: AtomicU64::new(from),
        })
    }

    /// For how long this run of a server would grant nothing from now on. Unlike a [look](Self::look) it begins no quarantine. `None` if
    /// the server does not tell.
    pub(super) async fn left(
        connection: &Connection,
        run: &str,
        longest: Duration,
        until: Instant,
    ) -> Option<Duration> {
        let mut both = redis::pipe();
        both.cmd("GET").arg(RECORD).cmd("TIME");
        let replies = connection.request_all(&both, until).await.ok()?;
        let [record, time] = replies.as_slice() else {
            return None;
        };
        if matches!(record, Value::ServerError(_)) {
            return None;
        }
        let now = time_reply(time)?;
        let known = until_of(record, run).filter(|from| *from <= now.saturating_add(micros(span(longest))));
        // Without a record of this run the next client begins one.
        let from = known.unwrap_or_else(|| now.saturating_add(micros(span(longest))));
        Some(Duration::from_micros(from.saturating_sub(now)))
    }

    /// Why nothing of this lease, in milliseconds, may be asked for at this server time, if that is so.
    pub(super) fn forbids(&self, lease: u64, server_time: u64) -> Option<StepError> {
        self.too_long(lease)
            .or_else(|| self.holds_off(server_time))
            .map(StepError::none)
    }

    /// A longer lease than all were told of could outlive the quarantine.
    pub(super) fn too_long(&self, lease: u64) -> Option<Cause> {
        let lease = Duration::from_millis(lease);
        (lease > span(self.longest)).then_some(Cause::LeaseTooLong {
            lease,
            longest: self.longest,
        })
    }

    fn holds_off(&self, server_time: u64) -> Option<Cause> {
        let left = self.until.load(Ordering::Acquire).saturating_sub(server_time);
        (left > 0).then(|| Cause::Quarantined {
            left: Duration::from_micros(left),
        })
    }

    /// The command that reads the record behind a grant, and lengthens its life.
    pub(super) fn read() -> Cmd {
        let mut command = redis::cmd("GETEX");
        command.arg(RECORD).arg("PX").arg(whole_milliseconds(RECORD_LIFE));
        command
    }

    /// Why a grant of this server time does not count, if so.
    pub(super) fn judge(&self, record: &Value, server_time: u64) -> Option<StepError> {
        let Some(from) = until_of(record, &self.run) else {
            // Whoever connects next begins the quarantine.
            return Some(StepError::possible(Cause::Quarantined {
                left: span(self.longest),
            }));
        };
        self.until.store(from, Ordering::Release);
        self.holds_off(server_time).map(StepError::possible)
    }

    /// Whether the record is still the one of this run.
    pub(super) fn is_marked(&self, record: &Value) -> bool {
        text(record).is_some_and(|record| record.split_once(' ').is_some_and(|(run, _)| run == self.run))
    }
}

/// From when on grants count in this run, by the record; `None` if that is of another.
fn until_of(record: &Value, run: &str) -> Option<u64> {
    let (of, from) = text(record)?.split_once(' ')?;
    from.parse().ok().filter(|_| of == run)
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// How long a key can outlive what is known of it.
fn span(longest: Duration) -> Duration {
    longest.saturating_add(TURNS)
}

pub(super) fn look_call(run: &str, span: Duration) -> (&'static Script, Cmd) {
    let mut command = LOOK.call(1, 3, RECORD.len() + run.len() + 48);
    command
        .arg(RECORD)
        .arg(run)
        .arg(whole_milliseconds(span))
        .arg(whole_milliseconds(RECORD_LIFE.max(span.saturating_mul(10))));
    (&LOOK, command)
}

fn text_of(reply: &Value) -> &str {
    match reply {
        Value::VerbatimString { text, .. } => text,
        other => text(other).unwrap_or_default(),
    }
}

impl fmt::Debug for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quarantine")
            .field("longest", &self.longest)
            .finish_non_exhaustive()
    }
}
