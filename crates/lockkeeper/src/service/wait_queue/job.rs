//! Starts a job: one try, which is repeated until its answer can be trusted.
//!
//! All machines try at the same moment, and none comes back before the next period. So an error is retried. So is a
//! refusal, if an earlier request of this keeper may have caused it: a grant whose reply was lost refuses everybody
//! until it is revoked. The other machines may have given up by then, so this one must go on.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{GuardInner, WaitQueue};
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::engine::{Cause, StepError};
use crate::error::{Effect, Error};
use crate::service::attempt::Request;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Counts the revocations of a queue's attempts, each of which may have been granted unnoticed.
#[derive(Debug, Default)]
pub(super) struct RevocationCounts {
    pub(super) begun: EventCount,
    /// These have had a reply. A late request can still be granted after it.
    pub(super) answered: EventCount,
    pub(super) ended: EventCount,
}

#[derive(Debug, Default)]
pub(super) struct EventCount(AtomicU64);

impl EventCount {
    pub(super) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

impl WaitQueue {
    /// Like [`acquire`](Self::acquire) for a try, with retries until the keeper's time limit or the job's period ends.
    pub(crate) async fn start_job(self: &Arc<Self>, request: &Request) -> Result<Arc<GuardInner>, Error> {
        self.core.check(&self.target)?;
        let started = self.core.now();
        let result = self.try_until_certain(request, started).await;
        self.record(request.budget, self.core.clock_now().since(started), result.as_deref());
        result
    }

    async fn try_until_certain(self: &Arc<Self>, request: &Request, started: Moment) -> Result<Arc<GuardInner>, Error> {
        let (core, revocations) = (&self.core, &self.revocations);
        let mut end = started.plus(core.settings.unreachable_after.min(request.spec.period));
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        // A refusal is unproven if an earlier grant of this keeper may have caused it.
        let (mut verdict, mut is_unproven) = (None, false);
        loop {
            let (ended, answered, sent) = (revocations.ended.get(), revocations.answered.get(), core.now());
            let are_released = answered == revocations.begun.get();
            // Like any try, the first one gets the time for a reply, even if the period is shorter.
            let limit = if verdict.is_some() { end } else { Moment::MAX };
            let error = match core.timeout_at(limit, self.acquire_uncounted(request, sent)).await {
                Some(Err(error)) if error.is_retryable() => error,
                Some(result) => return result,
                None => break,
            };
            if let Error::Busy { time_left, .. } = error {
                // A refusal without an end may come from the entry of a machine that a lost grant has just refused.
                let is_certain = time_left.is_some() || verdict.is_none();
                if is_certain && revocations.begun.get() == ended {
                    return Err(error);
                }
                // This call belongs to the period that has refused it, and must not start the next one.
                end = end.min(time_left.map_or(Moment::MAX, |left| sent.plus(left)));
                // If time runs out, the refusal counts only if each earlier grant had been released before it.
                if are_released || verdict.is_none() {
                    (verdict, is_unproven) = (Some(error), !are_released);
                }
            } else {
                (verdict, is_unproven) = (Some(error), false);
            }
            let again = core.clock_now().plus(backoff.next());
            if again >= end {
                break;
            }
            core.sleep_until(again).await;
            // The process may have been frozen. Its request would then refuse the machines of a later period.
            if core.now() >= end {
                break;
            }
        }
        core.check_open()?;
        // A period may end before a healthy server could answer the release. That is no outage.
        let waited = core.clock_now().since(started);
        let verdict = verdict.filter(|_| !is_unproven || waited < core.settings.response_limit);
        let mut error = verdict.unwrap_or_else(|| self.unanswered_revocation(waited));
        if let Error::Unreachable { effect, .. } | Error::Refused { effect, .. } = &mut error
            && revocations.ended.get() < revocations.begun.get()
        {
            *effect = Effect::Possible;
        }
        Err(error)
    }

    fn unanswered_revocation(&self, waited: Duration) -> Error {
        let cause = Cause::no_reply(super::MISSING_RELEASE, &self.core.settings.servers, waited);
        StepError::possible(cause).into_error("acquiring", &self.target)
    }
}
