//! A cooldown: a key on a lease of its own, with the value `LENGTH END TERM`.
//!
//! The lease measures the `LENGTH` on the leader's clock. But each new leader starts all leases again, and etcd has no
//! clock to ask. So the key also has its `END` by the writer's wall clock, both in milliseconds. Other clients use that
//! only once the leader's term differs from `TERM`, and then allow for clock skew.

use std::time::Duration;

use super::client::EtcdClient;
use super::keys::{self, StoredCooldown};
use super::lease::{grant, revoke};
use super::messages::{Compare, RequestOp, TxnRequest};
use crate::backend::session::snapshot::Entry;
use crate::backend::session::store::NewEntry;
use crate::backend::session::store::unix_time;
use crate::engine::StepError;

/// How far a reader's wall clock may be ahead of the writer's without ending a cooldown early.
const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_secs(2);

impl StoredCooldown {
    /// An upper limit for the time left, if the lease has been started again by the leader of `term`.
    pub(super) fn left_after_election(&self, term: u64) -> Option<Duration> {
        (term != self.term).then(|| (self.end + CLOCK_SKEW_ALLOWANCE).saturating_sub(unix_time()))
    }
}

impl EtcdClient {
    pub(super) async fn add_cooldown(&self, run: &Entry, length: Duration) -> Result<bool, StepError> {
        let lease = self.read(grant(length)).await?;
        let (end, term) = (unix_time() + length, lease.header.raft_term);
        let value = format!("{} {} {term}", length.as_millis(), end.as_millis());
        let prefix = self.root.split(run.key.as_bytes()).unwrap_or_default().0;
        let key = keys::entry_key(prefix, lease.id, 0, &NewEntry::cooldown_of(run));
        let put = RequestOp::put(key, &value, lease.id);
        let request = TxnRequest::new(vec![Compare::exists(&run.key)], vec![put], Vec::new());
        let is_added = self.write(request).await.map(|response| response.succeeded);
        if is_added != Ok(true) {
            // Without a key, no client would find this lease again.
            drop(revoke(self, lease.id).await);
        }
        is_added
    }
}
