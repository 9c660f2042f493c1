//! Tracks which requests of an owner id are unanswered, to decide when its release is final.
//!
//! A request that was sent cannot be recalled. Suppose that an acquire times out, and the client sends a release to
//! clean up. The acquire may only be delayed, run after that release, and create a lock that no caller uses. So the
//! client must know whether any request can still run, and until when.
//!
//! For that purpose a request can have a *use-by*, after which the server no longer runs it. On Redis, a use-by is a
//! time on the server's clock. On Kubernetes, it is a version of the Lease.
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

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};

use super::{Cause, StepError};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::lock;
use crate::base::timeouts::ReplyPace;
use crate::error::Effect;

/// A summary of the requests that were sent under one owner id, or for one operation.
///
/// A release is *final* if no earlier request can run after it. To decide that, the Redis engine compares the latest
/// use-by (`open_until`) with the server's time at which the release ran. If the use-by is still ahead, the engine
/// reports the time until then in [`Answer::open_for`](super::Answer::open_for), and the client must release again
/// after that time. `None` in that field means that the release is final.
#[derive(Debug)]
pub(crate) struct InFlightRequests {
    /// When the oldest request was sent, in nanoseconds. `u64::MAX` if there is none.
    first_sent: AtomicU64,
    /// The latest use-by of any request. `u64::MAX` if some request has no use-by, and so could run at any time.
    latest_use_by: AtomicU64,
    /// The number of requests in flight.
    in_flight: AtomicU32,
    /// Whether some request was abandoned. This is never reset.
    abandoned: AtomicBool,
    /// The server granted some request, but the client cannot use the grant and must release it.
    to_undo: AtomicBool,
    /// Whether some ended or abandoned request may have changed something on the server.
    ///
    /// Only a request that failed with `Effect::None` does not count. Even a busy reply counts, because the acquire may
    /// have added an entry to the server's queue, which a release has to remove.
    touched: AtomicBool,
    /// The owner id is being released, so it must not be granted again.
    is_retired: AtomicBool,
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

impl InFlightRequests {
    pub(crate) const fn new() -> Self {
        Self {
            first_sent: AtomicU64::new(u64::MAX),
            latest_use_by: AtomicU64::new(0),
            in_flight: AtomicU32::new(0),
            abandoned: AtomicBool::new(false),
            to_undo: AtomicBool::new(false),
            touched: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            send_by: AtomicMoment::new(Moment::MAX),
            pace: ReplyPace::new(),
        }
    }

    /// Notes a request that is about to be sent, and that has no use-by.
    ///
    /// Call [`InFlightRequest::answered`] when its reply arrives. A request that is dropped before it has ended is
    /// abandoned.
    pub(crate) fn sending(&self, now: Moment) -> InFlightRequest<'_> {
        self.sending_until(now, u64::MAX)
    }

    /// Like [`sending`](Self::sending), for a request that has no effect after its use-by, `last`.
    pub(crate) fn sending_until(&self, now: Moment, last: u64) -> InFlightRequest<'_> {
        self.first_sent.fetch_min(now.as_nanos(), Ordering::AcqRel);
        self.latest_use_by.fetch_max(last, Ordering::AcqRel);
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        InFlightRequest {
            requests: self,
            has_ended: false,
        }
    }

    /// Like [`sending_until`](Self::sending_until), for an acquire. Fails if the owner id is [retired](Self::retire).
    ///
    /// Another thread may retire the id at the same time. This call notes the request and then checks the flag, while
    /// that thread sets the flag and then looks for requests. So either that thread sees the request, or this call
    /// fails. In the opposite order, both could miss each other.
    pub(crate) fn acquiring(&self, now: Moment, last: u64) -> Result<InFlightRequest<'_>, StepError> {
        let request = self.sending_until(now, last);
        if self.is_retired.load(Ordering::SeqCst) {
            // The request will not be sent, so it counts as ended without effect.
            request.ended_with_error(Effect::None);
            return Err(StepError::none(Cause::Revoked));
        }
        Ok(request)
    }

    /// Resets [`first_sent`](Self::first_sent) if all requests have ended.
    ///
    /// A hold's deadline counts from `first_sent`, because any request may be the one that was granted. But suppose
    /// that a waiter has got only busy replies for 20 seconds, and is then granted a lease of 30. Without this reset,
    /// its hold would have only 10 seconds left. Call this only if none of the requests so far was granted.
    pub(crate) fn forget_answered(&self) {
        if self.open_until() == 0 {
            self.first_sent.store(u64::MAX, Ordering::Release);
        }
    }

    /// When the oldest request was sent.
    pub(crate) fn first_sent(&self) -> Option<Moment> {
        match self.first_sent.load(Ordering::Acquire) {
            u64::MAX => None,
            nanos => Some(Moment::from_nanos(nanos)),
        }
    }

    /// Notes a grant that the client cannot use, such as one that too few replicas confirmed.
    ///
    /// The owner id must then be revoked.
    pub(crate) fn undo(&self) {
        self.to_undo.store(true, Ordering::Release);
    }

    /// Forbids all further acquires under this owner id. Call it before the id is released.
    ///
    /// A later acquire would race with that release. If the release ran last, it would end the hold that the acquire
    /// has just been granted. If it ran first, the grant would stay on the server, and nothing would release it.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
        // The caller reads `in_flight` next. The fence keeps that read after the store, which `acquiring` relies on.
        fence(Ordering::SeqCst);
    }

    /// Whether the server may have, or may still make, a grant that no caller knows of.
    ///
    /// That is the case if some request is unanswered (in flight or abandoned), or after [`undo`](Self::undo).
    pub(crate) fn is_open(&self) -> bool {
        self.open_until() > 0 || self.to_undo.load(Ordering::Acquire)
    }

    /// Whether some request was abandoned.
    pub(crate) fn has_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Returns this summary if it [is open](Self::is_open). A release carries the result in
    /// [`Release::unanswered`](super::Release::unanswered), so that the engine can work out whether it is final.
    pub(crate) fn if_open(self: &Arc<Self>) -> Option<Arc<Self>> {
        self.is_open().then(|| Arc::clone(self))
    }

    /// Whether nothing was sent, or every request has failed with `Effect::None`. There is then nothing to release.
    pub(crate) fn had_no_effect(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) == 0 && !self.touched.load(Ordering::Acquire)
    }

    /// The use-by after which no unanswered request can run. 0 if all requests have ended.
    ///
    /// The summary keeps only the latest use-by of all requests, so the result may be that of one that has ended.
    pub(crate) fn open_until(&self) -> u64 {
        if self.in_flight.load(Ordering::Acquire) > 0 || self.has_abandoned() {
            self.latest_use_by.load(Ordering::Acquire)
        } else {
            0
        }
    }
}

/// One request in flight. If it is dropped before it has been noted as ended, it is abandoned.
#[derive(Debug)]
#[must_use = "a dropped request counts as never answered"]
pub(crate) struct InFlightRequest<'a> {
    requests: &'a InFlightRequests,
    has_ended: bool,
}

impl InFlightRequest<'_> {
    /// Notes that the request has ended with a reply. It can have no further effect.
    pub(crate) fn answered(mut self) {
        self.has_ended = true;
        self.requests.touched.store(true, Ordering::Release);
    }

    /// Notes that the request ended with an error, and cannot run later. `effect` says if it may have changed
    /// something.
    pub(crate) fn ended_with_error(mut self, effect: Effect) {
        match effect {
            Effect::None => self.has_ended = true,
            Effect::Possible => self.answered(),
        }
    }
}

impl Drop for InFlightRequest<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.requests.abandoned.store(true, Ordering::Release);
            self.requests.touched.store(true, Ordering::Release);
        }
        self.requests.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Remembers why the renewals of a hold or a session are failing, so that the report of its loss can name the cause.
///
/// It stores when the first renewal since the last successful one was sent, and the errors since then.
/// `StepError::follow_with` merges those errors into one.
#[derive(Debug, Default)]
pub(crate) struct RenewalStatus(Mutex<Option<(Moment, Option<StepError>)>>);

impl RenewalStatus {
    pub(crate) fn sending(&self, now: Moment) {
        lock(&self.0).get_or_insert((now, None));
    }

    pub(crate) fn confirmed(&self) {
        *lock(&self.0) = None;
    }

    pub(crate) fn failed(&self, error: &StepError) {
        if let Some((_, last)) = &mut *lock(&self.0) {
            last.get_or_insert_with(|| error.clone()).follow_with(error.clone());
        }
    }

    /// Why the renewals are failing, or `None` if the last one has succeeded. If no renewal has returned an error yet,
    /// the cause is the missing reply.
    pub(crate) fn failure(&self, now: Moment) -> Option<StepError> {
        let (since, last) = lock(&self.0).clone()?;
        Some(last.unwrap_or_else(|| StepError::possible(Cause::NoReply("reply".to_owned(), now.since(since)))))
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
            (Some(Moment::from_nanos(5)), 0)
        );
        drop(requests.sending_until(Moment::from_nanos(7), 200));
        requests.sending_until(Moment::from_nanos(9), 300).answered();
        assert_eq!(
            (requests.first_sent(), requests.open_until()),
            (Some(Moment::from_nanos(5)), 300)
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
        assert_eq!(requests.open_until(), 150);
        extension.answered();
        assert_eq!(requests.open_until(), 0);
    }
}
