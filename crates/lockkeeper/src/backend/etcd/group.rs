//! Sends the writes of concurrent callers as one etcd transaction: a [group](crate::backend::session::grouping).
//!
//! A write must have the same result in a group as it has alone:
//!
//! - Each write is a nested transaction with its own conditions, so it succeeds or fails by itself. One of them is its
//!   [fence](super::fence), a condition that the session can make false to stop a delayed write.
//! - A group has at most one write for each name. All writes of a group get the same revision. Revisions serve as queue
//!   positions and fencing tokens, and two entries of one name would then be tied.
//! - If the server refuses a whole group, each write is sent again alone.

use std::sync::Arc;

use futures_util::future::join_all;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::client::{EtcdClient, QueuedWrite};
use super::messages::{RequestOp, TxnRequest, TxnResponse};
use super::status::incomplete_reply;
use super::txn::MAX_OPERATIONS;
use crate::backend::session::grouping::Group;
use crate::backend::session::reply_of;
use crate::base::random::HashSet;
use crate::base::{lock, task};
use crate::engine::{Cause, StepError};
use crate::error::Effect;

/// Writes start to wait for a group once this many requests are in flight. With fewer, waiting would cost more than
/// grouping saves.
const MAX_SENDERS: usize = 8;

/// The most operations (reads and writes of single keys or ranges) in one group.
///
/// etcd adds the length of the group to that of its longest nested transaction, and the sum must not exceed
/// `MAX_OPERATIONS`. Each of the two is at most the group's number of operations, so half the limit is always safe.
const GROUP_CAPACITY: usize = MAX_OPERATIONS / 2;

/// Limits a group's bytes too: a write counts as at least one operation for each 2,048 bytes of its size.
///
/// A request can be too large in two ways:
///
/// - etcd's gRPC layer rejects it. That error does not count as proof that nothing was written, so the writes could not
///   be sent again. This constant prevents that case. It keeps a group below 512 KiB, which the gRPC layer always
///   accepts.
/// - etcd itself refuses it, because of a low `--max-request-bytes`. That error does prove it, and the writes are then
///   sent again alone.
const BYTES_PER_OPERATION: usize = 2_048;

#[derive(Default)]
struct WriteGroup {
    writes: Vec<QueuedWrite>,
    /// The key prefixes of the names that the writes touch. Each name has one prefix, so a prefix stands for its name.
    prefixes: HashSet<String>,
    /// The number of operations, to compare with `GROUP_CAPACITY`.
    size: usize,
}

impl Group for WriteGroup {
    type Call = QueuedWrite;

    fn has_room_for(&self, next: &QueuedWrite) -> bool {
        let has_name = next.prefixes.iter().any(|prefix| self.prefixes.contains(prefix));
        self.writes.is_empty() || (!has_name && self.size + next.size <= GROUP_CAPACITY)
    }

    fn add(&mut self, mut write: QueuedWrite) {
        self.prefixes.extend(write.prefixes.drain(..));
        self.size += write.size;
        self.writes.push(write);
    }
}

impl EtcdClient {
    /// Sends a transaction, possibly in a group. `prefixes` must have the key prefixes of all names that it touches.
    ///
    /// Dropping the future does not withdraw the transaction, which may still be sent afterwards.
    pub(super) async fn transact(&self, prefixes: &[&str], request: TxnRequest) -> Result<TxnResponse, StepError> {
        let request = RequestOp::transaction(request);

        // The size is the number of reads and writes in the transaction, or more if they are large.
        let size = request
            .leaves()
            .len()
            .max(request.encoded_len() / BYTES_PER_OPERATION + 1);
        let prefixes = prefixes.iter().map(|&prefix| prefix.to_owned()).collect();

        let (reply, replied) = oneshot::channel();
        self.enqueue(QueuedWrite {
            request,
            prefixes,
            size,
            reply,
        });
        reply_of(replied).await
    }

    fn enqueue(&self, write: QueuedWrite) {
        let mut grouping = lock(&self.grouping);
        let mut size = write.size;

        // Writes wait only so that their group can grow. If this write cannot join those that are waiting, because of
        // its size or a shared name, their group can grow no further. So an extra sender starts for them.
        let mut completes_group = false;
        for other in grouping.waiting.iter().rev() {
            size += other.size;
            if size > GROUP_CAPACITY || other.prefixes.iter().any(|prefix| write.prefixes.contains(prefix)) {
                completes_group = true;
                break;
            }
        }

        if completes_group {
            grouping.push_with_extra_sender(write);
        } else if !grouping.push(write, MAX_SENDERS) {
            return;
        }

        let client = self.this.upgrade().expect("the client is in use");
        task::spawn(&Handle::current(), client.send_groups());
    }

    /// The task of one sender: sends group after group, for as long as it is needed.
    async fn send_groups(self: Arc<Self>) {
        loop {
            let group = lock(&self.grouping).fill(WriteGroup::default());
            let alone = match group.writes.len() {
                0 | 1 => group.writes,
                _ => self.send_group(group.writes).await,
            };
            join_all(alone.into_iter().map(|write| self.send_alone(write))).await;
            if !lock(&self.grouping).keeps_sender(MAX_SENDERS) {
                return;
            }
        }
    }

    /// Sends the writes as one transaction, and replies to their callers. Returns the writes that must be sent again
    /// alone.
    async fn send_group(&self, writes: Vec<QueuedWrite>) -> Vec<QueuedWrite> {
        let requests = writes.iter().map(|write| write.request.clone()).collect();
        match self.write(TxnRequest::authorised(requests)).await {
            Ok(whole) => {
                for (write, response) in writes.into_iter().zip(whole.responses) {
                    // A nested response has no revision of its own.
                    let header = whole.header.clone();
                    let nested = response.txn.map(|nested| TxnResponse { header, ..nested });
                    drop(write.reply.send(nested.ok_or_else(incomplete_reply)));
                }
            }
            // The server may have refused the group for its size, or because of one write, such as one without
            // permission for its name. The other writes must not fail for that.
            Err(error) if error.effect == Effect::None && matches!(error.cause, Cause::Refused(..)) => return writes,
            Err(error) => {
                for write in writes {
                    drop(write.reply.send(Err(error.clone())));
                }
            }
        }
        Vec::new()
    }

    async fn send_alone(&self, QueuedWrite { request, reply, .. }: QueuedWrite) {
        drop(reply.send(self.write(request.txn.unwrap_or_default()).await));
    }
}
