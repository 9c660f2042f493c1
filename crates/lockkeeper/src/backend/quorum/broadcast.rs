//! Concurrent requests to the nodes of a quorum.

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

/// One request per node, with the results in order of arrival.
///
/// Requests that are pending on drop finish in the background, so each request must update the owner state itself.
pub(super) struct Broadcast<T: Send + 'static> {
    pending: FuturesUnordered<BoxFuture<'static, NodeResult<T>>>,
    began: Instant,
    /// When waiting for slow nodes ends.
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

    pub(super) fn send(&mut self, node: usize, request: impl Future<Output = Result<T, StepError>> + Send + 'static) {
        self.pending.push(Box::pin(request.map(move |result| (node, result))));
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Limits the wait for the remaining nodes, once enough have replied.
    ///
    /// They get twice the time that has passed so far, and at least `grace`. Only the first call has an effect.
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

    /// Waits for a majority of replies, then [briefly](Self::limit_wait) for the rest. Returns the replies by node.
    pub(super) async fn majority(mut self, quorum: &Quorum, grace: Duration) -> Result<Vec<Option<T>>, StepError> {
        let mut tally = NodeTally::new(quorum);
        let mut replies: Vec<_> = quorum.nodes.iter().map(|_| None).collect();
        while let Some((node, result)) = self.next().await {
            replies[node] = tally.record(node, result);
            if tally.has_majority() {
                self.limit_wait(grace);
            }
        }
        tally.has_majority().then_some(replies).ok_or_else(|| tally.no_quorum())
    }

    /// Finishes the pending requests in the background, and passes their results to `on_result`.
    ///
    /// Without a running runtime the requests are dropped, and count as unanswered.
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
        self.detach(drop);
    }
}
