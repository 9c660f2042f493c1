//! What the wait queue does after an attempt that got an error or no reply.
//!
//! - A lasting error, such as a missing permission, fails the affected waiters at once.
//! - After a transient error, the dispatcher pauses for a backoff and retries, unless its mode allows no retry. A
//!   waiter with a wait timeout waits on until that ends. A waiter without one fails once the outage has lasted for
//!   the setting `unreachable_after`.

use std::sync::Arc;
use std::time::Duration;

use super::QueueState;
use super::dispatching::DispatcherPause;
use super::timed_out::silence_since;
use crate::base::clock::Moment;
use crate::base::timeouts::{NO_REPLY_AFTER, RetryDeadline};
use crate::error::Error;
use crate::service::Settings;
use crate::service::attempt::WaitTimeout;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::waiter::LocalWaiter;

impl QueueState {
    /// Handles an attempt that got an error or no reply. Fails the waiters that must give up, and pauses for a backoff.
    pub(crate) fn failed(
        &mut self,
        waiter: &Arc<LocalWaiter>,
        failures: FailureStreak,
        settings: &Settings,
        now: Moment,
    ) {
        self.mode.failed(waiter, &failures);
        self.dispatcher.asks_since = None;
        let lead_since = self.dispatcher.overdue_lead_since.take();

        if failures.error.is_transient() {
            let earlier = lead_since.map(|since| silence_since(since, settings));
            self.back_off(failures.after(earlier), settings, now);
        } else {
            self.fail_for_good(waiter, failures);
        }
    }

    /// Adds the transient failures of a side attempt to the outage so far, from which its caller gets its error.
    pub(super) fn side_attempt_failed(
        &mut self,
        waiter: &Arc<LocalWaiter>,
        failures: FailureStreak,
        settings: &Settings,
        now: Moment,
    ) {
        self.mode.failed(waiter, &failures);

        if has_given_up(waiter, failures.since(), settings, now) {
            self.leave(waiter);
            let error = failures.error_at(now).into_error("waiting", &self.target);
            self.commands.fail.push((Arc::clone(waiter), error));
        }

        // Only the dispatcher can find out that the outage has ended, so it must not sleep on after a busy reply.
        if self.failures.is_none() {
            self.dispatcher.pause = None;
            self.wake_dispatcher();
        }
        self.failures = Some(failures.after(self.failures.take()));
    }

    /// Fails every waiter that wants the same kind of hold as `waiter`, because it would get the same error.
    fn fail_for_good(&mut self, waiter: &LocalWaiter, failures: FailureStreak) {
        self.dispatcher.pause = None;

        // An earlier attempt of the outage may have taken effect. The outage stays on record for the other waiters.
        let failures = failures.after(self.failures.clone());
        let error = failures.error.into_error("acquiring", &self.target);
        self.fail_waiters(&error, &|other| other.request.asks_like(&waiter.request));
    }

    /// Adds transient failures to the outage so far, and pauses before the next attempt.
    pub(super) fn back_off(&mut self, failures: FailureStreak, settings: &Settings, now: Moment) {
        self.fail_unretryable(now);

        let outage = failures.after(self.failures.take());
        let error = outage.error_at(now).into_error("waiting", &self.target);
        self.fail_unlimited(&error, outage.since(), settings, now);

        self.failures = Some(outage);
        self.dispatcher.pause = Some(DispatcherPause::until(now.plus(self.backoff.next())));
    }

    /// Fails each waiter that has no wait timeout, once an outage has lasted for the setting `unreachable_after`.
    pub(super) fn fail_unlimited(&mut self, error: &Error, outage_since: Moment, settings: &Settings, now: Moment) {
        self.fail_waiters(error, &|waiter| has_given_up(waiter, outage_since, settings, now));
    }

    /// Fails the waiters for which the mode allows no further attempt (`mode/counted_permits.rs`).
    pub(super) fn fail_unretryable(&mut self, now: Moment) {
        for (waiter, failures) in self.mode.take_unretryable(now) {
            self.leave(&waiter);
            let error = failures.error_at(now).into_error("waiting", &self.target);
            self.commands.fail.push((waiter, error));
        }
    }

    /// Whether the latest failure was a grant that too few replicas confirmed.
    pub(crate) fn lacks_replicas(&self) -> bool {
        self.failures
            .as_ref()
            .is_some_and(|outage| outage.error.is_unconfirmed())
    }

    /// When an attempt that the dispatcher starts at `now` stops retrying.
    ///
    /// An attempt normally gives up once the server has been silent for the setting `unreachable_after`. But a waiter
    /// without a wait timeout must fail that long after the outage *began*. If earlier attempts have already failed,
    /// or the lead has got no reply, the attempt therefore gets only the rest of that time. For example, 7 seconds into
    /// an outage, it gets 3 of the default 10 seconds.
    pub(crate) fn retry_deadline(&self, settings: &Settings, now: Moment) -> RetryDeadline {
        let is_unlimited = |waiter: &&Arc<LocalWaiter>| waiter.request.wait_timeout == WaitTimeout::Unlimited;
        let counts_from = self.failures.as_ref().and_then(|outage| {
            let first = self.waiters.iter().find(is_unlimited)?;
            Some(outage.since().max(first.since))
        });
        let counts_from = counts_from.or(self.dispatcher.overdue_lead_since);
        let silence = counts_from.map_or(settings.unreachable_after, |since| silence_left(since, settings, now));
        RetryDeadline::for_silence(silence, now)
    }
}

/// Whether an outage has ended a wait without a timeout. A waiter that arrived during it counts from its own arrival.
fn has_given_up(waiter: &LocalWaiter, outage_since: Moment, settings: &Settings, now: Moment) -> bool {
    let waited = now.since(outage_since.max(waiter.since));
    waiter.request.wait_timeout == WaitTimeout::Unlimited && waited >= settings.unreachable_after
}

/// How much longer an outage may last until it fails a waiter without a wait timeout, for which it counts `since`.
fn silence_left(since: Moment, settings: &Settings, now: Moment) -> Duration {
    let left = since.plus(settings.unreachable_after).since(now);

    // With too little time, the attempt would fail even if the server has recovered.
    if left < NO_REPLY_AFTER {
        left.max(settings.response_timeout / 4)
    } else {
        left
    }
}
