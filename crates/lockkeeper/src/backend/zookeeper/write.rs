//! Commits a transaction of `backend/session/` on ZooKeeper.
//!
//! The changes are sent as one `multi`, which is ZooKeeper's atomic list of operations. The caller also needs a
//! snapshot of each name, so the `multi` is followed by a *listing*, which reads the name's child nodes.
//!
//! ZooKeeper runs a session's requests in order. So the listing is sent right behind the transaction, and both usually
//! take one round trip together.
//!
//! The parent of an entry is a *container*, a node that the servers delete some time after its last child. They would
//! keep a container that never had a child, so each is created in the same transaction as its first child.
//!
//! A transaction fails both if it creates a parent that exists, and if it omits one that is missing. Asking first would
//! cost a round trip, so the session guesses from what it has seen before (`tree.rs`). After a wrong guess, it sends a
//! corrected transaction.

use futures_util::future::{OptionFuture, join_all, try_join_all};
use zookeeper_client::{
    Client, CreateMode, Error as DriverError, MultiWriteError, MultiWriteResult, MultiWriter, Stat,
};

use super::connection::{ANY_VERSION, empty_write};
use super::containers::CONTAINER_SIGNATURE;
use super::error::{DriverResult, if_present};
use super::node::{self, RECORD, VERSION_NODE_PREFIX, parent_of};
use super::read::read_nodes;
use super::size::{SEQUENCE_DIGITS, path_bytes};
use super::tree::NodeTree;
use crate::backend::session::snapshot::{Entry, Role, Snapshot, TokenBlock};
use crate::backend::session::store::{Committed, ExpectedRecord, NameChange, RecordWrite};
use crate::base::random::HashMap;
use crate::error::Effect;

/// How often a transaction is sent at most, while other clients keep creating or deleting its parents.
const MAX_ATTEMPTS: usize = 16;

/// The size limit of a request: the default of the servers' setting `jute.maxbuffer`, rounded down. A longer request
/// makes the server disconnect.
const MAX_REQUEST_BYTES: usize = 1_000_000;

/// The estimated size of one operation's header and ACL.
const OPERATION_BYTES: usize = 100;

/// One operation of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeWrite<'a> {
    Create(CreateMode, &'a str),
    /// Requires that the node exists.
    Check,
    Delete,
}

const NEW_PARENT: NodeWrite<'_> = NodeWrite::Create(CreateMode::Container, CONTAINER_SIGNATURE);

/// The operations of a transaction, each with its path.
type NodeWrites<'a> = Vec<(String, NodeWrite<'a>)>;

impl NodeTree {
    /// Makes the changes and reads their names.
    ///
    /// `effect` is kept up to date with whether something may have been written. So the caller knows that even if it
    /// drops this future after a timeout.
    pub(super) async fn commit(
        &self,
        client: &Client,
        changes: &[NameChange],
        effect: &mut Effect,
    ) -> DriverResult<Committed> {
        let only_reads = changes
            .iter()
            .all(|change| change.add.is_empty() && change.remove.is_empty() && change.record.is_none());
        if only_reads {
            let mut committed = self.read(client, changes).await?;
            committed.is_applied = changes.iter().zip(&committed.snapshots).all(|(change, snapshot)| {
                let found = snapshot.record.as_ref().map(|record| record.version);
                change.if_record.is_none_or(|expected| expected.version() == found)
            });
            return Ok(committed);
        }

        for _ in 0..MAX_ATTEMPTS {
            let mut writes = Vec::new();
            for change in changes {
                if !self.plan_record(client, change, &mut writes).await? {
                    return self.read(client, changes).await;
                }
                self.plan_entries(change, &mut writes);
            }

            let mut writer = self.transaction(client, &writes)?;
            let bytes = ephemeral_bytes(&writes);
            let epoch = self.size.add(client, bytes).await?;
            let written = writer.commit();
            *effect = Effect::Possible;
            self.count_round_trip();
            let listed = self.list_all(client, changes).await;

            let (index, error) = match written.await {
                Ok(results) => {
                    let removed = changes.iter().flat_map(|change| &change.remove);
                    self.size
                        .subtract(epoch, removed.map(|entry| self.counted_bytes(entry)).sum());
                    return self.committed(client, listed?, Some(&results)).await;
                }
                Err(MultiWriteError::OperationFailed { index, source }) => (index, source),
                Err(MultiWriteError::RequestFailed { source }) => return Err(source),
            };
            *effect = Effect::None;
            self.size.subtract(epoch, bytes);

            // One operation has failed, and so nothing was applied. If the cause was a wrong guess about a parent, the
            // loop sends the transaction again. The listing has corrected the guesses by now.
            let (path, write) = writes.get(index).ok_or(DriverError::MarshallingError)?;
            let snapshots = listed?;
            match (write, error) {
                // The URL's path itself does not exist yet.
                (&NEW_PARENT, DriverError::NoNode) if parent_of(path) == self.root => {
                    self.count_round_trip();
                    client.mkdir(&self.root, &self.options(CreateMode::Persistent)).await?;
                }
                // A wrong guess: a parent exists already, or is missing.
                (&NEW_PARENT, DriverError::NodeExists) | (NodeWrite::Create(..), DriverError::NoNode) => {}
                // A wrong guess too. The user may not create the parent, but need not: the listing has found it.
                (&NEW_PARENT, DriverError::NoAuth) if self.is_known(path) => {}
                // An entry or the name's record was not as expected. So a condition has failed, and the commit ends as
                // not applied.
                (_, DriverError::NoNode | DriverError::NodeExists | DriverError::BadVersion) => {
                    return self.committed(client, snapshots, None).await;
                }
                (_, error) => return Err(error),
            }
        }

        // Other clients have created or deleted a parent before each attempt.
        Err(DriverError::NoNode)
    }

    /// Reads the names without changing them.
    async fn read(&self, client: &Client, changes: &[NameChange]) -> DriverResult<Committed> {
        self.count_round_trip();
        let may_lag = changes.iter().all(|change| change.may_lag);
        let caught_up = if may_lag { None } else { Some(empty_write(client)) };
        let snapshots = self.list_all(client, changes).await?;
        OptionFuture::from(caught_up).await.transpose()?;
        self.committed(client, snapshots, None).await
    }

    async fn list_all(&self, client: &Client, changes: &[NameChange]) -> DriverResult<Vec<Snapshot>> {
        let listings = changes
            .iter()
            .map(|change| self.list(client, &change.name, change.excerpt_for.as_ref()));
        try_join_all(listings).await
    }

    /// Builds the result of a commit, and adds the tokens of the new entries to the snapshots.
    async fn committed(
        &self,
        client: &Client,
        mut snapshots: Vec<Snapshot>,
        applied: Option<&[MultiWriteResult]>,
    ) -> DriverResult<Committed> {
        let mut tokens = HashMap::default();
        for result in applied.unwrap_or_default() {
            if let MultiWriteResult::Create { path, stat } = result {
                tokens.insert(path.as_str(), token_of(stat));
            }
        }

        // Older servers do not report the token of a new node in the reply (see `token_of`). `lacks_token` identifies
        // such a node, and `complete` below reads it to get the token. If the node still has none afterwards, it has
        // been deleted meanwhile, and is left out of the snapshot.
        let lacks_token = |path: &str| tokens.get(path) == Some(&None);
        for snapshot in &mut snapshots {
            // After a write, leave out the entries that are marks of jobs. `complete` would need two more round trips
            // to find out when a mark expires, and the caller that has written a mark ignores the snapshot.
            snapshot
                .entries
                .retain(|entry| entry.role != Role::Mark || applied.is_none());
            for entry in &mut snapshot.entries {
                entry.token = tokens.get(entry.key.as_str()).copied().flatten();
            }

            self.complete(client, snapshot, &lacks_token).await?;
            snapshot
                .entries
                .retain(|entry| entry.token.is_some() || !lacks_token(&entry.key));
        }

        Ok(Committed {
            is_applied: applied.is_some(),
            snapshots,
        })
    }

    /// Adds the operations that compare and write the record. Returns false if its version is already known to differ.
    ///
    /// The record's version is the id of its last write (`mzxid`), which no ZooKeeper operation can check. So the
    /// record has a *version node*, a sibling that gets a new name with each write (see `VERSION_NODE_PREFIX`). The
    /// comparison has two parts:
    ///
    /// 1. This function reads the record, compares the version, and finds the version node.
    /// 2. The transaction deletes or checks that node, and so fails if another client has written since the read.
    async fn plan_record<'a>(
        &self,
        client: &Client,
        change: &'a NameChange,
        writes: &mut NodeWrites<'a>,
    ) -> DriverResult<bool> {
        let Some(expected) = change.if_record else {
            return Ok(true);
        };

        let parent = self.path_of(&change.name);
        let path = format!("{parent}/{RECORD}");
        let text = change.record.as_ref().and_then(RecordWrite::text);

        if let ExpectedRecord::Version(expected) = expected {
            self.count_round_trip();
            // Read the record's version, and list its siblings to find the version node.
            let found = read_nodes(client, &[parent.clone(), path.clone()], |_| true).await?;
            let siblings = match &found[..] {
                [Some(node), Some(record)] if record.stat.mzxid.cast_unsigned() == expected => &node.children,
                _ => return Ok(false),
            };
            self.note_existing(&parent);

            let write = if change.record.is_some() {
                NodeWrite::Delete
            } else {
                NodeWrite::Check
            };
            let old = siblings
                .iter()
                .filter(|child| *child == RECORD || child.starts_with(VERSION_NODE_PREFIX));
            writes.extend(old.map(|child| (format!("{parent}/{child}"), write)));
        } else {
            self.plan_parent(&parent, writes);
            if text.is_none() {
                // ZooKeeper has no operation to check that a node is missing. Creating and deleting it fails if it
                // exists.
                writes.push((path.clone(), NodeWrite::Create(CreateMode::Persistent, "")));
                writes.push((path.clone(), NodeWrite::Delete));
            }
        }

        if let Some(text) = text {
            let mode = if matches!(change.record, Some(RecordWrite::Ephemeral(_))) {
                CreateMode::Ephemeral
            } else {
                CreateMode::Persistent
            };
            let version_node = format!("{parent}/{VERSION_NODE_PREFIX}{}", self.next_serial());
            writes.extend([
                (path, NodeWrite::Create(mode, text)),
                (version_node, NodeWrite::Create(mode, "")),
            ]);
        }
        Ok(true)
    }

    /// Adds the operations that create and delete the entries of a change.
    fn plan_entries<'a>(&self, change: &'a NameChange, writes: &mut NodeWrites<'a>) {
        for entry in &change.add {
            let mut parent = self.path_of(&change.name);
            self.plan_parent(&parent, writes);
            if let Some(folder) = node::folder_of(entry.role) {
                parent = format!("{parent}/{folder}");
                self.plan_parent(&parent, writes);
            }

            // A node's name ends with its position in the queue, which the server appends (`Sequential`) unless the
            // entry has a given one.
            let mode = match entry.position {
                _ if entry.role == Role::Mark => CreateMode::Persistent,
                Some(_) => CreateMode::Ephemeral,
                None => CreateMode::EphemeralSequential,
            };
            let child = node::name_of(entry, &self.next_serial(), self.election);
            let text = entry.text.as_deref().unwrap_or_default();
            writes.push((format!("{parent}/{child}"), NodeWrite::Create(mode, text)));
        }

        writes.extend(change.remove.iter().map(|entry| (entry.key.clone(), NodeWrite::Delete)));
    }

    /// Adds the creation of a parent, unless it probably exists or the transaction already creates it.
    fn plan_parent(&self, path: &str, writes: &mut NodeWrites<'_>) {
        if !self.is_known(path) && writes.iter().all(|(planned, _)| planned != path) {
            writes.push((path.to_owned(), NEW_PARENT));
        }
    }

    /// Builds the request for the operations, without sending it. Fails if it would be too long.
    fn transaction<'a>(&self, client: &'a Client, writes: &[(String, NodeWrite<'_>)]) -> DriverResult<MultiWriter<'a>> {
        let mut writer = client.new_multi_writer();
        let mut bytes = 0;
        for (path, write) in writes {
            bytes += OPERATION_BYTES + path.len();
            match *write {
                NodeWrite::Create(mode, text) => {
                    bytes += text.len();
                    writer.add_create(path, text.as_bytes(), &self.options(mode))
                }
                NodeWrite::Check => writer.add_check_version(path, ANY_VERSION),
                NodeWrite::Delete => {
                    self.note_deletion(path);
                    writer.add_delete(path, None)
                }
            }?;
        }

        if bytes > MAX_REQUEST_BYTES {
            return Err(DriverError::BadArguments(
                &"the transaction exceeds ZooKeeper's limit of 1 MB",
            ));
        }
        Ok(writer)
    }

    /// Deletes the entries, each with a request of its own. Returns how many of them existed.
    pub(super) async fn remove(&self, client: &Client, entries: &[Entry]) -> DriverResult<usize> {
        self.count_round_trip();
        for entry in entries {
            self.note_deletion(&entry.key);
        }

        let epoch = self.size.epoch();
        let results = join_all(entries.iter().map(|entry| client.delete(&entry.key, None))).await;

        let mut existed = 0;
        for (entry, result) in entries.iter().zip(results) {
            if if_present(result)?.is_some() {
                self.size.subtract(epoch, self.counted_bytes(entry));
                existed += 1;
            }
        }
        Ok(existed)
    }

    /// How many bytes an entry contributes to the [size](super::size) of this session. Entries of other sessions do not
    /// count. Nor does a job's mark, which belongs to none.
    fn counted_bytes(&self, entry: &Entry) -> usize {
        let is_counted = self.has_added(entry) && entry.role != Role::Mark;
        if is_counted { path_bytes(&entry.key) } else { 0 }
    }
}

/// What a transaction adds to the [size](super::size) of its session.
fn ephemeral_bytes(writes: &NodeWrites<'_>) -> usize {
    let bytes = writes.iter().map(|(path, write)| match write {
        NodeWrite::Create(CreateMode::Ephemeral, _) => path_bytes(path),
        NodeWrite::Create(CreateMode::EphemeralSequential, _) => path_bytes(path) + SEQUENCE_DIGITS,
        _ => 0,
    });
    bytes.sum()
}

/// The fencing tokens of a new node, which follow from the id of the transaction that created it. `None` on older
/// servers, whose reply to a transaction lacks the node's `Stat`.
fn token_of(stat: &Stat) -> Option<TokenBlock> {
    (!stat.is_invalid()).then_some(TokenBlock::of_transaction(stat.czxid.cast_unsigned()))
}
