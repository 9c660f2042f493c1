//! Reads all keys of a name from etcd, parses keys into a snapshot, and lists names.
//!
//! These reads fetch every key, page by page. They serve inspections and other calls without a session, and they load a
//! *mirror*, the local copy of a name's keys that a watch keeps current. Acquires use the cheaper reads in `queue.rs`.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::client::EtcdClient;
use super::keys::{self, ParsedKey};
use super::messages::{KeyValue, RangeRequest, TimeToLiveRequest};
use super::txn::end_of;
use crate::backend::session::snapshot::{Entry, MAX_TIMED_ENTRIES, ObjectRecord, Role, Snapshot};
use crate::base::name::Name;
use crate::engine::{Cursor, Page, StepError};

/// How many keys one request reads. The server counts all remaining keys for each page, so small pages would cost it
/// more.
const KEYS_PER_PAGE: i64 = 1_000;

impl EtcdClient {
    /// Reads the whole state of a name. An inspection also reports the entries' etcd leases, and for the first few the
    /// time that they have left.
    pub(super) async fn read_name(&self, name: &Name, is_inspection: bool) -> Result<Snapshot, StepError> {
        let (revision, keys) = self.read_keys(&self.root.prefix(name)).await?;
        Ok(self.snapshot(name, revision, keys, is_inspection).await)
    }

    /// Reads all keys under a prefix in pages. Returns them with the revision (etcd's counter of writes) at which they
    /// were all read.
    pub(super) async fn read_keys(&self, prefix: &str) -> Result<(i64, Vec<KeyValue>), StepError> {
        let mut request = RangeRequest::prefix(prefix);
        let mut keys = Vec::new();
        request.limit = KEYS_PER_PAGE;
        loop {
            let page = self.read(request.clone()).await?;
            // 0 asks for the newest state. Read all later pages at the revision of the first, so that they fit
            // together.
            if request.revision == 0 {
                request.revision = page.header.revision;
            }
            keys.extend(page.kvs);
            match keys.last().filter(|_| page.more) {
                // The smallest key after `last` is that key with a zero byte appended.
                Some(last) => request.key = [&last.key[..], &[0]].concat(),
                None => return Ok((request.revision, keys)),
            }
        }
    }

    /// Parses the keys of a name into a snapshot. Only an inspection sends further requests, for the time left of each
    /// lease.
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
                // The prefix has data of another application. Report it as a record of the kind `string`. No object
                // accepts that kind, so callers get an error instead of using the name.
                ParsedKey::Unrelated => {
                    record.get_or_insert_with(|| ObjectRecord {
                        text: "string ".to_owned(),
                        version: 0,
                    });
                }
            }
        }
        entries.sort_by_key(|(entry, _)| entry.position);
        if is_inspection {
            let timed = entries
                .iter_mut()
                .filter(|(entry, _)| entry.role != Role::Mark)
                .take(MAX_TIMED_ENTRIES);
            let lookups: Vec<_> = timed.map(|(entry, lease)| self.set_time_left(entry, *lease)).collect();
            // After a failure, the time stays unknown.
            drop(try_join_all(lookups).await);
        }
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
        // The server rounds down to whole seconds, so add one. The result is capped, because a leader that was just
        // replaced reports more time than the lease was granted for.
        let seconds = lease.ttl.saturating_add(1).min(lease.granted_ttl);
        entry.time_left = Some(Duration::from_secs(seconds.max(0).cast_unsigned()));
        Ok(())
    }

    /// Returns one page of the names that begin with `start`.
    pub(super) async fn list_names(&self, start: &str, cursor: Cursor) -> Result<Page, StepError> {
        let mut request = RangeRequest::prefix(&self.root.prefix_of_names(start));
        // Start at the cursor. The server refuses an empty key, so the lowest start is one zero byte.
        request.key = request.key.max(cursor.position()).max(vec![0]);
        (request.limit, request.keys_only) = (KEYS_PER_PAGE, true);
        let page = self.read(request).await?;
        let names = page.kvs.iter().filter_map(|stored| self.root.name_of(&stored.key));
        let mut names: Vec<_> = names.collect();
        names.dedup();
        let next = page.kvs.last().filter(|_| page.more).map(|last| {
            // The next page starts after the last name's whole prefix. That skips the rest of a long queue, or of
            // another application's keys.
            Cursor::at::<Vec<u8>>(match self.root.split(&last.key) {
                Some((prefix, _)) => end_of(prefix),
                None => [&last.key[..], &[0]].concat(),
            })
        });
        Ok((names, next))
    }
}
