//! Reads the nodes of a name from ZooKeeper, and builds a snapshot from them.
//!
//! Each name has a node. For a lock, the entries are the children of that node. One listing of them is enough, because
//! each child's name has its owner id, role and position (`node.rs`).
//!
//! Other objects have up to three special children, which this file calls *folders*:
//!
//! - the parent of a semaphore's permits;
//! - the parent of its *applicants*, the callers that wait for permits;
//! - the node with the name's record, although it has no children.
//!
//! The folders are read together with the name's node, in one atomic request.
//!
//! If a node has many children, they are not listed for each read. They come from a *mirror*, a local copy that a watch
//! keeps current (`mirror.rs`).
//!
//! A member serves reads from its own state, which may lag. A read that must be fresh is preceded by an `empty_write`,
//! a write that changes nothing. The member runs the read only after that write, and thus after all earlier ones.
//!
//! A *zxid* is the id of a ZooKeeper transaction, and rises with each one. A node's metadata, its `Stat`, has three:
//!
//! - `czxid` is that of the node's creation. An entry's fencing token comes from it.
//! - `mzxid` is that of the node's last write. It serves as the version of a record.
//! - `pzxid` is that of the last change of its children. The highest `pzxid` of a name's node and folders is the
//!   snapshot's revision.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::OnceCell;
use zookeeper_client::{Client, CreateMode, Error as DriverError, MultiReadResult, MultiWriteResult, Stat};

use super::connection::empty_write;
use super::error::{DriverResult, if_present};
use super::mirror::ChildMirror;
use super::node::or_slash;
use super::node::{APPLICANTS, LAST_NUMBER, PERMITS, RECORD};
use super::tree::NodeTree;
use crate::backend::session::path::unescape;
use crate::backend::session::snapshot::{Entry, ObjectRecord, Role, Snapshot, TokenBlock, excerpt};
use crate::base::clock::unix_time;
use crate::base::name::Name;
use crate::base::owner::Owner;

/// The children of a name's node whose contents belong to its snapshot.
const FOLDERS: [&str; 3] = [PERMITS, APPLICANTS, RECORD];

/// The name of a node that `leader_time` creates and deletes in one transaction. No escaped lock name can equal it.
const CLOCK: &str = "%clock";

pub(super) struct NodeContents {
    pub(super) data: Vec<u8>,
    pub(super) stat: Stat,
    pub(super) children: Vec<String>,
}

/// Reads several nodes at the same instant. It also lists the children of those for which `lists` returns true.
///
/// A missing node yields `None`.
pub(super) async fn read_nodes(
    client: &Client,
    paths: &[String],
    lists: impl Fn(&String) -> bool,
) -> DriverResult<Vec<Option<NodeContents>>> {
    let mut reader = client.new_multi_reader();
    for path in paths {
        reader.add_get_data(path)?;
        if lists(path) {
            reader.add_get_children(path)?;
        }
    }
    let mut results = reader.commit().await?.into_iter();

    // The results are in the order of the requests: a node's data, and then its children if they were asked for.
    let mut nodes = Vec::with_capacity(paths.len());
    for path in paths {
        let node = results.next();
        let listing = if lists(path) {
            results.next()
        } else {
            Some(MultiReadResult::Children { children: Vec::new() })
        };
        nodes.push(match (node, listing) {
            (Some(MultiReadResult::Data { data, stat }), Some(MultiReadResult::Children { children })) => {
                Some(NodeContents { data, stat, children })
            }
            (Some(MultiReadResult::Error { err }), _) => if_present(Err(err))?,
            _ => return Err(DriverError::MarshallingError),
        });
    }
    Ok(nodes)
}

/// The revision that a snapshot of this name would have. A watch uses it to notice a change since an earlier snapshot.
pub(super) async fn revision_of(client: &Client, path: String) -> DriverResult<u64> {
    // Only the nodes' metadata is needed, so no children are listed.
    let found = read_nodes(client, &with_folders(path), |_| false).await?;

    // A snapshot uses the record's `mzxid`, while this function uses `pzxid` for all nodes. The result is the same.
    // Each write of the record deletes its node and creates it again, so both numbers are the zxid of that creation.
    let revisions = found.iter().flatten().map(|node| node.stat.pzxid.cast_unsigned());
    Ok(revisions.max().unwrap_or(0))
}

fn empty_snapshot(name: &Name) -> Snapshot {
    Snapshot {
        older_permits: 0,
        name: name.clone(),
        revision: 0,
        entries: Vec::new(),
        record: None,
    }
}

pub(super) fn folders_of(path: &str) -> [String; 3] {
    FOLDERS.map(|folder| [path, folder].join("/"))
}

fn with_folders(path: String) -> Vec<String> {
    folders_of(&path).into_iter().chain([path]).collect()
}

impl NodeTree {
    /// Whether a name's node had a record or the folders of a semaphore when it was last read.
    pub(super) fn has_folders(&self, path: &str) -> bool {
        folders_of(path).iter().any(|folder| self.is_known(folder))
    }

    /// Reads a name's record and entries, as the connected member has them. `complete` must then order the entries.
    ///
    /// It takes the cheapest of three ways that works:
    ///
    /// 1. For a name with many children and no folders, it reads the mirror.
    /// 2. For any other name that had no folders at its last read, it lists the children.
    /// 3. If the name had folders, or that listing shows one, it reads the name's node and all folders at once.
    pub(super) async fn list(
        &self,
        client: &Client,
        name: &Name,
        excerpt_for: Option<&Owner>,
    ) -> DriverResult<Snapshot> {
        let path = self.path_of(name);
        let mut snapshot = empty_snapshot(name);

        if self.mirrors.is_long(&path)
            && !self.has_folders(&path)
            && let Some(stat) = client.check_stat(&path).await?
            && let Some((entries, now)) = self.mirrored(client, (&path, &stat), excerpt_for).await?
        {
            self.note_existing(&path);
            snapshot.entries = entries;
            snapshot.revision = now.pzxid.cast_unsigned();
            return Ok(snapshot);
        }

        if !self.has_folders(&path) {
            let found = if_present(client.get_children(&path).await)?;
            self.note_read(&path, found.as_ref());
            let Some((children, stat)) = found else {
                return Ok(snapshot);
            };
            if !children.iter().any(|child| FOLDERS.contains(&child.as_str())) {
                self.add_children(&mut snapshot, &path, &children, &stat);
                return Ok(snapshot);
            }

            // The listing has shown a folder, so a second request is needed.
            self.count_round_trip();
        }

        // The first two paths are the semaphore's folders. Those with many children are not listed here, but taken from
        // their mirrors below.
        let paths = with_folders(path);
        let long: Vec<_> = paths[..2]
            .iter()
            .filter(|folder| self.mirrors.is_long(folder))
            .collect();
        let mut nodes = read_nodes(client, &paths, |path| !long.contains(&path)).await?;

        for (folder, found) in paths.iter().zip(&nodes) {
            let Some(found) = found.as_ref().filter(|_| long.contains(&folder)) else {
                continue;
            };
            match self.mirrored(client, (folder, &found.stat), None).await? {
                Some((entries, now)) if now.pzxid == found.stat.pzxid => snapshot.entries.extend(entries),
                // The mirror is unusable, or newer than the other nodes. The permits must be from the same instant as
                // the record, so read everything again without mirrors.
                _ => {
                    snapshot.entries.clear();
                    nodes = read_nodes(client, &paths, |_| true).await?;
                    break;
                }
            }
        }

        for (path, found) in paths.iter().zip(nodes) {
            self.note_read(path, found.as_ref());
            let Some(NodeContents { data, stat, children }) = found else {
                continue;
            };
            if self.folder_in(path) == Some(RECORD) {
                let text = String::from_utf8_lossy(&data).into_owned();
                let version = stat.mzxid.cast_unsigned();
                snapshot.revision = snapshot.revision.max(version);
                snapshot.record = Some(ObjectRecord { text, version });
            } else {
                self.add_children(&mut snapshot, path, &children, &stat);
            }
        }
        Ok(snapshot)
    }

    /// Reads the entries below a parent from its mirror. Returns them with the parent's `Stat` at that time, which is
    /// no older than `stat`. Returns `None` if the caller must list the children instead.
    async fn mirrored(
        &self,
        client: &Client,
        (parent, stat): (&str, &Stat),
        excerpt_for: Option<&Owner>,
    ) -> DriverResult<Option<(Vec<Entry>, Stat)>> {
        let parse = |child: &str| self.entry(parent, child);
        self.mirrors
            .read(client, (parent, stat), &parse, |mirror| {
                Self::entries_in(mirror, excerpt_for)
            })
            .await
    }

    fn entries_in(mirror: &ChildMirror, excerpt_for: Option<&Owner>) -> Option<(Vec<Entry>, Stat)> {
        if FOLDERS.iter().any(|folder| mirror.children.contains_key(*folder)) {
            return None;
        }
        let all = mirror.children.values().flatten();

        // An excerpt needs the order of the entries, which comes from the sequence numbers that ZooKeeper appends
        // to their names. Once the parent's counter has overflowed (`LAST_NUMBER`), those numbers do not show the
        // order, so all entries are returned.
        let entries = match excerpt_for.filter(|_| all.clone().all(|entry| entry.position < LAST_NUMBER)) {
            Some(owner) => excerpt(&all, owner).into_iter().cloned().collect(),
            None => all.cloned().collect(),
        };
        Some((entries, mirror.stat))
    }

    fn add_children(&self, snapshot: &mut Snapshot, parent: &str, children: &[String], stat: &Stat) {
        snapshot.revision = snapshot.revision.max(stat.pzxid.cast_unsigned());
        self.mirrors.note_listing(parent, children.len());
        let entries = children.iter().filter_map(|child| self.entry(parent, child));
        snapshot.entries.extend(entries);
    }

    /// Completes a snapshot from `list`, and sorts its entries.
    ///
    /// The listing gave only the names of the entries' nodes. So this function first reads some of the nodes
    /// themselves:
    ///
    /// - the mark of a job, which is stored as an entry, to learn when it expires;
    /// - each entry whose sequence number has overflowed (`LAST_NUMBER`), to learn when it was created;
    /// - each entry for whose path `is_wanted` returns true, to learn its token, session and text.
    pub(super) async fn complete(
        &self,
        client: &Client,
        snapshot: &mut Snapshot,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> DriverResult<()> {
        let mut reads = Vec::new();
        for entry in &mut snapshot.entries {
            if entry.role == Role::Mark || entry.position == LAST_NUMBER || is_wanted(&entry.key) {
                reads.push(async move { (client.get_data(&entry.key).await, entry) });
            }
        }
        if !reads.is_empty() {
            self.count_round_trip();
        }

        let clock = OnceCell::new();
        for (found, entry) in join_all(reads).await {
            // An entry that was deleted since the listing stays in the snapshot. Otherwise a held lock could look free:
            // 1. The listing shows a reader's entry.
            // 2. The reader upgrades, which replaces that entry with a writer's entry.
            // 3. The read here finds the reader's entry gone, and the listing does not have the writer's.
            let Some((data, stat)) = if_present(found)? else {
                // A deleted mark counts as expired.
                entry.time_left = (entry.role == Role::Mark).then_some(Duration::ZERO);
                continue;
            };

            let text = String::from_utf8_lossy(&data);
            if entry.role == Role::Mark {
                // A mark's data is its TTL in milliseconds, which counts from the node's creation. Timestamps are whole
                // milliseconds, so one is added to keep the mark from expiring early.
                let end = since_epoch(stat.ctime.saturating_add(text.parse().unwrap_or(0)).saturating_add(1));
                entry.time_left = Some(match clock.get_or_try_init(|| self.leader_time(client)).await? {
                    Some(now) => end.saturating_sub(*now),
                    // The client lacks the permission or the quota to read the leader's clock, so estimate with the
                    // local one. That clock may be wrong, and must never expire the mark. So at least one second is
                    // always left.
                    None => end.saturating_sub(unix_time()).max(Duration::from_secs(1)),
                });
            }

            if entry.position == LAST_NUMBER {
                // Put the entry behind all that have a valid number, in the order of creation.
                entry.position = LAST_NUMBER.saturating_add(stat.czxid);
            }

            entry.token = Some(TokenBlock::of_transaction(stat.czxid.cast_unsigned()));
            entry.session = (stat.ephemeral_owner != 0).then(|| format!("session {:#x}", stat.ephemeral_owner));
            entry.text = Some(text.into_owned());
        }

        snapshot.entries.sort_by_key(|entry| entry.position);
        Ok(())
    }

    /// Reads the clock of ZooKeeper's leader, which sets the timestamps of all nodes, as the time since the Unix epoch.
    ///
    /// ZooKeeper has no request for that. So one transaction creates, writes and deletes a node, and the reply has the
    /// time of that write. Returns `None` if the client may not create the node.
    async fn leader_time(&self, client: &Client) -> DriverResult<Option<Duration>> {
        // The node lies directly below the root. Below a name, it would wake that name's watchers, which would then
        // read the clock too.
        let path = format!("{}/{CLOCK}", self.root);
        let mut writer = client.new_multi_writer();
        writer.add_create(&path, &[], &self.options(CreateMode::Persistent))?;
        writer.add_set_data(&path, &[], None)?;
        writer.add_delete(&path, None)?;

        self.count_round_trip();
        match writer.commit().await.map_err(DriverError::from).as_deref() {
            Ok([_, MultiWriteResult::SetData { stat }, _]) => Ok(Some(since_epoch(stat.mtime))),
            Ok(_) => Err(DriverError::MarshallingError),
            Err(DriverError::NoAuth | DriverError::QuotaExceeded) => Ok(None),
            Err(error) => Err(error.clone()),
        }
    }

    /// Reads a name with the token, the session and the text of every entry.
    pub(super) async fn inspect(&self, client: &Client, name: &Name) -> DriverResult<Snapshot> {
        self.count_round_trip();

        // This sends the write at once, without an `await`. So the listing follows it in the same round trip.
        let caught_up = empty_write(client);
        let excerpt_for = None;
        let mut snapshot = self.list(client, name, excerpt_for).await?;
        caught_up.await?;

        self.complete(client, &mut snapshot, &|_| true).await?;

        // An entry without a token was deleted before `complete` could read it.
        snapshot.entries.retain(|entry| entry.token.is_some());
        Ok(snapshot)
    }

    /// Returns the entries of the client's session, each with its name.
    pub(super) async fn own_entries(&self, client: &Client) -> DriverResult<Vec<(Name, Entry)>> {
        // `size` tracks the total length of the session's paths. It needs the same list, so it makes the request.
        let paths = self.size.list(client).await?;
        Ok(paths.iter().filter_map(|path| self.entry_at(path)).collect())
    }

    fn entry_at(&self, path: &str) -> Option<(Name, Entry)> {
        let (parent, child) = path.rsplit_once('/')?;
        let name = unescape(parent.strip_prefix(&self.root)?.split('/').nth(1)?)?;
        Some((Name::new(&name).ok()?, self.entry(parent, child)?))
    }

    /// Returns all names that start with `prefix`. ZooKeeper cannot list children in pages.
    pub(super) async fn names(&self, client: &Client, prefix: &str) -> DriverResult<Vec<String>> {
        self.count_round_trip();
        let caught_up = empty_write(client);
        let children = if_present(client.list_children(or_slash(&self.root)).await)?.unwrap_or_default();
        caught_up.await?;

        let names = children.iter().filter_map(|child| unescape(child));
        Ok(names.filter(|name| name.starts_with(prefix)).collect())
    }
}

/// Converts one of ZooKeeper's timestamps, which are in milliseconds.
fn since_epoch(timestamp: i64) -> Duration {
    Duration::from_millis(timestamp.max(0).cast_unsigned())
}
