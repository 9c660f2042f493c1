//! Reads all keys of a name from etcd, parses keys into a snapshot, and lists names.
//!
//! These reads fetch every key of a name, page by page. They have two uses:
//!
//! - Calls that only look at a name and need no session, such as an inspection.
//! - Loading a mirror (`feed.rs`).
//!
//! Acquires use the cheaper reads in `queue.rs`.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::client::EtcdClient;
use super::keys::{self, ParsedKey};
use super::messages::{KeyValue, RangeRequest, TimeToLiveRequest};
use super::txn::{NEWEST_REVISION, end_of, key_after};
use crate::backend::recipes::store::signed;
use crate::backend::session::snapshot::{Entry, MAX_TIMED_ENTRIES, ObjectRecord, Role, SHORT_QUEUE, Snapshot};
use crate::base::name::Name;
use crate::engine::{Cursor, Page, StepError};

/// How many keys one request reads. Each reply also reports how many keys the whole remaining range has, and the server
/// must count them. With small pages, it would do that more often.
const KEYS_PER_PAGE: i64 = 1_000;

/// An entry, with the etcd lease to which its key is attached.
struct LeasedEntry {
    entry: Entry,
    lease: i64,
}

/// The parsed keys of a name.
struct NameKeys {
    entries: Vec<LeasedEntry>,
    record: Option<ObjectRecord>,
}

impl NameKeys {
    fn into_snapshot(self, name: &Name, revision: i64) -> Snapshot {
        Snapshot {
            name: name.clone(),
            revision: revision.cast_unsigned(),
            entries: self.entries.into_iter().map(|leased| leased.entry).collect(),
            older_permits: 0,
            record: self.record,
        }
    }
}

/// Whether another application has stored any of these keys.
pub(super) fn has_unrelated(prefix: &str, keys: &[KeyValue]) -> bool {
    (keys.iter()).any(|stored| matches!(keys::parse(prefix, stored.clone()), ParsedKey::Unrelated))
}

impl EtcdClient {
    /// Reads the whole state of a name.
    pub(super) async fn read_name(&self, name: &Name) -> Result<Snapshot, StepError> {
        let (revision, keys) = self.read_keys(&self.root.prefix(name)).await?;
        Ok(self.snapshot(name, revision, keys))
    }

    /// Like [`read_name`](Self::read_name), with the lease of each entry, and the time left of the first ones.
    pub(super) async fn inspect_name(&self, name: &Name) -> Result<Snapshot, StepError> {
        let prefix = self.root.prefix(name);
        let mut request = RangeRequest::prefix(&prefix);
        request.limit = signed(SHORT_QUEUE);

        // Another application's data may be huge, and its first keys are enough to report it.
        let first = self.send_retryable(request).await?;
        let (revision, keys) = if first.more && !has_unrelated(&prefix, &first.kvs) {
            self.read_keys(&prefix).await?
        } else {
            (first.header.revision, first.kvs)
        };
        let mut found = self.parse_keys(name, keys);

        let mut lookups = Vec::new();
        for LeasedEntry { entry, lease } in &mut found.entries {
            entry.session = Some(format!("lease {lease:016x}"));
            // The mark of a job belongs to no session.
            if entry.role != Role::Mark && lookups.len() < MAX_TIMED_ENTRIES {
                lookups.push(self.set_time_left(entry, *lease));
            }
        }

        // After a failure, the time stays unknown.
        drop(try_join_all(lookups).await);
        Ok(found.into_snapshot(name, revision))
    }

    /// Reads all keys under a prefix in pages. Returns them with the revision at which they were all read.
    pub(super) async fn read_keys(&self, prefix: &str) -> Result<(i64, Vec<KeyValue>), StepError> {
        let mut request = RangeRequest::prefix(prefix);
        let mut keys = Vec::new();
        request.limit = KEYS_PER_PAGE;

        loop {
            let page = self.send_retryable(request.clone()).await?;

            // Read all later pages at the revision of the first, so that writes in between do not show in only some of
            // the pages.
            if request.revision == NEWEST_REVISION {
                request.revision = page.header.revision;
            }

            keys.extend(page.kvs);
            match keys.last().filter(|_| page.more) {
                Some(last) => request.key = key_after(&last.key),
                None => return Ok((request.revision, keys)),
            }
        }
    }

    pub(super) fn snapshot(&self, name: &Name, revision: i64, keys: Vec<KeyValue>) -> Snapshot {
        self.parse_keys(name, keys).into_snapshot(name, revision)
    }

    fn parse_keys(&self, name: &Name, keys: Vec<KeyValue>) -> NameKeys {
        let prefix = self.root.prefix(name);
        let mut entries = Vec::with_capacity(keys.len());
        let mut record = None;

        for stored in keys {
            let lease = stored.lease;
            match keys::parse(&prefix, stored) {
                ParsedKey::Entry(entry) => entries.push(LeasedEntry { entry, lease }),
                ParsedKey::Record(found) => record = Some(found),
                // Another application has stored a key under this name's prefix, so callers must not use the name. They
                // learn its kind from the first word of the name's record. So make up a record of the kind `string`,
                // which no object has. Every caller then gets an error about the wrong kind.
                ParsedKey::Unrelated => {
                    record.get_or_insert_with(|| ObjectRecord {
                        text: "string ".to_owned(),
                        version: 0,
                    });
                }
            }
        }

        entries.sort_by_key(|leased| leased.entry.position);
        NameKeys { entries, record }
    }

    async fn set_time_left(&self, entry: &mut Entry, lease: i64) -> Result<(), StepError> {
        let lease = self
            .send_retryable(TimeToLiveRequest { id: lease, keys: false })
            .await?;

        // The server rounds the TTL down to whole seconds, so add one. The result is capped at the lease's full length
        // (`granted_ttl`), because a leader that was just replaced reports more than that.
        let seconds = lease.ttl.saturating_add(1).min(lease.granted_ttl);
        entry.time_left = Some(Duration::from_secs(seconds.max(0).cast_unsigned()));
        Ok(())
    }

    /// Returns one page of the names that begin with `start`.
    pub(super) async fn list_names(&self, start: &str, cursor: Cursor) -> Result<Page, StepError> {
        let mut request = RangeRequest::prefix(&self.root.prefix_of_names(start));
        // Start at the prefix or at the cursor, whichever is later. Both may be empty, but the server refuses an empty
        // key, so the lowest start is one zero byte.
        request.key = request.key.max(cursor.position()).max(vec![0]);
        request.limit = KEYS_PER_PAGE;
        request.keys_only = true;
        let page = self.send_retryable(request).await?;

        let names = page.kvs.iter().filter_map(|stored| self.root.name_of(&stored.key));
        let mut names: Vec<_> = names.collect();
        names.dedup();

        let next = page.kvs.last().filter(|_| page.more).map(|last| {
            // If the page's last key is under some name, the next page starts after all keys of that name. That skips
            // the rest of a long queue, or of another application's keys. Otherwise it starts just after that key.
            Cursor::at::<Vec<u8>>(match self.root.split(&last.key) {
                Some((prefix, _)) => end_of(prefix),
                None => key_after(&last.key),
            })
        });
        Ok((names, next))
    }
}
