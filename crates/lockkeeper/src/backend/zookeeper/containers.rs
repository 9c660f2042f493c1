//! Deletes the ZooKeeper parent nodes that a session has left empty.
//!
//! The parent of a name's entries is a *container*, a kind of node that the servers delete some time after its last
//! child. But they delete only about 150 containers a second, and a service that locks ever new names easily creates
//! more. So the keeper deletes its empty containers itself.
//!
//! A client cannot tell a container from a persistent node, which another application may need. So Lockkeeper writes a
//! fixed text, its *signature*, into the containers that it creates, and deletes no other parent.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use zookeeper_client::{Client, MultiReadResult, MultiWriteError};

use super::error::DriverResult;
use super::node::parent_of;
use super::tree::NodeTree;
use crate::base::lock;

/// The data of each container that Lockkeeper creates.
pub(super) const CONTAINER_SIGNATURE: &str = "lockkeeper";

/// How long an empty container is kept after its last use. A name that is locked again soon can then reuse it.
pub(super) const CONTAINER_IDLE_TIME: Duration = Duration::from_secs(1);

/// How many containers one transaction deletes.
pub(super) const CONTAINERS_PER_REQUEST: usize = 200;

impl NodeTree {
    /// Takes the possibly empty parents that have been unused for at least `idle` off the list that `note_deletion`
    /// fills, and returns them.
    pub(super) fn take_emptied(&self, idle: Duration) -> Vec<String> {
        let mut parents = lock(&self.emptied);
        let unused = parents.extract_if(|_, used| used.elapsed() >= idle);
        unused.map(|(path, _)| path).collect()
    }

    /// Notes that the node at `path` is about to be deleted, so that its parent may become empty.
    pub(super) fn note_deletion(&self, path: &str) {
        if parent_of(path) != self.root {
            lock(&self.emptied).insert(parent_of(path).to_owned(), Instant::now());
        }
    }

    /// Deletes those of the nodes that are empty containers of Lockkeeper. Returns whether it deleted any.
    pub(super) async fn delete_containers(&self, client: &Client, paths: &[String]) -> DriverResult<bool> {
        let mut reader = client.new_multi_reader();
        for path in paths {
            reader.add_get_data(path)?;
        }

        let mut writer = client.new_multi_writer();
        let mut empty = Vec::new();
        for (path, found) in paths.iter().zip(reader.commit().await?) {
            if let MultiReadResult::Data { data, stat } = found
                && data == CONTAINER_SIGNATURE.as_bytes()
                && stat.num_children == 0
            {
                // Later writes must create this parent again, and its own parent may become empty in turn.
                self.note_missing(path);
                self.note_deletion(path);

                // `None` accepts any version of the node. The server never deletes a node that has children.
                writer.add_delete(path, None)?;
                empty.push(path);
            }
        }

        match writer.commit().await {
            Ok(_) => Ok(!empty.is_empty()),
            // One of the nodes has a new child or is already gone, which fails the whole transaction. Delete them one
            // by one.
            Err(MultiWriteError::OperationFailed { .. }) => {
                let results = join_all(empty.iter().map(|path| client.delete(path, None))).await;
                Ok(results.iter().any(Result::is_ok))
            }
            Err(MultiWriteError::RequestFailed { source }) => Err(source),
        }
    }
}
