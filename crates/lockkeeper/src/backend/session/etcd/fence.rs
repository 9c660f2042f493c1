//! Keeps an unanswered transaction from taking effect later.
//!
//! A frozen member may propose a transaction long after the client gave up. So each transaction requires that the
//! session's fence key was not written after a revision, and writing that key invalidates all earlier ones. The key
//! exists only in a session that has needed it.

use std::sync::atomic::{AtomicI64, Ordering};

use super::client::EtcdClient;
use super::messages::{Compare, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use crate::engine::StepError;

/// How often a transaction is sent if the fence keeps moving because of other requests.
const MAX_SENDS: usize = 4;

#[derive(Debug)]
pub(super) struct SessionFence {
    key: String,
    /// The session's current lease. It replaces the lease of each write when that is sent.
    lease: AtomicI64,
    /// The revision of the key's last known write, or 0.
    written: AtomicI64,
    /// The highest value of `written` with which a transaction went unanswered, or -1.
    unanswered: AtomicI64,
}

/// Marks a transaction as unanswered if it is dropped while `is_open`.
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

    /// Makes the `writes` if all `conditions` hold, and then the `reads` in any case, all under the `prefixes` of names.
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

    /// Invalidates all transactions that were sent before. A late copy of this request has no effect either.
    pub(super) async fn invalidate(&self, client: &EtcdClient) -> Result<(), StepError> {
        let written = self.written.load(Ordering::Relaxed);
        let writes = [RequestOp::put(self.key.clone(), "", self.lease()), self.read()];
        self.learn(&mut client.write(self.request(written, &[], &writes, &[])).await?);
        Ok(())
    }

    fn request(&self, written: i64, conditions: &[Compare], writes: &[RequestOp], reads: &[RequestOp]) -> TxnRequest {
        let conditions = [conditions, &[Compare::not_written_after(&self.key, written)]].concat();
        let mut success = [writes, reads].concat();
        let puts = success.iter_mut().filter_map(|write| write.put.as_mut());
        puts.filter(|put| put.lease != 0)
            .for_each(|put| put.lease = self.lease());
        TxnRequest::new(conditions, success, [reads, &[self.read()]].concat())
    }

    fn read(&self) -> RequestOp {
        RequestOp::read(RangeRequest::key(&self.key))
    }

    /// Takes the fence key from the end of a response, and returns when it was written.
    fn learn(&self, response: &mut TxnResponse) -> i64 {
        let stored = response.responses.pop().and_then(|last| last.range?.kvs.pop());
        let written = stored.map_or(0, |stored| stored.mod_revision);
        self.written.fetch_max(written, Ordering::Relaxed);
        written
    }
}
