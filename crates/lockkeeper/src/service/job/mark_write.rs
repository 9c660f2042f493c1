//! Writes the mark of a job's run.
//!
//! With `at_most_once`, the mark comes before the work, and is worth writing only while the lock is held. Otherwise it
//! records a success, which stays true without the lock.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::BoxFuture;

use super::call::JobCall;
use super::outage::Outage;
use crate::base::clock::Moment;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Cause, Operation, StepError, StepOrigin};
use crate::error::{Error, Refusal};
use crate::service::hold::Hold;
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;
use crate::service::wait_queue::GuardInner;

const WRITING: &str = "writing the mark of";

impl JobCall {
    /// Raises the mark to the call's time before its work. It retries for about a lease, and never after a loss.
    ///
    /// A loss alone might never end it, because a server may accept renewals and still refuse to write the mark.
    pub(super) async fn record_start(&self, guard: &GuardInner) -> Result<(), Error> {
        let hold = Arc::clone(&guard.hold);
        self.write_in_turn(RequestClass::StartedJob, WRITING, move |call| async move {
            let (core, now) = (call.core(), call.core().now());
            // Once the mark may be written, the work must start, even if the keeper is closing.
            if call.check_not_stopped().is_err() {
                return Err(FailureStreak::of(StepError::none(Cause::Closed), now));
            }
            let not_held = FailureStreak::of(StepError::possible(Cause::NotHeld), now);

            // The caller's future may be blocked, so it cannot be relied on to cancel this.
            tokio::select! {
                biased;
                () = poll_fn(|_| if hold.is_lost(core.now()) { Poll::Ready(()) } else { Poll::Pending }) => Err(not_held),
                written = call.write(RetryDeadline::until(hold.end_of_mark_write(now), now)) => written,
            }
        })
        .await
    }

    /// Raises the mark to the call's time after its work has succeeded, and retries an outage until `end`.
    ///
    /// Sets `last_error` after each failed round, for a caller that gives up earlier.
    pub(super) async fn record_success(&self, end: Moment, last_error: &mut Option<Error>) -> Result<(), Error> {
        let mut outage = Outage::new(self.core(), &self.mark.name, self.job.options.on_outage);
        loop {
            let round = outage.round(end).at_most(end);
            let written = self.write_in_turn(RequestClass::StartedJob, WRITING, move |call| async move {
                let since = call.core().now();
                call.write(RetryDeadline { since, ..round }).await
            });
            let Err(error) = written.await else {
                return Ok(());
            };

            outage.note_failure(round.since, self.core().settings.unreachable_after);
            *last_error = Some(error.clone());
            outage.outlast(error, end).await?;
        }
    }

    /// Runs `write` on the keeper's thread, once it has a slot. A closing keeper does not end that wait.
    pub(super) async fn write_in_turn<F>(
        &self,
        class: RequestClass,
        doing: &'static str,
        write: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), FailureStreak>> + Send,
    {
        let call = self.clone();
        let writing = async move {
            let (core, name) = (Arc::clone(call.core()), call.mark.name.clone());
            let server = core.server_of(&name);
            let mut silence = RetryDeadline::for_silence(core.settings.unreachable_after, core.now());
            let slot = server.slot(class);
            let _slot = core.wait_while_answered(&name, "reply", &mut silence, slot).await?;
            write(call).await
        };

        let written = self.core().overflow(writing, drop).await.flatten();
        written.map_err(|failures| (failures.error_at(self.core().now())).into_error(doing, &self.mark))
    }

    async fn write(&self, retry_deadline: RetryDeadline) -> Result<(), FailureStreak> {
        let (core, name) = (self.core(), &self.mark.name);
        let write = Operation::new(&self.mark, self.raising_to(self.due()), &core.owners.next());
        let written = core.ask_until(StepOrigin::Background, name, retry_deadline, is_worth_retrying, || {
            write.clone()
        });
        written.await.map(drop)
    }
}

impl Hold {
    /// Until when a mark whose write begins `now` is retried at least: for a lease, or until the deadline.
    pub(super) fn end_of_mark_write(&self, now: Moment) -> Moment {
        now.plus(self.spec().terms.lease.duration()).max(self.deadline())
    }
}

impl GuardInner {
    /// Starts the task that writes the mark of a successful run, or returns a try, and then releases this guard.
    ///
    /// A closing keeper keeps the lock until this task has ended, and the exit of the process waits for it too.
    pub(super) fn spawn_mark_write(self: Arc<Self>, task: impl FnOnce(Arc<Self>) -> BoxFuture<'static, ()>) {
        let core = Arc::clone(self.core());
        let hold = Arc::clone(&self.hold);
        hold.users.begin_mark_write();
        let pending = (
            DropGuard::new((), move |()| hold.users.end_mark_write()),
            core.flush.begin(),
        );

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
