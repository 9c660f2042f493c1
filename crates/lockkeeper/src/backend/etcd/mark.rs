//! Writes the mark of a scheduled job on etcd: one key with an etcd lease of its own, which expires the mark.
//!
//! All marks of a job use the same key. etcd keeps deleted keys in its index until a compaction, and reads walk over
//! them. So a new key for each run would slow down reads. Each write attaches the key to a new lease. The previous
//! lease is left without a key, and expires by itself.

use std::time::Duration;

use super::client::EtcdClient;
use super::keys::{mark_key, mark_value};
use super::lease::{grant, revoke};
use super::messages::{Compare, RequestOp, TxnRequest};
use crate::base::name::Name;
use crate::engine::StepError;
use crate::error::Effect;

impl EtcdClient {
    /// Stores the mark `start` for at least `ttl`, unless the name already has a higher mark.
    pub(super) async fn add_mark(&self, name: &Name, start: i64, ttl: Duration) -> Result<(), StepError> {
        let lease = self.send_retryable(grant(ttl)).await?.id;
        let key = mark_key(&self.root.prefix(name));
        let value = mark_value(start);

        // In etcd, any comparison of a value fails if the key is missing. So the transaction asks whether the stored
        // mark is higher, and writes in its failure branch, which also covers a missing key.
        let is_higher = Compare::value_above(&key, &value);
        let request = TxnRequest::new(vec![is_higher], Vec::new(), vec![RequestOp::put(key, &value, lease)]);
        let written = self.write(request).await;

        if written.as_ref().is_err_and(|error| error.effect == Effect::None) {
            // The new lease is unused. Revoke it, or each retry would leave a lease behind for the whole `ttl`, which
            // is up to three gaps of the job's schedule.
            drop(revoke(self, lease).await);
        }
        written.map(drop)
    }
}
