//! Stops a session's unanswered transactions from taking effect later. This implements `Session::settle` on etcd.
//!
//! A frozen member of the cluster may pass on a transaction long after the client has given up on it. That transaction
//! could add an entry that no task knows of.
//!
//! So each session has a *fence key*. The client remembers the revision at which that key was last written. Each
//! transaction of the session has the condition that the key has not been written since. To invalidate all earlier
//! transactions, the client simply writes the key.
//!
//! For example, a transaction requires "not written after revision 7", and goes unanswered. The client then writes the
//! key at revision 20. If the transaction arrives later, its condition fails, and it writes nothing.
//!
//! The key does not exist until the session first needs to write it. This fence has nothing to do with fencing tokens.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};

use super::client::EtcdClient;
use super::messages::{Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use super::txn::{NEVER_WRITTEN, NO_LEASE};
use crate::base::lock;
use crate::engine::StepError;

/// The maximum number of times that one transaction is sent.
///
/// A write of the fence key invalidates all transactions in flight, also those whose callers are still waiting. Such a
/// transaction is sent again with the new revision.
const MAX_SENDS: usize = 4;

/// The fence of one session. All transactions that write in the session go through it.
#[derive(Debug)]
pub(super) struct SessionFence {
    key: String,
    /// The id of the etcd lease that stands for the session. The session takes a new lease whenever the cluster has
    /// elected a new leader (`lease.rs` says why).
    lease: AtomicI64,
    /// The revision at which the fence key was last known to be written.
    written: AtomicI64,
    /// The highest value of `written` with which a transaction went unanswered.
    ///
    /// If the two fields are equal, that transaction's condition may still hold, so it could still take effect. Once
    /// `written` is higher, it cannot.
    unanswered: Mutex<Option<i64>>,
}

/// Notes a transaction in `SessionFence::unanswered` when it is dropped, so that a cancelled call is noted too.
///
/// It notes nothing if `finish` has seen a reply, or an error after which the transaction cannot run any more.
struct FencedRequest<'a> {
    fence: &'a SessionFence,
    /// The revision in the transaction's condition on the fence key.
    written: i64,
    /// Whether the transaction may still run.
    is_open: bool,
}

impl FencedRequest<'_> {
    fn finish<T>(mut self, result: &Result<T, StepError>) {
        self.is_open = result.as_ref().is_err_and(|error| !error.is_final());
    }
}

impl Drop for FencedRequest<'_> {
    fn drop(&mut self) {
        if self.is_open {
            let mut unanswered = lock(&self.fence.unanswered);
            *unanswered = unanswered.max(Some(self.written));
        }
    }
}

impl SessionFence {
    pub(super) fn new(client: &EtcdClient, lease: i64) -> Self {
        Self {
            key: client.root.fence(lease),
            lease: AtomicI64::new(lease),
            written: AtomicI64::new(NEVER_WRITTEN),
            unanswered: Mutex::default(),
        }
    }

    pub(super) fn lease(&self) -> i64 {
        self.lease.load(Ordering::Relaxed)
    }

    /// Sends all later writes with this lease, and returns the previous one.
    pub(super) fn replace_lease(&self, lease: i64) -> i64 {
        self.lease.swap(lease, Ordering::Relaxed)
    }

    /// Sends a fenced transaction: the `writes` run if all `conditions` hold, and the `reads` run afterwards in any
    /// case.
    ///
    /// If the transaction fails because the fence key has been written in the meantime, it is sent again.
    ///
    /// `prefixes` are the key prefixes of all names that the transaction touches.
    pub(super) async fn transact(
        &self,
        client: &EtcdClient,
        prefixes: &[&str],
        conditions: &[Compare],
        writes: &[RequestOp],
        reads: &[RequestOp],
    ) -> Result<TxnResponse, StepError> {
        for _ in 0..MAX_SENDS {
            let written = self.written.load(Ordering::Relaxed);
            let request = FencedRequest {
                fence: self,
                written,
                is_open: true,
            };
            let result = client
                .transact(prefixes, self.request(written, conditions, writes, reads))
                .await;
            request.finish(&result);
            let mut response = result?;

            // After a failure, `learn` returns the fence key's current revision. If that is unchanged, one of the
            // caller's own conditions has failed, and a retry would not help.
            if response.succeeded || self.learn(&mut response) <= written {
                return Ok(response);
            }
        }

        Err(StepError::not_sent("other requests of the session keep failing"))
    }

    /// Invalidates all transactions that went unanswered. It sends nothing if none of them can still take effect.
    pub(super) async fn settle(&self, client: &EtcdClient) -> Result<(), StepError> {
        if *lock(&self.unanswered) == Some(self.written.load(Ordering::Relaxed)) {
            self.invalidate(client).await?;
        }
        Ok(())
    }

    /// Invalidates all transactions that were sent so far, by writing the fence key.
    ///
    /// This write may itself be delayed, until after a later call has written the key. It would then needlessly
    /// invalidate the transactions that were sent since. So it has the same condition as they do, and fails in that
    /// case.
    pub(super) async fn invalidate(&self, client: &EtcdClient) -> Result<(), StepError> {
        let written = self.written.load(Ordering::Relaxed);
        let writes = [RequestOp::put(self.key.clone(), "", self.lease()), self.read()];
        self.learn(&mut client.write(self.request(written, &[], &writes, &[])).await?);
        Ok(())
    }

    /// Builds a transaction with the fence's condition. The failure branch also reads the fence key, which shows
    /// whether the fence was the reason.
    fn request(&self, written: i64, conditions: &[Compare], writes: &[RequestOp], reads: &[RequestOp]) -> TxnRequest {
        let conditions = [conditions, &[Compare::not_written_after(&self.key, written)]].concat();
        let mut success = [writes, reads].concat();

        // The session's lease may have been replaced since the caller built these writes, so attach them to the current
        // one.
        let puts = success.iter_mut().filter_map(|write| write.put.as_mut());
        for put in puts.filter(|put| put.lease != NO_LEASE) {
            put.lease = self.lease();
        }

        TxnRequest::new(conditions, success, [reads, &[self.read()]].concat())
    }

    fn read(&self) -> RequestOp {
        RequestOp::read(RangeRequest::key(&self.key))
    }

    /// Removes the read of the fence key from the end of a response. Remembers and returns the revision of the key's
    /// last write.
    fn learn(&self, response: &mut TxnResponse) -> i64 {
        let stored = response.responses.pop().and_then(|last| last.range?.kvs.pop());
        let written = stored.map_or(NEVER_WRITTEN, |stored| stored.mod_revision);
        self.written.fetch_max(written, Ordering::Relaxed);
        written
    }
}
