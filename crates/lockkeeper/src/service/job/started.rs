//! The steps before and after the work of a job that holds its lock.
//!
//! The mark is written after successful work and before the release, or with `at_most_once` before the work. Any other
//! try is counted before its work, and returned if that work does not begin.

use std::future::pending;
use std::mem::DropGuard;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::call::JobCall;
use super::returns::{CountedTry, RunningTry};
use super::slots::Slot;
use super::tries::Try;
use crate::base::clock::Moment;
use crate::error::{Effect, Error, LossReason, in_utc};
use crate::service::Core;
use crate::service::drain::{RunningWork, WorkKind, WorkScope};
use crate::service::hold::Hold;
use crate::service::wait_queue::GuardInner;
use crate::service::work_end::WorkEnd;

/// How long the mark of a success is retried, if that is longer than a lease.
#[derive(Clone, Copy)]
pub(super) enum MarkRetries {
    For(Duration),
    UntilNextTime,
}

/// A call that holds the job's lock, and runs the work.
pub(crate) struct StartedJob {
    guard: Arc<GuardInner>,
    pub(crate) due: SystemTime,
    pub(crate) try_number: u32,
    /// `None` if the store does not count the try.
    counted: Option<RunningTry>,
    /// The call, if its mark has yet to be written.
    unrecorded: Option<(JobCall, MarkRetries)>,
    /// This must be dropped after `guard`.
    running: RunningJob,
}

/// Makes a closing keeper wait for a run, and keeps the run's slot.
struct RunningJob {
    work: RunningWork,
    slot: Option<Slot>,
    core: Arc<Core>,
    hold: Arc<Hold>,
}

impl Drop for RunningJob {
    /// The views of failed or cancelled work may still keep the lock, and then keep the slot too.
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            let hold = Arc::clone(&self.hold);
            self.core.executor.spawn(async move {
                hold.users.wait_ended().await;
                drop(slot);
            });
        }
    }
}

impl StartedJob {
    /// Begins the run of a call that has got the lock, and has found no mark of its time.
    pub(super) async fn begin(
        call: JobCall,
        next: Try,
        counted: Option<Arc<CountedTry>>,
        retries: MarkRetries,
    ) -> Result<Self, Error> {
        // With `at_most_once`, a run that was rejected after the write of its mark would be lost.
        let work = RunningWork::admit(WorkKind::JobRun, std::slice::from_ref(&next.guard))?;
        let (try_number, due) = (next.number(), call.due());
        let guard = next.guard;
        let running = RunningJob {
            work,
            slot: next.slot,
            core: Arc::clone(guard.core()),
            hold: Arc::clone(&guard.hold),
        };

        let unstarted = DropGuard::new(running, |running| {
            if let Some(counted) = &counted {
                Arc::clone(counted).spawn_return(running);
            }
        });
        if let Some(counted) = &counted {
            tokio::select! {
                biased;
                () = call.stops() => {}
                _ = guard.lost() => {}
                () = counted.count(next.retry_deadline) => {}
            }
        }

        // The try is listed before the checks, so that a closing keeper either finds it or keeps it from starting.
        let listed = (counted.clone()).map(|counted| RunningTry::register(counted, &guard));

        // The lock may have been lost while the mark was read or written. Another replica may then have found the old
        // mark and started the work, so this call must not start it too.
        let unrecorded = if call.job.options.is_at_most_once {
            record_start(&call, &guard).await?;
            None
        } else {
            call.check_not_stopped()?;
            guard.check()?;
            Some((call, retries))
        };
        let running = DropGuard::dismiss(unstarted);

        let name = &guard.hold.target().name;
        tracing::info!(%name, due = %in_utc(due), try_number, "a run of a job is starting");
        Ok(Self {
            guard,
            due,
            try_number,
            counted: listed,
            unrecorded,
            running,
        })
    }

    /// The try, for as long as its work runs.
    pub(crate) fn counted_try(&self) -> Weak<CountedTry> {
        (self.counted.as_ref()).map_or_else(Weak::new, |running| Arc::downgrade(&running.counted))
    }

    pub(crate) const fn guard(&self) -> &Arc<GuardInner> {
        &self.guard
    }

    /// The scope in which the work must run.
    pub(crate) fn scope(&self) -> WorkScope {
        self.running.work.scope()
    }

    /// Writes the mark if the work has succeeded, and releases the lock.
    #[inline]
    pub(crate) fn record_and_release(self, end: WorkEnd) -> BoxFuture<'static, Result<(), Error>> {
        drop(self.counted);
        let (WorkEnd::Succeeded, Some((call, retries))) = (&end, self.unrecorded) else {
            return end.release([self.guard]).inspect(|_| drop(self.running)).boxed();
        };

        // If the mark were written in the caller's future, cancelling the caller would release the lock without the
        // mark, and another replica would run the job again.
        let runtime_shut_down = self.guard.lost_error(LossReason::KeeperClosed);
        let (caller, finished) = oneshot::channel();
        let mut running = self.running;
        self.guard.spawn_mark_write(|guard| {
            Box::pin(async move {
                let result = finish_success(call, retries, guard, &mut running.slot).await;
                drop(caller.send(result));
                drop(running);
            })
        });
        finished.map(|result| result.unwrap_or(Err(runtime_shut_down))).boxed()
    }
}

/// Writes the mark of `at_most_once`, and fails unless the lock is still held afterwards.
async fn record_start(call: &JobCall, guard: &Arc<GuardInner>) -> Result<(), Error> {
    let written = tokio::select! {
        biased;
        reason = guard.lost() => Err(guard.lost_error(reason)),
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
async fn finish_success(
    call: JobCall,
    retries: MarkRetries,
    guard: Arc<GuardInner>,
    slot: &mut Option<Slot>,
) -> Result<(), Error> {
    let core = guard.core();
    let earliest_end = guard.hold.end_of_mark_write(core.now());
    let longest = match retries {
        MarkRetries::For(longest) => longest,
        MarkRetries::UntilNextTime => call.time_left(),
    };

    // The write outlasts a lost lock, but the slot must not.
    let passing_slot_on = async {
        guard.lost().await;
        *slot = None;
        pending().await
    };

    let mut last_error = None;
    let written = tokio::select! {
        biased;
        written = call.record_success(core.now().plus(longest).max(earliest_end), &mut last_error) => written,
        error = closing_gives_up(&guard, earliest_end) => Err(error),
        never = passing_slot_on => never,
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
    match WorkEnd::Succeeded.release([guard]).await {
        Err(Error::Lost { reason, .. }) if reason != LossReason::GoneOnServer => written,
        released => written.and(released),
    }
}

/// Waits until a closing keeper stops retrying a mark: when the lock is lost, or at `end`. Returns the reason.
async fn closing_gives_up(guard: &Arc<GuardInner>, end: Moment) -> Error {
    let core = guard.core();
    core.drain.begins().await;
    let Some(reason) = core.timeout_at(end, guard.lost()).await else {
        return Error::Closed;
    };

    // If `close_within` has cut the drain short, the write gets the margin, as cancelled work does.
    if reason == LossReason::KeeperClosed {
        let timeout = core.clock_now().plus(guard.hold.margin());
        core.sleep_until(timeout.min(guard.hold.deadline())).await;
    }
    guard.lost_error(reason)
}
