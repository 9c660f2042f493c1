//! Sends requests to the nodes concurrently, and returns the results as they arrive.
//!
//! A step usually knows its result once a majority has replied, and must not wait for a slow or dead node. So it can
//! stop reading at any time, or give the remaining nodes only a short *grace*. Their requests are not cancelled, but
//! finish in the background.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

use super::Quorum;
use super::tally::NodeTally;
use crate::base::task;
use crate::engine::StepError;

/// The index of a node, and the result of its request.
type NodeResult<T> = (usize, Result<T, StepError>);

/// The requests of one step, at most one for each node. It returns their results in the order of arrival.
///
/// If this value is dropped, the pending requests finish in the background, and their results are discarded. A slow
/// node may thus grant a lock without the step ever seeing that reply. A later release must still clean up on that
/// node. So each request must itself note its effect in the `OwnerState`.
pub(super) struct Broadcast<T: Send + 'static> {
    pending: FuturesUnordered<BoxFuture<'static, NodeResult<T>>>,
    began: Instant,
    /// When the wait for the remaining nodes ends, once `limit_wait` has been called.
    cutoff: Option<Instant>,
}

impl<T: Send + 'static> Broadcast<T> {
    pub(super) fn new() -> Self {
        Self {
            pending: FuturesUnordered::new(),
            began: Instant::now(),
            cutoff: None,
        }
    }

    /// Adds the request for one node. It starts when the broadcast is next polled.
    pub(super) fn send(&mut self, node: usize, request: impl Future<Output = Result<T, StepError>> + Send + 'static) {
        self.pending.push(Box::pin(request.map(move |result| (node, result))));
    }

    /// The number of requests whose results have not been returned yet.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Starts the grace of the remaining nodes, after which `next` stops waiting for them.
    ///
    /// Call it once enough nodes have replied. The others then get twice as long as the broadcast has taken so far, so
    /// that the wait adapts to the network, but at least `grace`. For example, if a majority has replied after 40 ms,
    /// the rest get 80 ms more. Only the first call has an effect.
    pub(super) fn limit_wait(&mut self, grace: Duration) {
        let now = Instant::now();
        self.cutoff.get_or_insert(now + ((now - self.began) * 2).max(grace));
    }

    /// The next result, or `None` if no request is pending or the wait has timed out.
    pub(super) async fn next(&mut self) -> Option<NodeResult<T>> {
        match self.cutoff {
            Some(cutoff) => timeout_at(cutoff, self.pending.next()).await.ok()?,
            None => self.pending.next().await,
        }
    }

    /// Waits until a majority has succeeded, and then [briefly](Self::limit_wait) for the rest.
    ///
    /// Returns the reply of each node, with `None` for a node that failed or was too slow. Fails without a majority.
    pub(super) async fn majority(mut self, quorum: &Quorum, grace: Duration) -> Result<Vec<Option<T>>, StepError> {
        let mut tally = NodeTally::new(quorum);
        let mut replies: Vec<_> = quorum.nodes.iter().map(|_| None).collect();
        while let Some((node, result)) = self.next().await {
            replies[node] = tally.set_result(node, result);
            if tally.has_majority() {
                self.limit_wait(grace);
            }
        }

        tally.has_majority().then_some(replies).ok_or_else(|| tally.no_quorum())
    }

    /// Finishes the pending requests in the background, and passes their results to `on_result`.
    ///
    /// If the caller is not on a tokio runtime, no task can be spawned. `on_result` is then never called, and the
    /// requests are cancelled when the broadcast is dropped.
    pub(super) fn detach(&mut self, on_result: impl Fn(NodeResult<T>) + Send + 'static) {
        if !self.pending.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut pending = std::mem::take(&mut self.pending);
            task::spawn(&runtime, async move {
                while let Some(result) = pending.next().await {
                    on_result(result);
                }
            });
        }
    }
}

impl<T: Send + 'static> Drop for Broadcast<T> {
    fn drop(&mut self) {
        // The requests keep running, and only their results are dropped.
        self.detach(drop);
    }
}
