//! Expires sessions, because the server runs no timer for them.
//!
//! That takes two calls. The first *marks* the session as expired, in a flushed commit. The second *purges* the
//! session, which deletes its rows.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio_postgres::types::Type;

use super::PostgresDatabase;
use crate::backend::postgres::procedure::ProcedureCall;
use crate::base::{lock, task};
use crate::engine::StepError;

/// The result of `PostgresDatabase::mark_as_expired`, for which several callers can wait.
pub(super) type ExpiryResult = SetOnce<Result<bool, StepError>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryReason {
    /// The session seems to have run out of time, which the server must confirm.
    Overdue,
    /// The session's own keeper ends it, whatever time it has left.
    Closing,
}

impl PostgresDatabase {
    /// Marks a session as expired. Returns whether its entries may be deleted.
    ///
    /// The commit is flushed. After a failover, a live session looks expired on the old primary, because its heartbeats
    /// go to the new one. The old primary cannot finish a flush, and so cannot free that session's locks.
    ///
    /// The entries are deleted by a second call, `purge`. The procedure cannot do that itself, because only the client
    /// learns whether the standby has confirmed the flush.
    pub(crate) async fn mark_as_expired(&self, session: i64, reason: ExpiryReason) -> Result<bool, StepError> {
        let is_closing = reason == ExpiryReason::Closing;
        self.flushed
            .step(Some(session), "expire", json!({ "is_closing": is_closing }))
            .await
    }

    /// Deletes everything that belongs to a session that is marked as expired. Each request deletes up to 100 entries,
    /// so other calls run between.
    pub(crate) async fn purge(&self, session: i64) -> Result<(), StepError> {
        while !self.scans.step::<bool>(Some(session), "purge", json!({})).await? {}
        Ok(())
    }

    /// Marks another keeper's session as expired and purges it, in the background. Concurrent callers share one task.
    ///
    /// The returned value is set as soon as `mark_as_expired` has returned, so that a caller need not wait for the
    /// purge.
    pub(crate) fn expire(self: &Arc<Self>, session: i64) -> Arc<ExpiryResult> {
        let mut expiring = lock(&self.expiring);
        Arc::clone(expiring.entry(session).or_insert_with(|| self.start_expiry(session)))
    }

    /// Expires the sessions that a heartbeat or a new session has found, and looks for more behind them.
    ///
    /// Each such reply covers only a few sessions, but thousands of abandoned detached holds can expire together.
    pub(crate) fn expire_from(self: &Arc<Self>, found: &[i64]) {
        for &session in found {
            self.expire(session);
        }

        if let Some(&last) = found.last()
            && !self.is_sweeping.swap(true, Ordering::Relaxed)
        {
            let this = Arc::clone(self);
            task::spawn(&Handle::current(), async move {
                // After an error, the next heartbeat begins again.
                drop(this.sweep_after(last).await);
                this.is_sweeping.store(false, Ordering::Relaxed);
            });
        }
    }

    /// Expires the sessions that follow `start` in the order of ids, once around at most, until a few in a row are alive.
    ///
    /// It expires one at a time, so that no acquire waits for many flushes.
    async fn sweep_after(self: &Arc<Self>, start: i64) -> Result<(), StepError> {
        let statement =
            |schema: &str| format!("SELECT {schema}.expired_after($2)::pg_catalog.text FROM {schema}.enter($1)");
        let distance = |session: i64| session.wrapping_sub(start).cast_unsigned();

        let mut last = start;
        loop {
            let read = ProcedureCall::of_statement(statement).with(last, Type::INT8);
            let mut found: Vec<i64> = self.scans.run_alone(read).await?;
            found.retain(|&session| distance(session) > distance(last));
            if found.is_empty() {
                return Ok(());
            }

            for session in found {
                if self.is_closed.load(Ordering::Relaxed) {
                    return Ok(());
                }
                self.expire(session).wait().await.clone()?;
                last = session;
            }
        }
    }

    fn start_expiry(self: &Arc<Self>, session: i64) -> Arc<ExpiryResult> {
        let this = Arc::clone(self);
        let expiry = Arc::<ExpiryResult>::default();
        let result = Arc::clone(&expiry);
        task::spawn(&Handle::current(), async move {
            let marked = this.mark_as_expired(session, ExpiryReason::Overdue).await;
            drop(result.set(marked.clone()));

            let purged = if marked == Ok(true) {
                this.purge(session).await
            } else {
                marked.map(drop)
            };
            if let Err(error) = purged {
                tracing::debug!(?error, "cannot remove an expired session");
            }
            lock(&this.expiring).remove(&session);
        });
        expiry
    }
}
