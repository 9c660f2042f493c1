//! Renews the etcd lease of a session, and decides which replies prove that the session is alive.
//!
//! A lease has a timeout, which each *keep-alive* request restarts. When it expires or is revoked, etcd deletes the
//! keys that are attached to it. A *term* is Raft's number for the reign of one etcd leader.
//!
//! A holder's deadline depends on the proof that its session is alive. A successful keep-alive is not enough for that,
//! for two reasons.
//!
//! First, a leader renews a lease without asking the other members, even after they have replaced it. Its successor
//! would not know of that renewal, and could expire the lease earlier than the client expects. So each keep-alive is
//! sent together with a read that needs a majority, and counts only if both report the same term. That is enough:
//!
//! 1. The read shows that a majority still followed this leader after the keep-alive was sent.
//! 2. A successor needs the votes of a majority too, so it can only have been elected after that.
//! 3. A new leader restarts the timeouts of all leases. So under a successor too, the lease lasts for a full timeout
//!    from when the keep-alive was sent.
//!
//! Second, a leader that was frozen has missed the renewals that went to its successor. When it wakes up, it may revoke
//! the lease as expired, and the other members accept that (seen in etcd 3.4.23 and 3.7.4). So a renewal counts only in
//! the term in which the lease was granted. After an election, the session moves its keys to a new lease, for which no
//! former leader has a timer.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join;
use tokio::sync::Mutex;

use super::client::EtcdClient;
use super::fence::SessionFence;
use super::messages::{
    Compare, GrantRequest, KeepAliveRequest, RequestOp, RevokeRequest, TimeToLiveRequest, TxnRequest,
};
use super::status::is_lease_gone;
use super::txn::MAX_OPERATIONS;
use crate::base::clock::{Clock, Moment};
use crate::engine::{SessionProof, StepError};

/// The longest lease that etcd grants.
const MAX_TTL_SECONDS: u64 = 9_000_000_000;

/// The etcd lease of a session. It is replaced by a new one after each leader election.
#[derive(Debug)]
pub(super) struct SessionLease {
    pub(super) proof: Arc<SessionProof>,
    /// Sends the session's transactions, and stores the id of the current lease.
    pub(super) fence: SessionFence,
    clock: Arc<dyn Clock>,
    /// Locked during a renewal.
    origin: Mutex<LeaseOrigin>,
}

/// When the current lease was granted, and which leases it replaces.
#[derive(Debug)]
struct LeaseOrigin {
    /// The term in which the current lease was granted. It is read before the grant, so it may be too low. That only
    /// causes a needless replacement of the lease.
    term: u64,
    /// The earlier leases that may still have keys, oldest first.
    replaced: Vec<i64>,
}

impl SessionLease {
    pub(super) async fn open(client: &EtcdClient, timeout: Duration, clock: Arc<dyn Clock>) -> Result<Self, StepError> {
        let term = client.connection().await?.term();
        let sent = Moment::of(&*clock);
        let lease = client.send_retryable(grant(timeout)).await?;

        let timeout = Duration::from_secs(lease.ttl.max(0).cast_unsigned());
        Ok(Self {
            proof: Arc::new(SessionProof::new(timeout, sent)),
            fence: SessionFence::new(client, lease.id),
            origin: Mutex::new(LeaseOrigin {
                term,
                replaced: Vec::new(),
            }),
            clock,
        })
    }

    /// The term in which the lease was granted, or an earlier one.
    pub(super) fn term(&mut self) -> u64 {
        self.origin.get_mut().term
    }

    /// Renews the lease, or replaces it if the leader has changed.
    pub(super) async fn renew(&self, client: &EtcdClient) -> Result<(), StepError> {
        let origin = &mut *self.origin.lock().await;
        let connection = client.connection().await?;
        let request = KeepAliveRequest { id: self.fence.lease() };
        let sent = Moment::of(&*self.clock);
        let both = try_join(connection.call(&request), connection.probe());
        let (lease, term) = client.supervise(&connection, both.boxed()).await?;
        if lease.header.raft_term != term {
            return Err(leader_changed());
        }

        // etcd reports a TTL of 0 for a lease that does not exist.
        self.require_alive(lease.ttl > 0)?;

        if term != origin.term {
            let new = client.send_retryable(grant(self.proof.timeout)).await?;
            origin.replaced.push(self.fence.replace_lease(new.id));
            origin.term = term;
        }
        for &old in &origin.replaced {
            self.move_keys(client, old, term).boxed().await?;
        }

        // Extend the proof only after the move. Until then, a former leader could delete keys by revoking an old lease.
        self.proof.confirm(sent);
        for old in take(&mut origin.replaced) {
            // No entry is left on this lease. If revoking it fails, it just expires.
            drop(revoke(client, old).await);
        }
        Ok(())
    }

    /// Revokes all leases that may have keys of the session.
    pub(super) async fn end(&self, client: &EtcdClient) -> Result<(), StepError> {
        let origin = self.origin.lock().await;
        for &lease in origin.replaced.iter().chain([&self.fence.lease()]) {
            revoke(client, lease).await?;
        }
        self.proof.mark_gone();
        Ok(())
    }

    /// Moves all keys of an old lease to the current one.
    ///
    /// A key's position in a lock's queue is the revision at which it was created. The move does not change that
    /// revision, so holders and waiters keep their order.
    async fn move_keys(&self, client: &EtcdClient, old: i64, term: u64) -> Result<(), StepError> {
        // A transaction that is still on its way could add a key to the old lease.
        self.fence.invalidate(client).await?;
        let found = client.send_retryable(TimeToLiveRequest { id: old, keys: true }).await?;

        // Check that the list came from the current leader. A former leader might not know all keys.
        let connection = client.connection().await?;
        if client.supervise(&connection, connection.probe().boxed()).await? != term {
            return Err(leader_changed());
        }
        self.require_alive(found.granted_ttl > 0)?;

        // Each key is moved by a nested transaction, whose condition skips the key if it has left the old lease since
        // the listing, as by a deletion.
        //
        // etcd limits the operations of the outer transaction plus those of its largest nested one. Each nested
        // transaction here has one write, so together they add only one to the count, however many they are. A chunk
        // therefore has one key less than the limit.
        for keys in found.keys.chunks(MAX_OPERATIONS - 1) {
            let moves = keys
                .iter()
                .map(|key| {
                    let put = RequestOp::change_lease(key.clone(), self.fence.lease());
                    RequestOp::nested(vec![Compare::has_lease(key, old)], vec![put])
                })
                .collect();
            client.write(TxnRequest::of(moves)).await?;
        }

        // If the old lease has expired during the move, etcd has deleted the keys that were not moved yet, and the
        // session has lost entries. So check that the old lease still exists, by attaching a key to it. That write
        // fails if the lease is gone.
        //
        // The key is named like a fence key, but it must not be the session's real one. Writing that would invalidate
        // the transactions in flight, and revoking the old lease would then delete it. The real fence key keeps the
        // name of the session's first lease, so a key that is named after the new lease has no other use. It is deleted
        // together with the old lease.
        //
        // A rejected alternative is to revoke the old lease here, because the reply says whether it existed. But if
        // that reply were lost, the retry would find the lease gone in either case.
        let check = RequestOp::put(client.root.fence(self.fence.lease()), "", old);
        client.write(TxnRequest::of(vec![check])).await.map(drop)
    }

    fn require_alive(&self, is_alive: bool) -> Result<(), StepError> {
        if is_alive {
            return Ok(());
        }
        self.proof.mark_gone();
        Err(StepError::not_sent("the session has expired or was revoked"))
    }
}

/// Revokes a lease. Returns whether it existed.
pub(super) async fn revoke(client: &EtcdClient, lease: i64) -> Result<bool, StepError> {
    match client.write(RevokeRequest { id: lease }).await {
        Err(error) if is_lease_gone(&error) => Ok(false),
        revoked => revoked.map(|()| true),
    }
}

fn leader_changed() -> StepError {
    StepError::not_sent("the leader changed")
}

/// The request for a lease of at least `length`. It is safe to retry, because an unused lease just expires.
pub(super) fn grant(length: Duration) -> GrantRequest {
    let seconds = length.as_secs().saturating_add(u64::from(length.subsec_nanos() > 0));
    GrantRequest {
        ttl: seconds.min(MAX_TTL_SECONDS).cast_signed(),
    }
}
