use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Keeper;
use crate::error::LossReason;
use crate::service::core::Core;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::sleep_until;

/// What closing a keeper could and could not do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloseReport {
    /// Names of the locks that were freed, or that had been on their way to be.
    pub freed: Vec<String>,
    /// Names of the locks whose release was not confirmed in time; they end with their lease.
    pub unconfirmed: Vec<String>,
    /// Whether the time limit ended before the server had answered everything. What is left there, such as a place in a queue,
    /// expires by itself.
    pub timed_out: bool,
}

impl Keeper {
    /// Frees everything that is held, waits until all releases are confirmed, and refuses new calls from then on.
    ///
    /// Callers that wait are told [`Error::Closed`](crate::Error::Closed). Guards that are still alive turn lost with the reason
    /// [`LossReason::KeeperClosed`]. Waits at most ten seconds for a server that does not answer, even if there is only a place in
    /// a queue to give back; [`close_within`](Self::close_within) takes another limit.
    ///
    /// # Cancelling
    /// The keeper is closed all the same, and releases go on in the background.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("job").lock().await?;
    /// let report = keeper.close().await;
    /// assert_eq!((report.freed.len(), report.unconfirmed.len()), (1, 0));
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn close(&self) -> CloseReport {
        self.close_within(Duration::from_secs(10)).await
    }

    /// As [`close`](Self::close), within `limit`, whatever the server does.
    ///
    /// # Cancelling
    /// As for [`close`](Self::close).
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use std::time::Duration;
    ///
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let report = keeper.close_within(Duration::from_millis(500)).await;
    /// assert!(!report.timed_out);
    /// # });
    /// ```
    pub async fn close_within(&self, limit: Duration) -> CloseReport {
        self.shut_down(limit).await
    }

    fn shut_down(&self, limit: Duration) -> BoxFuture<'_, CloseReport> {
        Box::pin(async move {
            let core = &self.core;
            core.mark_closed();
            let mut closing = Vec::new();
            let queues = core.queues.all();
            // All waits end first: what is freed must not go to somebody who is closed too.
            queues.iter().for_each(|queue| queue.dismiss());
            for queue in queues {
                let (attempting, releasing) = queue.release_all(LossReason::KeeperClosed);
                if attempting || releasing {
                    closing.push(ClosingQueue { queue, releasing });
                }
            }
            let deadline = core.clock_now().plus(limit);
            let timed_out = tokio::select! {
                biased;
                () = settled(core, &mut closing) => false,
                () = sleep_until(core, deadline) => true,
            };
            let mut report = CloseReport {
                timed_out,
                ..CloseReport::default()
            };
            for ClosingQueue { queue, releasing } in closing {
                let names = if queue.is_in_flight() || queue.is_unconfirmed() {
                    &mut report.unconfirmed
                } else if releasing && !queue.had_nothing() {
                    &mut report.freed
                } else {
                    continue;
                };
                let name = queue.target.name.as_str();
                if !names.iter().any(|known| known == name) {
                    names.push(name.to_owned());
                }
            }
            let CloseReport { freed, unconfirmed, .. } = &mut report;
            freed.retain(|name| !unconfirmed.contains(name));
            report
        })
    }
}

/// A name with something on its way when the keeper closed.
struct ClosingQueue {
    queue: Arc<WaitQueue>,
    /// Whether there was something to free.
    releasing: bool,
}

/// Ends when nothing is on its way any more: no attempt that may yet be granted, and no release.
async fn settled(core: &Core, closing: &mut [ClosingQueue]) {
    /// Attempts tell nobody of their end, so that they cost nothing; closing looks again.
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    for ClosingQueue { queue, releasing } in closing {
        loop {
            let (is_attempting, is_releasing) = queue.release_all(LossReason::KeeperClosed);
            *releasing |= is_releasing;
            if !is_attempting && !is_releasing {
                break;
            }
            sleep_until(core, core.clock_now().plus(POLL_INTERVAL)).await;
        }
    }
    core.barrier_waits.settled().await;
    core.pending.settled().await;
}

/// Blocks the thread that drops the last handle until pending releases are sent.
#[derive(Debug)]
pub(super) struct FlushOnDrop {
    core: Weak<Core>,
    limit: Duration,
}

impl FlushOnDrop {
    pub(super) fn new(core: &Arc<Core>, limit: Duration) -> Self {
        Self {
            core: Arc::downgrade(core),
            limit,
        }
    }
}

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        if let Some(core) = self.core.upgrade() {
            core.pending.wait_blocking(self.limit);
        }
    }
}
