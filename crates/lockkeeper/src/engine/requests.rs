//! Tracks unanswered requests, to decide when the release of an owner id is final.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};

use super::{Cause, StepError};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::timeouts::ReplyPace;
use crate::base::lock;
use crate::error::Effect;

/// The requests that were sent under one owner id.
///
/// A sent request cannot be recalled. So a release revokes the owner id for good only once no unanswered request can
/// run any more. The engine reports that in [`Answer::open_for`](super::Answer::open_for).
#[derive(Debug)]
pub(crate) struct InFlightRequests {
    first_sent: AtomicU64,
    last_stamp: AtomicU64,
    in_flight: AtomicU32,
    /// The client stopped waiting for the reply to some request.
    abandoned: AtomicBool,
    /// Some request was granted, but the client rejected the grant.
    to_undo: AtomicBool,
    /// Some request had an effect on the server, or may have.
    touched: AtomicBool,
    /// The owner id is being released, so it must not be granted again.
    is_retired: AtomicBool,
    /// The last moment at which the current acquire or operation may get a use-by time.
    ///
    /// Its time limit cannot ensure that, because tokio's timers stand still while the machine sleeps. Afterwards, the
    /// server may have forgotten an earlier request, and would run the step again.
    pub(crate) send_by: AtomicMoment,
    pub(crate) pace: ReplyPace,
}

impl InFlightRequests {
    pub(crate) const fn new() -> Self {
        Self {
            first_sent: AtomicU64::new(u64::MAX),
            last_stamp: AtomicU64::new(0),
            in_flight: AtomicU32::new(0),
            abandoned: AtomicBool::new(false),
            to_undo: AtomicBool::new(false),
            touched: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            send_by: AtomicMoment::new(Moment::MAX),
            pace: ReplyPace::new(),
        }
    }

    /// Records a request that is about to be sent.
    ///
    /// Call [`InFlightRequest::answered`] when its reply arrives. Otherwise the request stays open.
    pub(crate) fn sending(&self, now: Moment) -> InFlightRequest<'_> {
        self.sending_until(now, u64::MAX)
    }

    /// Like [`sending`](Self::sending), for a request that the store refuses after the stamp `last`.
    pub(crate) fn sending_until(&self, now: Moment, last: u64) -> InFlightRequest<'_> {
        self.first_sent.fetch_min(now.as_nanos(), Ordering::AcqRel);
        self.last_stamp.fetch_max(last, Ordering::AcqRel);
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        InFlightRequest {
            requests: self,
            answered: false,
        }
    }

    /// Like [`sending_until`](Self::sending_until), for an acquire. Refuses it if the owner id is retired.
    ///
    /// Another thread may retire the id at the same time. Either that thread finds this request, or this call fails.
    pub(crate) fn acquiring(&self, now: Moment, last: u64) -> Result<InFlightRequest<'_>, StepError> {
        let request = self.sending_until(now, last);
        if self.is_retired.load(Ordering::SeqCst) {
            request.refused(Effect::None);
            return Err(StepError::none(Cause::Revoked));
        }
        Ok(request)
    }

    /// Resets [`first_sent`](Self::first_sent) if all requests were answered. Call it only if none was granted.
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

    /// Records a grant that the client rejected, such as an unconfirmed one. The owner id must be revoked.
    pub(crate) fn undo(&self) {
        self.to_undo.store(true, Ordering::Release);
    }

    /// Stops all further acquires of the owner id, before its release.
    ///
    /// That release could end a later grant if it runs late, and would miss one if it runs early.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Whether the server has, or may still make, a grant that was not reported to the caller.
    pub(crate) fn is_open(&self) -> bool {
        self.open_until() > 0 || self.to_undo.load(Ordering::Acquire)
    }

    /// Whether the client has stopped waiting for some reply.
    pub(crate) fn has_unanswered(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// These requests, for [`Release::unanswered`](super::Release::unanswered).
    pub(crate) fn if_open(self: &Arc<Self>) -> Option<Arc<Self>> {
        self.is_open().then(|| Arc::clone(self))
    }

    /// Whether nothing was sent, or every request was refused without effect.
    pub(crate) fn had_no_effect(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) == 0 && !self.touched.load(Ordering::Acquire)
    }

    /// The last stamp at which a request may still run. 0 if every request was answered.
    pub(crate) fn open_until(&self) -> u64 {
        if self.in_flight.load(Ordering::Acquire) > 0 || self.has_unanswered() {
            self.last_stamp.load(Ordering::Acquire)
        } else {
            0
        }
    }
}

/// One request in flight.
#[derive(Debug)]
#[must_use = "a dropped request counts as never answered"]
pub(crate) struct InFlightRequest<'a> {
    requests: &'a InFlightRequests,
    answered: bool,
}

impl InFlightRequest<'_> {
    /// Records the reply. The request can have no further effect.
    pub(crate) fn answered(mut self) {
        self.answered = true;
        self.requests.touched.store(true, Ordering::Release);
    }

    /// Records that the server refused the request.
    pub(crate) fn refused(mut self, effect: Effect) {
        match effect {
            Effect::None => self.answered = true,
            Effect::Possible => self.answered(),
        }
    }
}

impl Drop for InFlightRequest<'_> {
    fn drop(&mut self) {
        if !self.answered {
            self.requests.abandoned.store(true, Ordering::Release);
            self.requests.touched.store(true, Ordering::Release);
        }
        self.requests.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Why a hold or a session is not being renewed, for the report of its loss.
///
/// It has the time at which the first unconfirmed renewal was sent, and the last error since then.
#[derive(Debug, Default)]
pub(crate) struct RenewalRecord(Mutex<Option<(Moment, Option<StepError>)>>);

impl RenewalRecord {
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

    /// Why the last renewal is unconfirmed, if it is.
    pub(crate) fn failure(&self, now: Moment) -> Option<StepError> {
        let (since, last) = lock(&self.0).clone()?;
        Some(last.unwrap_or_else(|| StepError::possible(Cause::NoReply("answer".to_owned(), now.since(since)))))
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
        first.refused(Effect::None);
        assert!(requests.had_no_effect() && !requests.is_open());
        requests.sending_until(Moment::from_nanos(6), 100).answered();
        requests.sending_until(Moment::from_nanos(7), 100).refused(Effect::None);
        assert!(!requests.had_no_effect());
        let half_done = InFlightRequests::new();
        half_done
            .sending_until(Moment::from_nanos(5), 100)
            .refused(Effect::Possible);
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
