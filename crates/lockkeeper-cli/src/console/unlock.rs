//! Force unlock from the page, with an audit log.
//!
//! A request needs the force-unlock token, which the console prints at startup or takes from its environment. It also
//! needs a reason. The lock must still have the holders that the operator saw on the page, because it may have passed
//! to another holder since then. The release checks their owner ids again, except for a binary value such as rslock's.

use super::ConsoleState;
use super::problem::Problem;
use super::table::{holders_hash, kind_of};
use super::throttle::Throttle;
use crate::choice::with_only_holder;
use crate::output::{with_abbreviated_owners, write_json};
use crate::report::{LockReport, ProcessReport, report};
use axum::http::StatusCode;
use lockkeeper::ObjectKind;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum length of the reason.
const MAX_REASON_CHARS: usize = 500;
/// One wrong token is logged per interval. The others are only counted.
const WRONG_TOKEN_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Authorizes, performs and logs force unlocks.
pub(super) struct Unlocker {
    token: String,
    throttle: Throttle,
    unlogged: Mutex<UnloggedAttempts>,
}

/// Counts the attempts with a wrong token that were not logged.
#[derive(Default)]
struct UnloggedAttempts {
    count: u64,
    /// When a wrong token was last logged.
    last: Option<Instant>,
}

impl std::fmt::Debug for Unlocker {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Unlocker").finish_non_exhaustive()
    }
}

/// The body of a force-unlock request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UnlockRequest {
    /// The lock's name.
    name: String,
    /// The kind that the operator saw.
    kind: String,
    /// The [`holders_hash`] of the lock as the operator saw it.
    holders_hash: String,
    /// The short id of the one holder to free. The others may then have changed.
    #[serde(default)]
    holder: Option<String>,
    /// The reason, for the audit log.
    reason: String,
    /// The token that was printed at the start.
    token: String,
    /// Whether the operator confirmed the warning that the holder may still be working.
    confirmed: bool,
}

/// The response to a force-unlock request.
#[derive(Debug, Serialize)]
pub(super) struct UnlockResponse {
    /// The lock before the unlock.
    #[serde(flatten)]
    lock: LockReport,
    /// Whether anything was released.
    freed: bool,
}

/// One line of the audit log.
#[derive(Serialize)]
struct AuditRecord<'a> {
    at: String,
    event: &'static str,
    outcome: &'a str,
    name: &'a str,
    kind: &'a str,
    /// The abbreviated owner ids of the holders, if the unlock was accepted.
    holders: Vec<&'a str>,
    /// The short ids of those holders, as the page and their own logs show them.
    owner_hashes: Vec<&'a str>,
    /// The processes of those holders.
    processes: Vec<&'a ProcessReport>,
    reason: &'a str,
    peer: SocketAddr,
    /// The number of attempts with a wrong token that were not logged since the previous line.
    #[serde(skip_serializing_if = "Option::is_none")]
    wrong_tokens: Option<u64>,
}

impl Unlocker {
    pub(super) fn new(token: String) -> Self {
        Self {
            token,
            throttle: Throttle::default(),
            unlogged: Mutex::default(),
        }
    }

    /// Force-unlocks the lock or rejects the request, and logs the outcome to standard error.
    ///
    /// Logging of wrong tokens is rate-limited, so that a client without the token cannot flood the log.
    pub(super) async fn force_unlock(
        &self,
        state: &ConsoleState,
        peer: SocketAddr,
        request: &UnlockRequest,
    ) -> Result<UnlockResponse, Problem> {
        let outcome = match self.check_token(peer, request).await {
            Ok(()) => self.try_unlock(state, request).await,
            Err(problem) if !self.should_log_wrong_token() => return Err(problem),
            Err(problem) => Err(problem),
        };

        let summary = match &outcome {
            Ok(freed) if freed.freed => "freed".to_owned(),
            Ok(_) => "was already free".to_owned(),
            Err(problem) => format!("refused: {}", problem.title),
        };
        let holders = outcome.iter().flat_map(|unlocked| &unlocked.lock.holders);
        let record = AuditRecord {
            at: format!("{:.3}", jiff::Timestamp::now()),
            event: "force-unlock",
            outcome: &summary,
            name: &request.name,
            kind: &request.kind,
            holders: holders.clone().map(|holder| holder.owner.as_str()).collect(),
            owner_hashes: holders.clone().map(|holder| holder.owner_hash.as_str()).collect(),
            processes: holders.filter_map(|holder| holder.process.as_ref()).collect(),
            reason: request.reason.trim(),
            peer,
            wrong_tokens: Some(std::mem::take(&mut self.unlogged().count)).filter(|count| *count > 0),
        };

        // A closed standard error must not fail the unlock.
        let _ = write_json(&mut std::io::stderr().lock(), &record);
        outcome
    }

    /// Whether to log this wrong token. If not, counts it.
    fn should_log_wrong_token(&self) -> bool {
        let mut unlogged = self.unlogged();
        if unlogged
            .last
            .is_some_and(|last| last.elapsed() < WRONG_TOKEN_LOG_INTERVAL)
        {
            unlogged.count += 1;
            return false;
        }

        unlogged.last = Some(Instant::now());
        true
    }

    fn unlogged(&self) -> std::sync::MutexGuard<'_, UnloggedAttempts> {
        self.unlogged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn try_unlock(&self, state: &ConsoleState, request: &UnlockRequest) -> Result<UnlockResponse, Problem> {
        check(request)?;

        let found = state.foreign.classify(state.keeper.inspect(&request.name).await?);
        let found = match &request.holder {
            Some(id) => with_only_holder(found, id).ok_or_else(holder_changed)?,
            None if holders_hash(&report(&found)) == request.holders_hash => found,
            None => return Err(holder_changed()),
        };

        let lock = report(&found);
        let kind = kind_of(&lock).map(|kind| kind.to_string()).unwrap_or_default();
        if kind != request.kind {
            return Err(holder_changed());
        }
        if !found.kind.is_some_and(ObjectKind::has_holders) {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "This kind of object has no holders",
                format!("a {kind} cannot be force-unlocked; nothing was changed"),
            ));
        }

        let freed = state.keeper.force_unlock_inspected(&found).await?;
        if !freed && found.is_held() {
            return Err(holder_changed());
        }
        let lock = with_abbreviated_owners(lock);
        Ok(UnlockResponse { lock, freed })
    }

    async fn check_token(&self, peer: SocketAddr, request: &UnlockRequest) -> Result<(), Problem> {
        // A copied token often has a space at its end.
        let token = request.token.trim();
        if self.throttle.verify(peer.ip(), token, &self.token).await? {
            return Ok(());
        }
        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "The token is wrong",
            "use the token that the console printed at startup; nothing was unlocked",
        ))
    }
}

/// Checks the reason and the confirmation.
fn check(request: &UnlockRequest) -> Result<(), Problem> {
    let reason = request.reason.trim();
    if reason.is_empty() || reason.chars().count() > MAX_REASON_CHARS {
        return Err(Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "The reason is missing or too long",
            format!("give a reason of at most {MAX_REASON_CHARS} characters; nothing was unlocked"),
        ));
    }
    if !request.confirmed {
        return Err(Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "Confirmation required",
            "the holder may still be working; nothing was unlocked",
        ));
    }
    Ok(())
}

fn holder_changed() -> Problem {
    Problem::new(
        StatusCode::CONFLICT,
        "The holder has changed",
        "check the current holder before you retry; nothing was unlocked",
    )
}
