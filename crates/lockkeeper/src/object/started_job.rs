//! The steps before and after the work of a job that holds its lock.
//!
//! The mark is written after successful work and before the release, or with `at_most_once` before the work. Any other
//! try is counted before its work.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::hold_view::HoldView;
use super::job_run::JobRun;
use super::work::{WorkEnd, WorkHold};
use crate::base::clock::Moment;
use crate::base::schedule::length;
use crate::error::{Effect, Error, LossReason, in_utc};
use crate::service::drain::{RunningWork, WorkKind};
use crate::service::job::JobCall;
use crate::service::job_tries::Try;
use crate::service::wait_queue::GuardInner;

/// When the mark of a run is written.
#[derive(Clone, Copy)]
pub(super) enum Recording {
    BeforeWork,
    AfterSuccess(MarkRetries),
}

/// How long the mark of a success is retried, if that is longer than a lease.
#[derive(Clone, Copy)]
pub(super) enum MarkRetries {
    For(Duration),
    UntilNextTime,
}

/// A call that holds the job's lock, and runs the work.
pub(super) struct StartedJob {
    guard: Arc<GuardInner>,
    due: SystemTime,
    pub(super) try_number: u32,
    /// The call, if its mark has yet to be written.
    unrecorded: Option<(JobCall, MarkRetries)>,
    pub(super) running: RunningWork,
}

impl StartedJob {
    /// Begins the run of a call that has got the lock, and has found no mark of its time.
    pub(super) async fn begin(call: JobCall, next: Try, recording: Recording) -> Result<Self, Error> {
        // With `at_most_once`, a run that was rejected after the write of its mark would be lost.
        let running = RunningWork::admit(WorkKind::JobRun, std::slice::from_ref(&next.guard))?;
        call.count(&next).await;
        let (guard, try_number, due) = (next.guard, next.number, call.due());

        // The lock may have been lost while the mark was read or written. Another replica may then have found the old
        // mark and started the work, so this call must not start it too.
        let unrecorded = match recording {
            Recording::BeforeWork => record_start(&call, &guard).await.map(|()| None)?,
            Recording::AfterSuccess(retries) => guard.check().map(|()| Some((call, retries)))?,
        };

        let name = &guard.hold.target().name;
        tracing::info!(%name, due = %in_utc(due), try_number, "a run of a job is starting");
        Ok(Self {
            guard,
            due,
            try_number,
            unrecorded,
            running,
        })
    }

    pub(super) fn run(&self) -> JobRun {
        JobRun {
            due: self.due,
            try_number: self.try_number,
            hold: HoldView::of(&self.guard),
        }
    }
}

impl WorkHold for StartedJob {
    type Holds = Arc<GuardInner>;

    fn holds(&self) -> &Arc<GuardInner> {
        &self.guard
    }

    #[inline]
    fn finish(self, end: WorkEnd) -> impl Future<Output = Result<(), Error>> + Send {
        let (WorkEnd::Succeeded, Some((call, retries))) = (&end, self.unrecorded) else {
            return self.guard.finish(end).inspect(|_| drop(self.running)).boxed();
        };

        // If the mark were written in the caller's future, cancelling the caller would release the lock without the
        // mark, and another replica would run the job again.
        let runtime_shut_down = self.guard.lost_error(LossReason::KeeperClosed);
        let (caller, finished) = oneshot::channel();
        self.guard.spawn_mark_write(|guard| {
            Box::pin(async move {
                let result = record_and_release(call, retries, guard).await;
                drop(caller.send(result));
                drop(self.running);
            })
        });
        finished.map(|result| result.unwrap_or(Err(runtime_shut_down))).boxed()
    }
}

/// Writes the mark of `at_most_once`, and fails unless the lock is still held afterwards.
async fn record_start(call: &JobCall, guard: &Arc<GuardInner>) -> Result<(), Error> {
    let written = tokio::select! {
        biased;
        reason = HoldView::of(guard).lost() => Err(guard.lost_error(reason)),
        written = call.record_start(guard) => written,
    };

    written.and_then(|()| guard.check()).inspect_err(|error| {
        if error.is_lost() || error.effect() == Effect::Possible {
            let (name, due) = (&guard.hold.target().name, in_utc(call.due()));
            tracing::warn!(%name, %due, %error, "a job has not started, but may count as run");
        }
    })
}

/// Records work that has succeeded, and then releases the lock, even if the mark was not written.
async fn record_and_release(call: JobCall, retries: MarkRetries, guard: Arc<GuardInner>) -> Result<(), Error> {
    let core = guard.core();
    let earliest_end = guard.hold.end_of_mark_write(core.now());
    let longest = match retries {
        MarkRetries::For(longest) => longest,
        MarkRetries::UntilNextTime => length(&(core.wall_time()..call.gap.end)),
    };

    let mut last_error = None;
    let written = tokio::select! {
        biased;
        written = call.record_success(core.now().plus(longest).max(earliest_end), &mut last_error) => written,
        error = closing_gives_up(&guard, earliest_end) => Err(error),
    };

    let name = &guard.hold.target().name;
    let written = written.map_err(|error| {
        let closed = matches!(error, Error::Closed);
        let (due, error) = (in_utc(call.due()), last_error.filter(|_| closed).unwrap_or(error));
        tracing::warn!(%name, %due, %error, "a job has finished, but may run again, because its mark was not confirmed");
        Error::Unrecorded {
            name: name.to_string(),
            detail: error.to_string(),
        }
    });

    // The lock was valid when the work ended. Only its absence on the server could be older than that.
    match guard.finish(WorkEnd::Succeeded).await {
        Err(Error::Lost { reason, .. }) if reason != LossReason::GoneOnServer => written,
        released => written.and(released),
    }
}

/// Waits until a closing keeper stops retrying a mark: when the lock is lost, or at `end`. Returns the reason.
async fn closing_gives_up(guard: &Arc<GuardInner>, end: Moment) -> Error {
    let core = guard.core();
    core.drain.begins().await;
    let Some(reason) = core.timeout_at(end, HoldView::of(guard).lost()).await else {
        return Error::Closed;
    };

    // If `close_within` has cut the drain short, the write gets the margin, as cancelled work does.
    if reason == LossReason::KeeperClosed {
        let timeout = core.clock_now().plus(guard.hold.margin());
        core.sleep_until(timeout.min(guard.hold.deadline())).await;
    }
    guard.lost_error(reason)
}
