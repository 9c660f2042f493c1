//! The mode of a counting semaphore, whose permits have no owner and never expire.
//!
//! An attempt without a reply may have taken permits. Its revocation returns them, but only while the server still
//! stores the attempt's result. The client can rely on that for `RETRY_WINDOW` after sending. After that time, the
//! permits may stay taken, and a further attempt would take them a second time. So the waiter gets an error instead.

use std::sync::Arc;

use super::{LocalMode, QueueView, Route};
use crate::base::clock::Moment;
use crate::base::timeouts::RETRY_WINDOW;
use crate::error::Effect;
use crate::service::attempt::Request;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::waiter::LocalWaiter;

#[derive(Debug, Default)]
pub(super) struct CountedPermits {
    /// The waiters whose attempt has failed, but may have taken permits.
    in_doubt: Vec<(Arc<LocalWaiter>, FailureStreak)>,
}

impl LocalMode for CountedPermits {
    fn admit(&mut self, queue: &QueueView<'_>, request: &Request, _now: Moment) -> Route {
        queue.route_for_permits(request)
    }

    fn take_unretryable(&mut self, now: Moment) -> Vec<(Arc<LocalWaiter>, FailureStreak)> {
        self.in_doubt
            .extract_if(.., |(_, failures)| now.since(failures.sent) >= RETRY_WINDOW)
            .collect()
    }

    fn failed(&mut self, waiter: &Arc<LocalWaiter>, failures: &FailureStreak) {
        // An unconfirmed grant is not in doubt. The master has replied to a recent `WAIT`, so the revocation
        // probably reaches it too.
        let error = &failures.error;
        if error.is_transient() && error.effect == Effect::Possible && !error.is_unconfirmed() {
            self.in_doubt.push((Arc::clone(waiter), failures.clone()));
        }
    }

    fn forget_failures(&mut self) {
        self.in_doubt.clear();
    }
}
