//! The orderly shutdown of a keeper, which releases its holds and removes its waiters from the server.
//!
//! Closing has three phases, and each starts when the one before it is done:
//!
//! 1. Reject new calls.
//! 2. Wind all holds down (`service/wait_queue/wind_down.rs`), and leave all queues and barriers.
//! 3. End the sessions, or remove the keeper's process record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};

use super::Keeper;
use crate::base::task;
use crate::service::Core;
use crate::service::wait_queue::{ClosingQueue, ReleaseOutcome};

/// How long [`Keeper::close`] waits for the server, beyond the margin of its holds.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of [`Keeper::close`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloseReport {
    /// The names that were released, including those whose release had already started.
    pub freed: Vec<String>,
    /// The names whose release was not confirmed in time. They expire with their leases or their session.
    pub unconfirmed: Vec<String>,
    /// Whether the timeout was reached with requests still unanswered. Anything left on the server, such as a queue
    /// entry, expires by itself.
    pub timed_out: bool,
}

impl Keeper {
    /// Waits until no work started by [`carry`](crate::Mutex::carry) is running.
    ///
    /// `carry` runs work under a lock in a task of its own, so that the work goes on if its caller is dropped. An HTTP
    /// server's graceful shutdown does not wait for the work of clients that have disconnected. Call this after the
    /// server has stopped, and before [`close`](Self::close). It has no timeout, and does not reject new work.
    ///
    /// # Cancelling
    /// The work continues.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// # let keeper = lockkeeper::Keeper::embedded();
    /// let grace = std::time::Duration::from_secs(10);
    /// if tokio::time::timeout(grace, keeper.wait_for_carried()).await.is_err() {
    ///     eprintln!("cancelling {} tasks", keeper.stats().carried);
    /// }
    /// keeper.close().await;
    /// # });
    /// ```
    pub async fn wait_for_carried(&self) {
        self.core.carried.wait_until_idle().await;
    }

    /// Tells all holders to stop, releases their holds once they have, and rejects further calls.
    ///
    /// Waiting calls fail with [`Error::Closed`](crate::Error::Closed). Guards and their [views](crate::HoldHandle)
    /// become lost with [`LossReason::KeeperClosed`](crate::LossReason::KeeperClosed), which cancels the work of `run`,
    /// [`lead`](crate::Election::lead) and [`repeat`](crate::Job::repeat). Each hold is released when its guard and all
    /// its views are dropped, or when its [margin](crate::Mutex::margin) has passed. The margins of all holds run side
    /// by side. The guide shows a [whole shutdown](crate::guide::fleets#shutting-down).
    ///
    /// If the server does not reply, this waits for up to ten seconds beyond the longest margin, even if only a queue
    /// entry is left to remove. Use [`close_within`](Self::close_within) for another timeout.
    ///
    /// If the work of a [job](crate::Job) has just succeeded, its mark gets up to five seconds to be written before its
    /// lock is released. At the end, the keeper removes its process record and ends any sessions. Latches, semaphores
    /// and the marks of jobs stay on the server.
    ///
    /// Work that was started by [`carry`](crate::Mutex::carry) loses its lock, and is cancelled. To let it finish, call
    /// [`wait_for_carried`](Self::wait_for_carried) first.
    ///
    /// # Cancelling
    /// The keeper is closed anyway, and the releases follow in the background. The holders still get their margin.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("lock:job").lock().await?;
    /// tokio::spawn(async move {
    ///     guard.lost().await;
    ///     // ... stop the work ...
    ///     drop(guard);
    /// });
    /// assert_eq!(keeper.close().await.freed, ["lock:job"]);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn close(&self) -> CloseReport {
        self.close_within(ClosingQueue::longest_margin(&self.core) + CLOSE_TIMEOUT)
            .await
    }

    /// Like [`close`](Self::close), but returns within `timeout` even if the server does not reply.
    ///
    /// The timeout never shortens a margin. A hold whose work is still stopping is reported as
    /// [unconfirmed](CloseReport::unconfirmed), and is released later, or expires if the process exits first.
    ///
    /// # Cancelling
    /// Same as [`close`](Self::close).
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
    pub async fn close_within(&self, timeout: Duration) -> CloseReport {
        self.shut_down(timeout).await
    }

    #[inline]
    fn shut_down(&self, timeout: Duration) -> BoxFuture<'_, CloseReport> {
        Box::pin(async move {
            let core = &self.core;
            let deadline = core.clock_now().plus(timeout);
            core.mark_closed();
            let mut closing = ClosingQueue::close_all(core);
            let leaving = core.leave_server().map(|leave| {
                let shared = Arc::clone(core);
                let mut closing = closing.clone();
                // Leave the server in a task, which goes on if this call times out or is cancelled. The task waits for
                // the releases first, because they need the sessions that it ends.
                task::run_on(core.executor.handle(), async move {
                    wait_for_clean_up(&shared, &mut closing).await;
                    leave.await;
                })
            });
            let closed = async {
                wait_for_clean_up(core, &mut closing).await;
                OptionFuture::from(leaving).await
            };
            let timed_out = core.timeout_at(deadline, closed).await.is_none();
            // A thread normally waits for unconfirmed releases when it ends. The caller has already chosen how long to
            // wait, so turn that off.
            core.flush.give_up();
            // A name can have several queues, such as one for readers and one for writers. It counts as freed only if
            // none of them has an unconfirmed release. The outcomes are ordered `NothingHeld < Freed < Unconfirmed`, so
            // `max` picks the one to report.
            let mut outcomes = BTreeMap::new();
            for queue in &closing {
                let outcome = outcomes.entry(queue.name()).or_insert(ReleaseOutcome::NothingHeld);
                *outcome = queue.outcome().max(*outcome);
            }
            let names = |wanted| {
                let matching = outcomes.iter().filter(|(_, outcome)| **outcome == wanted);
                matching.map(|(name, _)| (*name).to_owned()).collect()
            };
            CloseReport {
                freed: names(ReleaseOutcome::Freed),
                unconfirmed: names(ReleaseOutcome::Unconfirmed),
                timed_out,
            }
        })
    }
}

/// Waits until all queues are idle, all barriers have been left, and all revocations have ended.
async fn wait_for_clean_up(core: &Core, closing: &mut [ClosingQueue]) {
    for queue in closing {
        queue.release_until_idle().await;
    }
    core.barrier_waits.wait_until_idle().await;
    core.revocations.wait_until_idle().await;
}
