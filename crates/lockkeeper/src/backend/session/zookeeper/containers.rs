//! Deletes the containers that a session has emptied.
//!
//! The servers delete only about 150 containers a second, which a service that locks new names easily exceeds. A
//! client cannot tell a container from a persistent node, so Lockkeeper marks its own, and deletes no other parent.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use zookeeper_client::{Client, MultiReadResult, MultiWriteError};

use super::error::DriverResult;
use super::node::parent_of;
use super::tree::NodeTree;
use crate::base::lock;

/// The data of each container that Lockkeeper creates.
pub(super) const CONTAINER_MARK: &str = "lockkeeper";

/// A container stays for this time after its last use, because a name that is used again would need a new one.
pub(super) const CONTAINER_IDLE_TIME: Duration = Duration::from_secs(1);

/// How many containers one transaction deletes.
pub(super) const CONTAINERS_PER_REQUEST: usize = 200;

impl NodeTree {
    /// Forgets the emptied parents that have been unused for `idle`, and returns them.
    pub(super) fn take_emptied(&self, idle: Duration) -> Vec<String> {
        let mut parents = lock(&self.emptied);
        let unused = parents.extract_if(|_, used| used.elapsed() >= idle);
        unused.map(|(path, _)| path).collect()
    }

    /// Takes note that the node at `path` is about to be deleted.
    pub(super) fn note_deletion(&self, path: &str) {
        if parent_of(path) != self.root {
            lock(&self.emptied).insert(parent_of(path).to_owned(), Instant::now());
        }
    }

    /// Deletes those of the nodes that are empty containers of Lockkeeper. Returns whether it deleted any.
    pub(super) async fn delete_containers(&self, client: &Client, paths: &[String]) -> DriverResult<bool> {
        let (mut reader, mut writer, mut empty) = (client.new_multi_reader(), client.new_multi_writer(), Vec::new());
        paths.iter().try_for_each(|path| reader.add_get_data(path))?;
        for (path, found) in paths.iter().zip(reader.commit().await?) {
            if let MultiReadResult::Data { data, stat } = found
                && data == CONTAINER_MARK.as_bytes()
                && stat.num_children == 0
            {
                self.set_known(path, false);
                self.note_deletion(path);
                writer.add_delete(path, None)?;
                empty.push(path);
            }
        }
        match writer.commit().await {
            Ok(_) => Ok(!empty.is_empty()),
            // One of them is in use again, or gone.
            Err(MultiWriteError::OperationFailed { .. }) => {
                let results = join_all(empty.iter().map(|path| client.delete(path, None))).await;
                Ok(results.iter().any(Result::is_ok))
            }
            Err(MultiWriteError::RequestFailed { source }) => Err(source),
        }
    }
}
