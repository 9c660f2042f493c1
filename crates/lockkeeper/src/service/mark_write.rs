//! Writes the mark of a job's run.
//!
//! With `at_most_once`, the mark comes before the work, and is worth writing only while the lock is held. Otherwise it
//! records a success, which stays true without the lock.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::OnDrop;
use super::job::JobCall;
use super::job_outage::Outage;
use super::traffic::RequestClass;
use super::wait_queue::GuardInner;
use crate::base::clock::Moment;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Cause, Operation, StepError, StepOrigin};
use crate::error::{Error, Refusal};

impl JobCall {
    /// Raises the mark to the call's time before its work, and retries for about a lease.
    ///
    /// The caller also cancels this future if the hold is lost. But that alone might never happen, because a server may
    /// accept renewals and still refuse to write the mark.
    pub(crate) async fn record_start(&self, guard: &GuardInner) -> Result<(), Error> {
        let retry_deadline = RetryDeadline::until(guard.end_of_mark_write(), self.core().now());
        self.write_mark(retry_deadline).await
    }

    /// Raises the mark to the call's time after its work has succeeded, and retries an outage until `end`.
    ///
    /// Sets `last_error` after each failed round, for a caller that gives up earlier.
    pub(crate) async fn record_success(&self, end: Moment, last_error: &mut Option<Error>) -> Result<(), Error> {
        let mut outage = Outage::new(self.core(), &self.mark.name, self.on_outage);
        loop {
            let round = outage.round(end).at_most(end);
            let Err(error) = self.write_mark(round).await else {
                return Ok(());
            };

            outage.note_failure(round.since, self.core().settings.unreachable_after);
            *last_error = Some(error.clone());
            outage.outlast(error, end).await?;
        }
    }

    async fn write_mark(&self, mut retry_deadline: RetryDeadline) -> Result<(), Error> {
        let core = Arc::clone(self.core());
        let write = Operation::new(&self.mark, self.raising_to(self.due()), &core.owners.next());
        let writing = async move {
            let name = &write.target.name;
            let server = core.server_of(name);
            let _slot = (core.turn(&server, name, RequestClass::StartedJob, &mut retry_deadline)).await?;
            let written = core.ask_until(StepOrigin::Background, name, retry_deadline, is_worth_retrying, || {
                write.clone()
            });
            written.await.map(drop)
        };

        let written = self.core().overflow(writing, drop).await.and_then(|written| written);
        written.map_err(|failures| (failures.error_at(self.core().now())).into_error("writing the mark of", &self.mark))
    }
}

impl GuardInner {
    /// Until when a mark whose write begins now is retried at least: for a lease, or until the hold's deadline.
    pub(crate) fn end_of_mark_write(&self) -> Moment {
        let lease = self.hold.spec().terms.lease.duration();
        self.core().now().plus(lease).max(self.hold.deadline())
    }

    /// Starts the task that writes the mark of a successful run and then releases this guard.
    ///
    /// A closing keeper keeps the lock until this task has ended, and the exit of the process waits for it too.
    pub(crate) fn spawn_mark_write(self: Arc<Self>, task: impl FnOnce(Arc<Self>) -> BoxFuture<'static, ()>) {
        let core = Arc::clone(self.core());
        let hold = Arc::clone(&self.hold);
        hold.users.begin_mark_write();
        let pending = (OnDrop::new(move || hold.users.end_mark_write()), core.flush.begin());

        let task = task(self);
        core.executor.spawn_short(Box::pin(async move {
            task.await;
            drop(pending);
        }));
    }
}

/// Whether a failed write of the mark is retried.
///
/// Without the mark, another process runs the whole job again. So besides transient errors, this also retries a write
/// that the server refused for lack of memory.
fn is_worth_retrying(error: &StepError) -> bool {
    error.is_transient() || matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _))
}
