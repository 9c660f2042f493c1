use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use std::time::Duration;

use crate::base::clock::Moment;
use crate::error::Effect;

/// What was sent under one owner text: when the first copy left, and until when an unanswered one could still run.
///
/// A request that was sent cannot be called back. Each copy that could grant or renew carries a use-by in server time, so
/// after the latest use-by of the unanswered ones nothing of this owner can come to life any more, and its text may be
/// closed.
#[derive(Debug)]
pub(crate) struct InFlightRequests {
    first_sent: AtomicU64,
    latest_use_by: AtomicU64,
    in_flight: AtomicU32,
    /// Some copy was given up without an answer.
    abandoned: AtomicBool,
    /// Some copy took effect, and does not count all the same.
    to_undo: AtomicBool,
    /// Some copy did something on the server, or may have.
    touched: AtomicBool,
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
        }
    }

    /// Notes that a copy is about to be sent; call [`InFlightRequest::answered`] once its reply is there. A copy whose ticket is
    /// dropped instead stays open until its use-by.
    pub(crate) fn sending(&self, now: Moment, use_by: u64) -> InFlightRequest<'_> {
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        self.first_sent.fetch_min(now.as_nanos(), Ordering::AcqRel);
        self.latest_use_by.fetch_max(use_by, Ordering::AcqRel);
        InFlightRequest {
            requests: self,
            answered: false,
        }
    }

    /// Lets the next copy count as the first one, if every earlier one was answered and did nothing.
    pub(crate) fn forget_answered(&self) {
        if self.open_until() == 0 {
            self.first_sent.store(u64::MAX, Ordering::Release);
        }
    }

    /// When the oldest copy was sent.
    pub(crate) fn first_sent(&self) -> Option<Moment> {
        match self.first_sent.load(Ordering::Acquire) {
            u64::MAX => None,
            nanos => Some(Moment::from_nanos(nanos)),
        }
    }

    /// Notes that a copy was answered, took effect, and does not count all the same: its text is to be closed.
    pub(crate) fn undo(&self) {
        self.to_undo.store(true, Ordering::Release);
    }

    /// Whether something is on the server or may still come to be there, although no grant was told.
    pub(crate) fn is_open(&self) -> bool {
        self.open_until() > 0 || self.to_undo.load(Ordering::Acquire)
    }

    /// Whether the server never had anything of this owner: no copy left, or each was refused without effect.
    pub(crate) fn are_void(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) == 0 && !self.touched.load(Ordering::Acquire)
    }

    /// How long after an answer, given at this server time, a copy may still run; `None` if the answer was final.
    pub(crate) fn open_after(&self, answered_at: u64) -> Option<Duration> {
        let open_until = self.open_until();
        (open_until >= answered_at).then(|| Duration::from_micros(open_until - answered_at))
    }

    /// The latest use-by of an unanswered copy, in microseconds of the server's time; 0 if every copy was answered.
    pub(crate) fn open_until(&self) -> u64 {
        if self.in_flight.load(Ordering::Acquire) > 0 || self.abandoned.load(Ordering::Acquire) {
            self.latest_use_by.load(Ordering::Acquire)
        } else {
            0
        }
    }
}

/// One copy on its way.
#[derive(Debug)]
#[must_use = "a ticket that is dropped counts as a copy that was never answered"]
pub(crate) struct InFlightRequest<'a> {
    requests: &'a InFlightRequests,
    answered: bool,
}

impl InFlightRequest<'_> {
    /// The reply came, so this copy can do nothing more.
    pub(crate) fn answered(mut self) {
        self.answered = true;
        self.requests.touched.store(true, Ordering::Release);
    }

    /// The server refused it, with this effect.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answered_copy_closes_and_a_dropped_one_stays_open() {
        let requests = InFlightRequests::new();
        requests.sending(Moment::from_nanos(5), 100).answered();
        assert_eq!(
            (requests.first_sent(), requests.open_until()),
            (Some(Moment::from_nanos(5)), 0)
        );
        drop(requests.sending(Moment::from_nanos(7), 200));
        requests.sending(Moment::from_nanos(9), 300).answered();
        assert_eq!(
            (requests.first_sent(), requests.open_until()),
            (Some(Moment::from_nanos(5)), 300)
        );
    }

    #[test]
    fn what_never_left_or_was_refused_did_nothing() {
        let requests = InFlightRequests::new();
        assert!(requests.are_void());
        let first = requests.sending(Moment::from_nanos(5), 100);
        assert!(!requests.are_void());
        first.refused(Effect::None);
        assert!(requests.are_void() && !requests.is_open());
        requests.sending(Moment::from_nanos(6), 100).answered();
        requests.sending(Moment::from_nanos(7), 100).refused(Effect::None);
        assert!(!requests.are_void());
        let half_done = InFlightRequests::new();
        half_done.sending(Moment::from_nanos(5), 100).refused(Effect::Possible);
        assert!(!half_done.are_void());
        let lost = InFlightRequests::new();
        drop(lost.sending(Moment::from_nanos(5), 100));
        assert!(!lost.are_void());
    }

    #[test]
    fn copies_may_be_on_their_way_together() {
        let requests = InFlightRequests::new();
        let renewal = requests.sending(Moment::from_nanos(5), 100);
        let extension = requests.sending(Moment::from_nanos(6), 150);
        renewal.answered();
        assert_eq!(requests.open_until(), 150);
        extension.answered();
        assert_eq!(requests.open_until(), 0);
    }
}
