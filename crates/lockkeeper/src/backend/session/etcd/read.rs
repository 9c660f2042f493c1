//! Reads the state of a name, and lists names.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::client::EtcdClient;
use super::keys::{self, ParsedKey, StoredCooldown};
use super::messages::{KeyValue, RangeRequest, TimeToLiveRequest, TimeToLiveResponse};
use super::txn::end_of;
use crate::backend::session::snapshot::{Entry, MAX_TIMED_ENTRIES, ObjectRecord, Role, Snapshot};
use crate::base::name::Name;
use crate::engine::{Cursor, Page, StepError};

/// The server counts all remaining keys for each page, so small pages would cost it more.
const KEYS_PER_PAGE: i64 = 1_000;

impl EtcdClient {
    pub(super) async fn read_name(&self, name: &Name, is_inspection: bool) -> Result<Snapshot, StepError> {
        let (revision, keys) = self.read_keys(&self.root.prefix(name)).await?;
        Ok(self.snapshot(name, revision, keys, is_inspection).await)
    }

    /// Reads all keys under a prefix in pages. Returns them with their common revision.
    pub(super) async fn read_keys(&self, prefix: &str) -> Result<(i64, Vec<KeyValue>), StepError> {
        let mut request = RangeRequest::prefix(prefix);
        let mut keys = Vec::new();
        request.limit = KEYS_PER_PAGE;
        loop {
            let page = self.read(request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.revision;
            }
            keys.extend(page.kvs);
            match keys.last().filter(|_| page.more) {
                Some(last) => request.key = [&last.key[..], &[0]].concat(),
                None => return Ok((request.revision, keys)),
            }
        }
    }

    /// Interprets the keys of a name. It sends requests only for a cooldown or an inspection.
    pub(super) async fn snapshot(
        &self,
        name: &Name,
        revision: i64,
        keys: Vec<KeyValue>,
        is_inspection: bool,
    ) -> Snapshot {
        let prefix = self.root.prefix(name);
        let mut entries = Vec::with_capacity(keys.len());
        let mut record = None;
        for stored in keys {
            let lease = stored.lease;
            match keys::parse(&prefix, stored) {
                ParsedKey::Entry(entry) => {
                    let session = is_inspection.then(|| format!("lease {lease:016x}"));
                    entries.push((Entry { session, ..entry }, lease));
                }
                ParsedKey::Record(found) => record = Some(found),
                // No object accepts this kind of record.
                ParsedKey::Unrelated => {
                    record.get_or_insert_with(|| ObjectRecord {
                        text: "string ".to_owned(),
                        version: 0,
                    });
                }
            }
        }
        entries.sort_by_key(|(entry, _)| entry.position);
        let is_timed = |(entry, _): &&mut (Entry, i64)| is_inspection || entry.role == Role::Cooldown;
        let timed = entries.iter_mut().filter(is_timed).take(MAX_TIMED_ENTRIES);
        let lookups: Vec<_> = timed.map(|(entry, lease)| self.set_time_left(entry, *lease)).collect();
        // After a failure, a cooldown keeps its whole length as an upper limit.
        drop(try_join_all(lookups).await);
        Snapshot {
            older_permits: 0,
            name: name.clone(),
            revision: revision.cast_unsigned(),
            entries: entries.into_iter().map(|(entry, _)| entry).collect(),
            record,
        }
    }

    async fn set_time_left(&self, entry: &mut Entry, lease: i64) -> Result<(), StepError> {
        let lease = self.read(TimeToLiveRequest { id: lease, keys: false }).await?;
        let cooldown = entry.text.as_deref().filter(|_| entry.role == Role::Cooldown);
        let stored = cooldown.and_then(StoredCooldown::parse);
        let by_clock = stored.and_then(|stored| stored.left_after_election(lease.header.raft_term));
        entry.time_left = Some(time_left(&lease, entry.time_left).min(by_clock.unwrap_or(Duration::MAX)));
        Ok(())
    }

    pub(super) async fn list_names(&self, start: &str, cursor: Cursor) -> Result<Page, StepError> {
        let mut request = RangeRequest::prefix(&self.root.prefix_of_names(start));
        // The server rejects an empty key.
        request.key = request.key.max(cursor.position()).max(vec![0]);
        (request.limit, request.keys_only) = (KEYS_PER_PAGE, true);
        let page = self.read(request).await?;
        let names = page.kvs.iter().filter_map(|stored| self.root.name_of(&stored.key));
        let mut names: Vec<_> = names.collect();
        names.dedup();
        let next = page.kvs.last().filter(|_| page.more).map(|last| {
            // This skips the rest of a long queue, or of another application's tree.
            Cursor::at::<Vec<u8>>(match self.root.split(&last.key) {
                Some((prefix, _)) => end_of(prefix),
                None => [&last.key[..], &[0]].concat(),
            })
        });
        Ok((names, next))
    }
}

/// An upper limit for the time left of a lease, or of a cooldown that is shorter than its lease.
fn time_left(lease: &TimeToLiveResponse, cooldown: Option<Duration>) -> Duration {
    let seconds = |count: i64| Duration::from_secs(count.max(0).cast_unsigned());
    // The server rounds down.
    let (granted, left) = (seconds(lease.granted_ttl), seconds(lease.ttl.saturating_add(1)));
    cooldown.unwrap_or(granted).saturating_sub(granted.saturating_sub(left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cooldown_ends_only_when_its_lease_proves_it() {
        // The last two are the replies for an unknown lease, and those of a leader that was just deposed.
        for (granted_ttl, ttl, left_ms) in [
            (2, 1, 1_500),
            (2, 0, 500),
            (5, 2, 0),
            (0, -1, 1_500),
            (2, i64::MAX, 1_500),
        ] {
            let left = time_left(
                &TimeToLiveResponse {
                    ttl,
                    granted_ttl,
                    ..TimeToLiveResponse::default()
                },
                Some(Duration::from_millis(1_500)),
            );
            assert_eq!(left.as_millis(), left_ms, "{ttl} of {granted_ttl}");
        }
    }
}
