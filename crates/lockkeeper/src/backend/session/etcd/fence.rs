//! Stops a session's unanswered transactions from taking effect later. This implements `Session::settle` on etcd.
//!
//! A frozen member of the cluster may pass on a transaction long after the client has given up on it. That transaction
//! could add an entry that no task knows of.
//!
//! So each session has a *fence key*, and each of its transactions has the condition that this key has not been written
//! since the revision (etcd's counter of writes) that the client last saw. To invalidate all earlier transactions, the
//! client simply writes the key. The key does not exist until the session first needs to do that. This fence has
//! nothing to do with fencing tokens.

use std::sync::atomic::{AtomicI64, Ordering};

use super::client::EtcdClient;
use super::messages::{Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use crate::engine::StepError;

/// How often a transaction is sent at most, if it keeps failing because other requests have written the fence key.
const MAX_SENDS: usize = 4;

/// The fence of one session. All transactions that write in the session go through it.
#[derive(Debug)]
pub(super) struct SessionFence {
    key: String,
    /// The id of the session's current etcd lease, which is replaced after each leader election. Each write that has a
    /// lease gets the current one at the moment when it is sent.
    lease: AtomicI64,
    /// The revision at which the fence key was last known to be written, or 0 if it never was.
    written: AtomicI64,
    /// The highest value of `written` with which a transaction went unanswered, or -1 if none did. If it equals
    /// `written`, the fence key has not been written since, so that transaction can still take effect.
    unanswered: AtomicI64,
}

/// A drop guard for one transaction. It records the transaction as unanswered, unless `finish` has seen a final result:
/// a reply, or an error after which the transaction cannot run any more.
struct FencedRequest<'a> {
    fence: &'a SessionFence,
    written: i64,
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
            self.fence.unanswered.fetch_max(self.written, Ordering::Relaxed);
        }
    }
}

impl SessionFence {
    pub(super) fn new(client: &EtcdClient, lease: i64) -> Self {
        Self {
            key: client.root.fence(lease),
            lease: AtomicI64::new(lease),
            written: AtomicI64::new(0),
            unanswered: AtomicI64::new(-1),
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
    /// `prefixes` are the key prefixes of all names that the transaction touches. If the fence key has been written in
    /// the meantime, the transaction is sent again.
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
            // If the fence key is unchanged, one of the caller's own conditions has failed, and a retry would not help.
            if response.succeeded || self.learn(&mut response) <= written {
                return Ok(response);
            }
        }
        Err(StepError::not_sent("other requests of the session keep failing"))
    }

    /// Invalidates all transactions that went unanswered.
    pub(super) async fn settle(&self, client: &EtcdClient) -> Result<(), StepError> {
        if self.unanswered.load(Ordering::Relaxed) == self.written.load(Ordering::Relaxed) {
            self.invalidate(client).await?;
        }
        Ok(())
    }

    /// Invalidates all transactions that were sent so far, by writing the fence key.
    ///
    /// This write has the fence's condition too. So if it is delayed until after a newer write of the key, it fails.
    /// Otherwise it would needlessly invalidate the transactions that were sent since.
    pub(super) async fn invalidate(&self, client: &EtcdClient) -> Result<(), StepError> {
        let written = self.written.load(Ordering::Relaxed);
        // Also read the key, to learn its new revision. There are no further conditions or reads.
        let writes = [RequestOp::put(self.key.clone(), "", self.lease()), self.read()];
        self.learn(&mut client.write(self.request(written, &[], &writes, &[])).await?);
        Ok(())
    }

    /// Builds a transaction with the fence's condition. The failure branch also reads the fence key, which shows
    /// whether the fence was the reason.
    fn request(&self, written: i64, conditions: &[Compare], writes: &[RequestOp], reads: &[RequestOp]) -> TxnRequest {
        let conditions = [conditions, &[Compare::not_written_after(&self.key, written)]].concat();
        let mut success = [writes, reads].concat();
        // Replace each write's lease with the current one. A lease of 0 means that the key has none.
        let puts = success.iter_mut().filter_map(|write| write.put.as_mut());
        puts.filter(|put| put.lease != 0)
            .for_each(|put| put.lease = self.lease());
        TxnRequest::new(conditions, success, [reads, &[self.read()]].concat())
    }

    fn read(&self) -> RequestOp {
        RequestOp::read(RangeRequest::key(&self.key))
    }

    /// Removes the read of the fence key from the end of a response. Records and returns the revision of the key's last
    /// write.
    fn learn(&self, response: &mut TxnResponse) -> i64 {
        let stored = response.responses.pop().and_then(|last| last.range?.kvs.pop());
        let written = stored.map_or(0, |stored| stored.mod_revision);
        self.written.fetch_max(written, Ordering::Relaxed);
        written
    }
}
