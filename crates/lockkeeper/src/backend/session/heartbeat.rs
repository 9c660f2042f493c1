//! Opens the keeper's session when it is needed, keeps it alive and closes it.

use std::sync::Arc;

use tokio::time::{sleep, timeout};

use super::SessionEngine;
use super::store::{NameAccess, Session};
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::base::task;
use crate::engine::StepError;

/// On ZooKeeper each heartbeat proves the one before it, so the proof is then at most a third of the timeout old.
const HEARTBEATS_PER_TIMEOUT: u32 = 6;

impl SessionEngine {
    /// Returns the current session, or opens one. Callers that wait for the same attempt share its result.
    pub(crate) async fn session(self: &Arc<Self>) -> Result<Arc<dyn Session>, StepError> {
        let asked = self.now();
        let mut last_opening = self.last_opening.lock().await;
        match &*last_opening {
            Some((Ok(session), _)) if self.is_alive(&**session) => return Ok(Arc::clone(session)),
            Some((Err(error), ended)) if *ended > asked => return Err(error.clone()),
            _ => {}
        }
        // Whatever became of the session, the step that needs it was not sent.
        let opened = Arc::clone(&self.ensemble).open().await;
        let opened = opened.map_err(|error| StepError::none(error.cause));
        if let Ok(session) = &opened {
            let (weak, timeout) = (Arc::downgrade(session), session.proof().timeout);
            task::spawn(&self.runtime, self.shared().keep_alive(Arc::clone(session)));
            task::spawn(&self.runtime, self.shared().undo_restores(weak.clone(), timeout));
            task::spawn(&self.runtime, self.shared().keep_sweeping(weak, timeout));
            self.record_process(&**session).await;
        }
        *last_opening = Some((opened.clone(), self.now()));
        opened
    }

    /// Connects for calls that store nothing. It opens a session only if the store has no connections without one.
    pub(super) async fn access(self: &Arc<Self>) -> Result<Arc<dyn NameAccess>, StepError> {
        if !self.closed.initialized()
            && let Some(access) = self.ensemble.without_session().await?
        {
            return Ok(access);
        }
        Ok(self.session().await?)
    }

    /// Ends the session, and makes every later step fail. Without a reply, the session expires after its timeout.
    pub(super) async fn end_session(&self) {
        let closed = (Err(StepError::not_sent("the keeper is closed")), Moment::MAX);
        let mut last_opening = self.last_opening.lock().await;
        let _ = self.closed.set(());
        if let Some((Ok(session), _)) = last_opening.replace(closed) {
            drop(session.close().await);
        }
    }

    /// Whether the session is still proven. If not, it never is again, because its entries are no longer looked after.
    pub(super) fn is_alive(&self, session: &dyn Session) -> bool {
        let has_lapsed = session.proof().time_left(self.now()).is_zero();
        if has_lapsed {
            session.proof().abandon();
        }
        !has_lapsed
    }

    /// Whether background work may still send requests in the session.
    pub(super) fn is_in_use(&self, session: &dyn Session) -> bool {
        !self.closed.initialized() && self.is_alive(session)
    }

    /// Sends heartbeats until the session is closed or gone, or its proof has run out.
    async fn keep_alive(self: Arc<Self>, session: Arc<dyn Session>) {
        let proof = session.proof();
        let interval = proof.timeout / HEARTBEATS_PER_TIMEOUT;
        let (mut backoff, mut due) = (Backoff::reconnecting(), self.now().plus(interval));
        loop {
            sleep(due.since(self.now())).await;
            if self.closed.initialized() {
                return;
            }
            if !self.is_alive(&*session) {
                break;
            }
            due = self.now().plus(interval);
            proof.heartbeats.sending(self.now());
            match timeout(proof.time_left(self.now()), session.heartbeat()).await {
                Ok(Ok(())) => {
                    proof.heartbeats.confirmed();
                    backoff.reset();
                }
                failure => {
                    if let Ok(Err(error)) = &failure {
                        proof.heartbeats.failed(error);
                    }
                    tracing::debug!(?failure, "retrying a heartbeat");
                    due = self.now().plus(backoff.next().min(interval / 4));
                }
            }
        }
        tracing::warn!("session lost");
        self.lost_sessions.send_modify(|count| *count += 1);
        self.session_lost.notify_waiters();
        // The servers may still have entries that no caller relies on. A new leader restarts all timeouts, and a session
        // on etcd is lost with any one of its leases.
        let give_up = self.now().plus(proof.timeout);
        while self.now() < give_up && session.close().await.is_err() {
            sleep(backoff.next()).await;
        }
    }
}
