//! The rules for attempts that were refused or failed, and for their queue entries.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::QueueState;
use super::next::{DispatcherPause, LastBusyReply};
use crate::base::clock::Moment;
use crate::base::timeouts::{NO_REPLY_AFTER, RetryDeadline, RETRY_WINDOW};
use crate::engine::{Busy, MAX_YIELD_US, Notice, Seen, StepError};
use crate::error::{Effect, Error};
use crate::service::Settings;
use crate::service::attempt::{Attempt, WaitTimeout, Grant, Request};
use crate::service::hold::HoldState;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::waiter::LocalWaiter;
use crate::service::waiting::recheck_after;

impl QueueState {
    /// Puts a caller whose direct attempt was not granted at the head of the queue.
    ///
    /// # Errors
    /// [`Error::AttemptsExhausted`] if the caller allows only one attempt.
    pub(crate) fn enqueue_first(&mut self, request: &Request, since: Moment) -> Result<Arc<LocalWaiter>, Error> {
        self.check_attempts(request, 1)?;
        let waiter = LocalWaiter::new(request.clone(), since, 1);
        self.waiters.push_front(Arc::clone(&waiter));
        self.start_or_wake_dispatcher();
        Ok(waiter)
    }

    /// Counts a refused attempt, and fails the waiter if that was its last one.
    pub(crate) fn count_attempt(&mut self, waiter: &Arc<LocalWaiter>) {
        let attempts = waiter.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        if let Err(error) = self.check_attempts(&waiter.request, attempts)
            && self.remove(waiter).is_some()
        {
            self.commands.fail.push((Arc::clone(waiter), error));
        }
    }

    fn check_attempts(&self, request: &Request, attempts: u32) -> Result<(), Error> {
        match request.polling.and_then(|polling| polling.limit()) {
            Some(timeout) if attempts >= timeout => Err(Error::AttemptsExhausted {
                name: self.target.name.to_string(),
                attempts,
            }),
            _ => Ok(()),
        }
    }

    /// Records that the object was busy for `waiter`, and sets the pause before the next attempt.
    ///
    /// `seen` is the signal count from before the request. Without it a signal may have been missed, so the next
    /// attempt is due at once.
    pub(crate) fn found_busy(
        &mut self,
        waiter: &Arc<LocalWaiter>,
        busy: Busy,
        seen: Option<Seen>,
        settings: &Settings,
        now: Moment,
    ) {
        let since = self.busy_since().unwrap_or(now);
        self.attempt_answered(now);
        self.end_grants_in_a_row();
        self.yielding.found_busy();
        let expires = busy.time_left.map(|left| now.plus(Duration::from_millis(left)));
        self.dispatcher.last_busy_reply = Some(LastBusyReply {
            since,
            expires,
            fresh_until: expires.unwrap_or(Moment::MAX).min(now.plus(settings.recheck_plain)),
            is_unset: busy.is_unset,
        });
        let Some(head) = self.waiters.front() else { return };
        // The waiter may have left, and the refusal may not apply to its successor.
        if !Arc::ptr_eq(head, waiter) && !head.waits_like(waiter) {
            return;
        }
        if let Some(polling) = head.request.polling {
            let pause = polling.pause_after(head.attempts.load(Ordering::Relaxed));
            // The refusal may be only a yield, after which the lock is free.
            let yield_left = busy.time_left.filter(|left| *left <= MAX_YIELD_US / 1_000);
            let pause = yield_left.map_or(pause, |left| pause.min(Duration::from_millis(left + 1)));
            self.dispatcher.pause = Some(DispatcherPause::until(now.plus(pause)));
        } else if let (Some(_), Some(channel)) = (seen, self.wanted_channel()) {
            let until = now.plus(recheck_after(settings, &self.target, busy, channel.is_live()));
            self.dispatcher.pause = Some(DispatcherPause { until, seen });
        }
    }

    /// Records that an attempt was not granted, so that fewer are sent at a time.
    pub(crate) const fn end_grants_in_a_row(&mut self) {
        self.dispatcher.grants_in_a_row = 0;
    }

    /// Since when the server has refused this process.
    pub(crate) fn busy_since(&self) -> Option<Moment> {
        self.dispatcher.last_busy_reply.map(|refusal| refusal.since)
    }

    /// Records that an attempt got an error or no reply.
    pub(crate) fn failed(
        &mut self,
        waiter: &Arc<LocalWaiter>,
        failures: FailureStreak,
        settings: &Settings,
        now: Moment,
    ) {
        self.end_grants_in_a_row();
        self.dispatcher.asks_since = None;
        if !failures.error.is_transient() {
            self.dispatcher.pause = None;
            // Every waiter with the same spec would get the same error.
            let error = failures.error.into_error("acquiring", &self.target);
            return self.fail_waiters(&error, &|other| other.request.spec == waiter.request.spec);
        }
        if failures.error.effect == Effect::Possible && !self.target.spec.is_leased() {
            self.in_doubt.push((Arc::clone(waiter), failures.clone()));
            self.fail_in_doubt(now);
        }
        let failures = failures.after(self.failures.take());
        let error = failures.error_at(now).into_error("waiting", &self.target);
        self.fail_unlimited(&error, failures.since(), settings, now);
        self.failures = Some(failures);
        self.dispatcher.pause = Some(DispatcherPause::until(now.plus(self.backoff.next())));
    }

    /// Fails the waiters whose revocation may come too late. Another attempt could take their permits a second time.
    pub(super) fn fail_in_doubt(&mut self, now: Moment) {
        let overdue = self
            .in_doubt
            .extract_if(.., |(_, failures)| now.since(failures.sent) >= RETRY_WINDOW);
        for (waiter, failures) in Vec::from_iter(overdue) {
            self.leave(&waiter);
            let error = failures.error_at(now).into_error("waiting", &self.target);
            self.commands.fail.push((waiter, error));
        }
    }

    /// The patience of the dispatcher with an attempt that starts at `now`.
    pub(crate) fn retry_deadline(&self, request: &Request, settings: &Settings, now: Moment) -> RetryDeadline {
        let mut silence = settings.unreachable_after;
        if let Some(failures) = self.failures.as_ref().filter(|_| request.wait_timeout == WaitTimeout::Unlimited) {
            // Stop when the server counts as unreachable, but leave it some time to reply.
            silence = failures.since().plus(silence).since(now);
            if silence < NO_REPLY_AFTER {
                silence = silence.max(settings.response_timeout / 4);
            }
        }
        RetryDeadline::for_silence(silence, now)
    }

    /// The failed or unanswered requests on which the waiters depend.
    pub(crate) fn failed_requests(&self, settings: &Settings, now: Moment) -> Option<FailureStreak> {
        let since = match self.shared_hold().map(|hold| (hold.state(now), hold)) {
            // A waiter behind a local holder needs the server only for the renewals of that hold.
            // They begin once its caller has picked it up.
            Some((HoldState::Doubtful, hold)) if hold.is_picked_up.load(Ordering::Acquire) => hold.grant.since,
            Some((HoldState::Held | HoldState::Doubtful, _)) => return None,
            _ if self.failures.is_some() => return self.failures.clone(),
            _ => {
                // The direct attempt of another caller proves nothing, because that caller may not read its reply.
                let releasing = self.is_releasing().then_some(self.releasing_since);
                releasing.or(self.dispatcher.asks_since)?
            }
        };
        let silent = StepError::no_answer(&settings.servers, Duration::ZERO);
        Some(FailureStreak::of(silent, since, Moment::ZERO))
    }

    /// Whether the object has had a holder since `started`.
    pub(crate) fn was_busy(&self, started: Moment) -> bool {
        self.last_busy > started || self.shared_hold().is_some() || self.dispatcher.last_busy_reply.is_some()
    }

    /// Whether the waiters wait for a semaphore whose number of permits is not set.
    pub(crate) fn is_unset(&self) -> bool {
        self.dispatcher.last_busy_reply.is_some_and(|refusal| refusal.is_unset)
    }

    // The entry in the server's queue.

    /// Keeps an ungranted attempt for its queue entry, or revokes it if necessary. Returns whether it was kept.
    pub(crate) fn keep_entry(&mut self, attempt: &Arc<Attempt>) -> bool {
        // An unresolved attempt may hold some nodes of a quorum. Keeping those would block the other clients.
        let keep = attempt.has_entry() && (self.target.keeps_entries() || !attempt.is_unresolved());
        self.commands.revoke = if keep {
            self.dispatcher.entry.replace(Arc::clone(attempt))
        } else {
            attempt.needs_revocation().then(|| Arc::clone(attempt))
        };
        keep
    }

    /// The stamp of the last reply to the attempt that has the entry. `None` if no reply has confirmed it.
    pub(crate) fn entry_confirmed_at(&self) -> Option<u64> {
        self.dispatcher.entry.as_ref()?.replied_at()
    }

    /// Waits for the first signal after `seen` without a timer, because another waiter polls for this process.
    pub(crate) fn suspend_polling(&mut self, seen: Seen) {
        if self.wanted_channel().is_some_and(|channel| channel.is_live()) {
            let until = Moment::MAX;
            let seen = Some(seen);
            self.dispatcher.pause = Some(DispatcherPause { until, seen });
        }
    }

    /// Sets the time of the next poll, if polling is suspended.
    pub(crate) fn resume_polling(&mut self, at: Moment) {
        if let Some(pause) = self
            .dispatcher
            .pause
            .as_mut()
            .filter(|pause| pause.until == Moment::MAX)
        {
            pause.until = at;
            self.wake_dispatcher();
        }
    }

    pub(crate) const fn take_entry(&mut self) -> Option<Arc<Attempt>> {
        self.dispatcher.entry.take()
    }

    /// Applies a message from the process channel, and returns its grant if this process can use it.
    pub(crate) fn apply_notice(&mut self, message: Notice, now: Moment) -> Option<Grant> {
        let dispatcher = &mut self.dispatcher;
        match message {
            Notice::Granted(owner, grant) => {
                // Any other owner id is being revoked, which hands the lock off again.
                let entry = dispatcher.entry.as_ref().filter(|entry| entry.step.owner == owner)?;
                let grant = entry.handed_off(grant, now);
                match grant {
                    Some(_) => dispatcher.entry = None,
                    // Ask the server at once, under the same owner id.
                    None => dispatcher.pause = None,
                }
                grant
            }
            Notice::RetryAfter(after) => {
                let pause = dispatcher.pause.as_mut()?;
                // Zero means that the lock is free. Any other time is a TTL, whose last millisecond must pass.
                let delay = Duration::from_millis(u64::from(!after.is_zero()));
                pause.until = pause.until.min(now.plus(after + delay));
                None
            }
        }
    }
}
