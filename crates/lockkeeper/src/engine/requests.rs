//! Tracks which requests of an owner id are unanswered, to decide when its release is final.
//!
//! A request that was sent cannot be recalled. Suppose that an acquire times out, and the client sends a release to
//! clean up. The acquire may only be delayed, run after that release, and create a lock that no caller uses. So the
//! client must know whether any request can still run, and until when.
//!
//! The engines note each request in [`InFlightRequests`] before they send it. `service/wait_queue/revocation.rs` reads
//! from there which requests may still run. A noted request is in one of three states:
//!
//! - It is *in flight* while the client waits for its reply.
//! - It has *ended* once it cannot run any more. Either its reply has arrived, which may be an error, or it has failed
//!   in a way that shows that it will never run.
//! - It is *abandoned* if the client stopped waiting before it ended, as after a timeout or a cancellation. It then
//!   stays abandoned, because the client never learns its result.
//!
//! A request is *unanswered* if it is in flight or abandoned, and so may still run. The summary of an owner id's
//! requests is *open* if one of them is unanswered, or has made a grant that the client cannot use.
//!
//! [`RenewalStatus`], at the end of this file, serves only error messages.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Cause, StepError};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::lock;
use crate::base::timeouts::{NO_REPLY_AFTER, ReplyPace};
use crate::error::Effect;

/// The point after which the server no longer runs a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UseBy {
    /// On Redis, a time on the server's clock in microseconds. On Kubernetes, a version of the Lease.
    At(u64),
    Never,
}

#[derive(Debug, Default)]
struct RequestSummary {
    first_sent: Option<Moment>,
    latest_use_by: Option<UseBy>,
    in_flight: u32,
    has_abandoned: bool,
    has_unusable_grant: bool,
    /// Whether some ended or abandoned request may have changed something on the server. Even a busy reply counts,
    /// because the acquire may have added a queue entry.
    may_have_written: bool,
    is_retired: bool,
}

impl RequestSummary {
    const fn has_unanswered(&self) -> bool {
        self.in_flight > 0 || self.has_abandoned
    }
}

/// A summary of the requests that were sent under one owner id, or for one operation.
#[derive(Debug)]
pub(crate) struct InFlightRequests {
    summary: Mutex<RequestSummary>,
    /// The last moment at which the engine may send the current acquire or operation.
    ///
    /// The server recognises a retry only for a limited time, for example while it keeps an operation's result.
    /// Timeouts normally end the retries before that. But suppose that the machine is suspended just before it sends a
    /// retry. Tokio's timers stand still meanwhile, so no timeout fires, and the retry would go out much later with a
    /// fresh use-by. The server would have forgotten the earlier request, and would run the step twice.
    ///
    /// So the engine checks this moment before it sends, on a clock that keeps running during a suspend.
    pub(crate) send_by: AtomicMoment,
    /// How long the last request took, which decides the timeout of the next one.
    pub(crate) pace: ReplyPace,
}

impl Default for InFlightRequests {
    fn default() -> Self {
        Self::new()
    }
}

impl InFlightRequests {
    pub(crate) fn new() -> Self {
        Self {
            summary: Mutex::default(),
            send_by: AtomicMoment::new(Moment::MAX),
            pace: ReplyPace::new(),
        }
    }

    /// Notes a request that is about to be sent, and that has no use-by.
    ///
    /// Call [`InFlightRequest::answered`] when its reply arrives. A request that is dropped before it has ended is
    /// abandoned.
    pub(crate) fn sending(&self, now: Moment) -> InFlightRequest<'_> {
        self.add(&mut lock(&self.summary), now, UseBy::Never)
    }

    /// Like [`sending`](Self::sending), for a request that has no effect after its use-by, `last`.
    pub(crate) fn sending_until(&self, now: Moment, last: u64) -> InFlightRequest<'_> {
        self.add(&mut lock(&self.summary), now, UseBy::At(last))
    }

    /// Like [`sending`](Self::sending), for an acquire. Fails if the owner id is [retired](Self::retire).
    pub(crate) fn acquiring(&self, now: Moment, use_by: UseBy) -> Result<InFlightRequest<'_>, StepError> {
        let mut summary = lock(&self.summary);
        if summary.is_retired {
            return Err(StepError::none(Cause::Revoked));
        }
        Ok(self.add(&mut summary, now, use_by))
    }

    fn add(&self, summary: &mut RequestSummary, now: Moment, use_by: UseBy) -> InFlightRequest<'_> {
        summary.first_sent = Some(now.or_earlier(summary.first_sent));
        summary.latest_use_by = summary.latest_use_by.max(Some(use_by));
        summary.in_flight += 1;
        InFlightRequest {
            requests: self,
            ended_with: None,
        }
    }

    /// Resets [`first_sent`](Self::first_sent), before a waiter asks again under the same owner id.
    ///
    /// A hold's deadline counts from `first_sent`. Without this reset, a waiter that is granted a lease of 30 seconds
    /// after waiting for 20 would have only 10 left.
    ///
    /// An earlier request may have been granted without a reply. That does no harm, because the next one then restarts
    /// the lease on the server, as a renewal does.
    pub(crate) fn reset_first_sent(&self) {
        lock(&self.summary).first_sent = None;
    }

    /// When the oldest request since the last reset was sent.
    pub(crate) fn first_sent(&self) -> Option<Moment> {
        lock(&self.summary).first_sent
    }

    /// Notes a grant that the client cannot use, such as one that too few replicas confirmed.
    ///
    /// The owner id must then be revoked.
    pub(crate) fn undo(&self) {
        lock(&self.summary).has_unusable_grant = true;
    }

    /// Forbids all further acquires under this owner id. Call it before the id is released.
    ///
    /// A later acquire would race with that release. If the release ran last, it would end the hold that the acquire
    /// has just been granted. If it ran first, the grant would stay on the server, and nothing would release it.
    pub(crate) fn retire(&self) {
        lock(&self.summary).is_retired = true;
    }

    #[cfg(feature = "__sessions")]
    pub(crate) fn is_retired(&self) -> bool {
        lock(&self.summary).is_retired
    }

    /// Whether the server may have, or may still make, a grant that no caller knows of.
    ///
    /// That is the case if some request is unanswered (in flight or abandoned), or after [`undo`](Self::undo).
    pub(crate) fn is_open(&self) -> bool {
        let summary = lock(&self.summary);
        summary.has_unanswered() || summary.has_unusable_grant
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        lock(&self.summary).has_abandoned
    }

    /// Returns this summary if it [is open](Self::is_open). A release carries the result in
    /// [`Release::unanswered`](super::Release::unanswered), so that the engine can work out whether it is final.
    pub(crate) fn if_open(self: &Arc<Self>) -> Option<Arc<Self>> {
        self.is_open().then(|| Arc::clone(self))
    }

    /// Whether nothing was sent, or every request has failed with `Effect::None`. There is then nothing to release.
    pub(crate) fn had_no_effect(&self) -> bool {
        let summary = lock(&self.summary);
        summary.in_flight == 0 && !summary.may_have_written
    }

    /// The use-by after which no unanswered request can run, if there is such a request.
    ///
    /// The summary keeps only the latest use-by of all requests, so the result may be that of one that has ended.
    pub(crate) fn open_until(&self) -> Option<UseBy> {
        let summary = lock(&self.summary);
        summary.latest_use_by.filter(|_| summary.has_unanswered())
    }
}

/// One request in flight. If it is dropped before it has been noted as ended, it is abandoned.
#[derive(Debug)]
#[must_use = "a dropped request counts as never answered"]
pub(crate) struct InFlightRequest<'a> {
    requests: &'a InFlightRequests,
    ended_with: Option<Effect>,
}

impl InFlightRequest<'_> {
    /// Notes that the request has ended with a reply. It can have no further effect.
    pub(crate) fn answered(mut self) {
        self.ended_with = Some(Effect::Possible);
    }

    /// Notes that the request ended with an error, and cannot run later. `effect` says if it may have changed
    /// something.
    pub(crate) fn ended_with_error(mut self, effect: Effect) {
        self.ended_with = Some(effect);
    }
}

impl Drop for InFlightRequest<'_> {
    fn drop(&mut self) {
        let mut summary = lock(&self.requests.summary);
        summary.in_flight -= 1;
        summary.has_abandoned |= self.ended_with.is_none();
        summary.may_have_written |= self.ended_with != Some(Effect::None);
    }
}

/// Remembers why the renewals of a hold or a session are failing, so that the report of its loss can name the cause.
///
/// A request that outlasts its timeout shows that this process was paused. It says nothing about the server.
#[derive(Debug, Default)]
pub(crate) struct RenewalStatus(Mutex<Option<Unrenewed>>);

/// The requests since the last successful one.
#[derive(Clone, Debug)]
struct Unrenewed {
    first_sent: Moment,
    /// By when a running process has seen the latest request end.
    overdue: Moment,
    /// `StepError::follow_with` merges the errors into one.
    error: Option<StepError>,
}

impl RenewalStatus {
    pub(crate) fn sending(&self, now: Moment, timeout: Duration) {
        let overdue = now.plus(timeout).plus(NO_REPLY_AFTER);
        let first = Unrenewed {
            first_sent: now,
            overdue,
            error: None,
        };
        lock(&self.0).get_or_insert(first).overdue = overdue;
    }

    pub(crate) fn confirmed(&self) {
        *lock(&self.0) = None;
    }

    pub(crate) fn failed(&self, error: &StepError, now: Moment) {
        if let Some(Unrenewed { error: last, .. }) = lock(&self.0).as_mut().filter(|status| now <= status.overdue) {
            last.get_or_insert_with(|| error.clone()).follow_with(error.clone());
        }
    }

    /// Why the renewals are failing, or `None` if the server is not to blame. If no renewal has returned an error yet,
    /// the cause is the missing reply.
    pub(crate) fn failure(&self, now: Moment) -> Option<StepError> {
        let status = lock(&self.0).clone()?;
        let silence = Cause::NoReply("reply".to_owned(), now.since(status.first_sent));
        (status.error).or_else(|| (now <= status.overdue).then(|| StepError::possible(silence)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answered_request_closes_and_a_dropped_one_stays_open() {
        let requests = InFlightRequests::new();
        requests.sending_until(Moment::from_nanos(5), 100).answered();
        assert_eq!(
            (requests.first_sent(), requests.open_until()),
            (Some(Moment::from_nanos(5)), None)
        );

        drop(requests.sending_until(Moment::from_nanos(7), 200));
        requests.sending_until(Moment::from_nanos(9), 300).answered();
        assert_eq!(
            (requests.first_sent(), requests.open_until()),
            (Some(Moment::from_nanos(5)), Some(UseBy::At(300)))
        );
    }

    #[test]
    fn unsent_and_refused_requests_have_no_effect() {
        let requests = InFlightRequests::new();
        assert!(requests.had_no_effect());

        let first = requests.sending_until(Moment::from_nanos(5), 100);
        assert!(!requests.had_no_effect());
        first.ended_with_error(Effect::None);
        assert!(requests.had_no_effect() && !requests.is_open());

        requests.sending_until(Moment::from_nanos(6), 100).answered();
        requests
            .sending_until(Moment::from_nanos(7), 100)
            .ended_with_error(Effect::None);
        assert!(!requests.had_no_effect());

        let half_done = InFlightRequests::new();
        half_done
            .sending_until(Moment::from_nanos(5), 100)
            .ended_with_error(Effect::Possible);
        assert!(!half_done.had_no_effect());

        let lost = InFlightRequests::new();
        drop(lost.sending_until(Moment::from_nanos(5), 100));
        assert!(!lost.had_no_effect());
    }

    #[test]
    fn several_requests_may_be_in_flight() {
        let requests = InFlightRequests::new();
        let renewal = requests.sending_until(Moment::from_nanos(5), 100);
        let extension = requests.sending_until(Moment::from_nanos(6), 150);

        renewal.answered();
        assert_eq!(requests.open_until(), Some(UseBy::At(150)));

        extension.answered();
        assert_eq!(requests.open_until(), None);
    }
}
