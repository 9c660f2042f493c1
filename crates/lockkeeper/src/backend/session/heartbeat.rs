//! The background work of an open session: sending heartbeats, and closing the session when it is idle or lost.
//!
//! The session pool (`pool.rs`) keeps each session in a *slot*, and runs `maintain` for it. To *retire* a session is to
//! take it out of the pool, so that new callers get another one.
//!
//! A session is *lost* when its `SessionProof` runs out, or when the servers report that it has ended.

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
/// On ZooKeeper, the reply to a heartbeat proves only that the servers have counted the previous one. So just before a
/// reply, the proof counts from a heartbeat that was sent two intervals ago. With six heartbeats, that is a third of
/// the timeout, and the proof of a healthy session still has about two thirds left.
const HEARTBEATS_PER_TIMEOUT: u32 = 6;

impl SessionEngine {
    /// Sends heartbeats right after a session has opened, if opening has used up half of its timeout.
    ///
    /// The session's first proof counts from before the login. For example, with a timeout of 3 s and a login that
    /// takes 2.6 s, only 0.4 s are left, while the first regular heartbeat is due after 0.5 s. Without these extra
    /// heartbeats, the first holds would be lost before it.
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
                self.retire(slot);
                tracing::warn!(server = %self.config.servers(), detail = %why_lost(session.proof(), self.now()), "session lost");
                self.lost_sessions.send_modify(|count| *count += 1);
                self.session_lost.notify_waiters();
            }
            never = self.undo_restores(session) => match never {},
        }

        // Close even a lost session. "Lost" may only mean that this client cannot be sure of it, while the servers
        // still have its entries, which block other callers. Two examples:
        //
        // - The servers have elected a new leader, which restarts the timeouts of all sessions.
        // - On etcd, a session moves its entries to a new etcd lease after such an election, and so briefly has several
        //   leases. It is lost as soon as one of them expires, while another may still have entries.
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

            // A sweep needs a session. So offer one just before an idle session closes. A session in constant use never
            // gets there, so after `FIRST_SWEEP_DELAY`, offer one in every pass of this loop. The call does nothing
            // unless a sweep is due.
            if (is_idle() || first_sweep <= self.now()) && self.is_alive(session) {
                self.sweep_in_background(session).await;
            }
        }
    }

    /// Whether the session's proof is still valid.
    ///
    /// Once the proof has run out, the tasks that own the session's entries (`Contender`) stop looking after them. If a
    /// late reply then revived the session, its heartbeats would keep those forgotten entries alive. So this function
    /// also abandons a proof that has run out, after which no reply can extend it.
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

            // `session.heartbeat()` extends the proof by itself. The calls on `proof.heartbeats` only collect what
            // `why_lost` and the holds' errors need to explain a loss.
            let time_left = proof.time_left(self.now());
            proof.heartbeats.sending(self.now(), time_left);
            match timeout(time_left, session.heartbeat()).await {
                Ok(Ok(())) => {
                    proof.heartbeats.confirmed();
                    backoff.reset();
                }
                failure => {
                    if let Ok(Err(error)) = &failure {
                        proof.heartbeats.failed(error, self.now());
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

        proof.heartbeats.sending(Moment::ZERO, DEFAULT_LEASE);
        proof
            .heartbeats
            .failed(&StepError::not_sent("connection refused"), Moment::ZERO);
        assert!(why_lost(&proof, Moment::MAX).contains("connection refused"));

        proof.mark_gone();
        assert!(why_lost(&proof, Moment::MAX).contains("ended it"));
    }
}
