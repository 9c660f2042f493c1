//! The background work of an open session: sending heartbeats, and closing the session when it is idle or lost.
//!
//! The session pool (`pool.rs`) keeps each session in a *slot*, and runs `maintain` for it. To *retire* a session is to
//! take it out of the pool, so that new callers get another one. A session is *lost* when the servers report that it
//! has ended, or when its `SessionProof` runs out because no heartbeat has succeeded in time.

use tokio::time::{sleep, timeout};

use super::SessionEngine;
use super::pool::SessionSlot;
use super::store::Session;
use super::sweep::FIRST_SWEEP_DELAY;
use crate::base::clock::Moment;
use crate::base::timeouts::Backoff;
use crate::engine::SessionProof;

/// How many heartbeats are sent within one session timeout.
///
/// On ZooKeeper, the reply to a heartbeat proves only that the one before it has counted. So the proof can be two
/// intervals old. With six heartbeats, that is a third of the timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 6;

impl SessionEngine {
    /// Sends heartbeats right after a session has opened, if opening has used up half of its timeout.
    ///
    /// The session's first proof counts from before the login, so a slow login leaves little of it. Without these
    /// heartbeats, the first holds could then reach their deadlines before the first regular heartbeat.
    pub(super) async fn refresh_after_opening(&self, session: &dyn Session) {
        let proof = session.proof();
        let is_old = || proof.since().plus(proof.timeout / 2) < self.now();
        // This is a loop because ZooKeeper needs two heartbeats to renew the proof.
        let refreshing = async { while is_old() && session.heartbeat().await.is_ok() {} };
        drop(timeout(proof.timeout / 2, refreshing).await);
    }

    /// Does the background work of a session until it has ended, or until the keeper closes.
    pub(super) async fn maintain(&self, slot: &SessionSlot, session: &dyn Session) {
        tokio::select! {
            biased;
            () = self.closed.wait() => return,
            () = self.retire_when_idle(slot, session) => {}
            () = self.keep_alive(session) => {
                // `keep_alive` returns only when the session is lost, so retire the session unconditionally.
                self.retire_if(slot, || true);
                tracing::warn!(server = %self.config.servers(), detail = %why_lost(session.proof(), self.now()), "session lost");
                self.lost_sessions.send_modify(|count| *count += 1);
                self.session_lost.notify_waiters();
            }
            // Removes released entries that a restored backup has brought back. It never returns.
            never = self.undo_restores(session) => match never {},
        }
        // Close even a lost session, because the servers may still have its entries, which block other callers. For
        // example, a newly elected leader of the servers restarts the timeouts of all sessions. And on etcd, a session
        // may briefly have several etcd leases. It counts as lost as soon as one of them has expired, while the others
        // may still have entries.
        let mut backoff = Backoff::new();
        let give_up = self.now().plus(session.proof().timeout);
        while self.now() < give_up && session.close().await.is_err() {
            sleep(backoff.next()).await;
        }
    }

    /// Waits until the session is idle, and takes it out of the pool. Meanwhile it runs a sweep whenever one is due.
    async fn retire_when_idle(&self, slot: &SessionSlot, session: &dyn Session) {
        let is_idle = || slot.closes_in(self.now()).is_zero();
        let first_sweep = self.now().plus(FIRST_SWEEP_DELAY);
        while !self.retire_if(slot, is_idle) {
            sleep(slot.closes_in(self.now())).await;
            // Sweep before an idle session closes, and also in a session that stays in use for long. The call does
            // nothing unless a sweep is due.
            if (is_idle() || first_sweep <= self.now()) && self.is_alive(session) {
                self.sweep_in_background(session).await;
            }
        }
    }

    /// Whether the session's proof is still valid.
    ///
    /// Once the proof has run out, this function abandons it, so that no late reply can extend it. The session must
    /// stay lost, because its contenders stop looking after their entries.
    pub(super) fn is_alive(&self, session: &dyn Session) -> bool {
        let has_lapsed = session.proof().time_left(self.now()).is_zero();
        if has_lapsed {
            session.proof().abandon();
        }
        !has_lapsed
    }

    /// Sends heartbeats until the session is gone, or its proof has run out.
    async fn keep_alive(&self, session: &dyn Session) {
        let proof = session.proof();
        let interval = proof.timeout / HEARTBEATS_PER_TIMEOUT;
        let mut backoff = Backoff::new();
        let mut due = self.now().plus(interval);
        loop {
            sleep(due.since(self.now())).await;
            if !self.is_alive(session) {
                return;
            }
            due = self.now().plus(interval);
            // `proof.heartbeats` only notes how the heartbeats fare, to explain a loss. `session.heartbeat` extends the
            // proof.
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
    }
}

fn why_lost(proof: &SessionProof, now: Moment) -> String {
    match proof.heartbeats.failure(now) {
        _ if proof.is_gone() => "the server has ended it".to_owned(),
        Some(error) => error.into_nameless_error("renewing").to_string(),
        None => "this process sent no heartbeat in time, so it was probably paused".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::lease::DEFAULT_LEASE;
    use crate::engine::StepError;

    #[test]
    fn a_lost_session_says_why() {
        let proof = SessionProof::new(DEFAULT_LEASE, Moment::ZERO);
        assert!(why_lost(&proof, Moment::MAX).contains("paused"));
        proof.heartbeats.sending(Moment::ZERO);
        proof.heartbeats.failed(&StepError::not_sent("connection refused"));
        assert!(why_lost(&proof, Moment::MAX).contains("connection refused"));
        proof.mark_gone();
        assert!(why_lost(&proof, Moment::MAX).contains("ended it"));
    }
}
