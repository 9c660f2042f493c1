//! *Returns* a try that has ended through no fault of its work, so that no replica takes it for a failure.
//!
//! That is a try whose work never began, or was cut short by the shutdown of its process. The count of [`super::tries`]
//! never falls, because a delayed write could undo that. So a second record has the number of returns.
//!
//! A return first writes its try's count again, and must get that reply under the lock. Otherwise the count may never
//! have arrived, another replica may have failed under the same number, and the return would cancel that failure. The
//! write of the second record may then come late or twice, because its number is absolute.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use futures_util::FutureExt;

use super::call::JobCall;
use super::tries::{COUNTING, Try};
use crate::base::clock::Moment;
use crate::base::lock;
use crate::base::timeouts::{NO_REPLY_AFTER, RetryDeadline};
use crate::engine::{Cause, StepError, Tally};
use crate::error::{Error, in_utc};
use crate::service::Core;
use crate::service::hold::Hold;
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;
use crate::service::wait_queue::GuardInner;

/// The most returns of one scheduled time. Work can make its process unhealthy, so that a supervisor stops one replica
/// after another.
const MAX_RETURNS: u32 = 10;

/// A try that the store counts, and that can be returned for as long as its guard exists.
pub(crate) struct CountedTry {
    call: JobCall,
    guard: Weak<GuardInner>,
    /// The tries before this one.
    earlier: Tally,
    /// Whether the count is sent. Its write or a return decides that, whichever comes first.
    is_sent: OnceLock<bool>,
}

impl CountedTry {
    /// `None` if the store does not count this try.
    pub(super) fn of(call: &JobCall, next: &Try) -> Option<Arc<Self>> {
        next.is_counted.then(|| {
            Arc::new(Self {
                call: call.clone(),
                guard: Arc::downgrade(&next.guard),
                earlier: next.earlier,
                is_sent: OnceLock::new(),
            })
        })
    }

    /// The tries after a return of this one.
    fn after_return(&self) -> Tally {
        Tally::new(self.earlier.begun + 1, self.earlier.returned + 1)
    }

    /// The same for a try whose work has not begun. `None` if its count has not been sent, and so never is.
    pub(super) fn after_return_if_sent(&self) -> Option<Tally> {
        self.is_sent.get_or_init(|| false).then(|| self.after_return())
    }

    /// Records that the try begins.
    pub(super) async fn count(self: &Arc<Self>, retry_deadline: RetryDeadline) {
        let this = Arc::clone(self);
        let written = self
            .call
            .write_in_turn(RequestClass::StartedJob, COUNTING, move |call| async move {
                if !this.is_sent.get_or_init(|| true) {
                    return Ok(());
                }
                let record = call.mark.name.of_tries();
                call.raise_record(record, this.earlier.begun + 1, retry_deadline).await
            });

        if let Err(error) = written.await {
            self.call.warn_of_uncounted_tries(&error);
        }
    }

    /// Returns the try in the background, and keeps the lock and `kept` until then.
    pub(super) fn spawn_return(self: Arc<Self>, kept: impl Send + 'static) {
        let Some(guard) = self.guard.upgrade() else { return };
        if self.after_return_if_sent().is_some() {
            guard.spawn_mark_write(|guard| {
                Box::pin(async move {
                    drop(self.give_back().await);
                    drop(guard);
                    drop(kept);
                })
            });
        }
    }

    /// Returns the try. An error says why it may stay counted.
    pub(crate) async fn give_back(&self) -> Result<(), String> {
        let Some(guard) = self.guard.upgrade() else {
            return Ok(());
        };
        let result = if self.earlier.returned >= MAX_RETURNS {
            Err(format!("{MAX_RETURNS} tries of this time have been returned already"))
        } else {
            tokio::select! {
                biased;
                written = self.write_return(Arc::clone(&guard.hold)) => written.map_err(|error| error.to_string()),
                () = time_for_return_ends(&guard) => Err("the server did not confirm it in time".to_owned()),
            }
        };

        let (name, due, try_number) = (&self.call.mark.name, in_utc(self.call.due()), self.after_return().begun);
        match &result {
            Ok(()) => tracing::info!(%name, %due, try_number, "returned a try of a job"),
            Err(error) => {
                tracing::warn!(%name, %due, try_number, %error, "cannot return a try of a job, so it may count as failed");
            }
        }
        result
    }

    async fn write_return(&self, hold: Arc<Hold>) -> Result<(), Error> {
        let Tally { begun, returned } = self.after_return();
        let writing = self.call.write_in_turn(
            RequestClass::ReturnedTry,
            "returning a try of",
            move |call| async move {
                let (core, name) = (call.core(), &call.mark.name);
                let retry_deadline = RetryDeadline::until(hold.end_of_mark_write(core.now()), core.now());
                let check_lock = || {
                    let not_held = || FailureStreak::of(StepError::none(Cause::NotHeld), core.now());
                    is_on_server(&hold, core.now()).ok_or_else(not_held)
                };

                check_lock()?;
                call.raise_record(name.of_tries(), begun, retry_deadline).await?;
                check_lock()?;
                call.raise_record(name.of_returns(), returned, retry_deadline).await
            },
        );
        writing.await
    }
}

impl fmt::Debug for CountedTry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountedTry").finish_non_exhaustive()
    }
}

/// Whether no other replica can have got the lock yet. The server keeps it for the margin beyond the deadline.
fn is_on_server(hold: &Hold, now: Moment) -> bool {
    hold.is_kept_at(now) || (!hold.margin().is_zero() && now < hold.deadline().plus(hold.margin()))
}

/// Waits until a return must give up, because the release waits for it.
///
/// A closing keeper has no later chance, so it retries throughout its drain. After the drain, a return gets the margin,
/// as cancelled work does.
async fn time_for_return_ends(guard: &GuardInner) {
    let (core, hold) = (guard.core(), &guard.hold);
    let end_of_retries = hold.end_of_mark_write(core.now());
    let pause = |length| core.sleep_until(core.clock_now().plus(length));

    let before_end_of_drain = async {
        pause(core.settings.response_timeout).await;
        if core.drain.check_not_begun().is_err() {
            core.timeout_at(end_of_retries, guard.lost()).await;
        }
    };
    tokio::select! {
        biased;
        () = before_end_of_drain => {}
        () = core.closes().then(|()| pause(hold.margin().max(2 * NO_REPLY_AFTER))) => {}
    }
}

/// The tries of one keeper whose work is running, by the serial and the token of their holds.
#[derive(Debug, Default)]
pub(super) struct RunningTries(Mutex<BTreeMap<(u64, u64), Arc<CountedTry>>>);

/// Lists a try among the [`RunningTries`] until it is dropped.
pub(super) struct RunningTry {
    pub(super) counted: Arc<CountedTry>,
    key: (u64, u64),
}

impl RunningTry {
    pub(super) fn register(counted: Arc<CountedTry>, guard: &GuardInner) -> Self {
        let key = (guard.hold.serial, guard.token.get());
        lock(&guard.core().jobs.running.0).insert(key, Arc::clone(&counted));
        Self { counted, key }
    }
}

impl Drop for RunningTry {
    fn drop(&mut self) {
        lock(&self.counted.call.core().jobs.running.0).remove(&self.key);
    }
}

impl Core {
    /// Returns the tries whose work a closing keeper is about to cancel.
    ///
    /// That is not left to their calls, because work may block the thread of its call until the process exits.
    pub(crate) fn return_running_tries(&self) {
        let running = std::mem::take(&mut *lock(&self.jobs.running.0));
        for counted in running.into_values() {
            if counted.guard.upgrade().is_some_and(|guard| guard.loss().is_none()) {
                counted.spawn_return(());
            }
        }
    }
}
