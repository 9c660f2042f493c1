//! What follows from the end of an attempt.

use std::sync::Arc;
use std::time::Duration;

use super::next::Pause;
use super::{Call, QueueState};
use crate::base::backoff::Backoff;
use crate::base::clock::Moment;
use crate::base::owner::Owner;
use crate::engine::{Busy, RemoteGrant, Seen, StepError, Target};
use crate::error::Error;
use crate::service::attempt::Attempt;
use crate::service::core::Settings;
use crate::service::hold::{Grant, HoldState};
use crate::service::request::{Budget, Request};
use crate::service::retry::Trouble;
use crate::service::wait_queue::waiter::Waiter;
use crate::service::waiting::recheck_after;

impl QueueState {
    pub(in crate::service::wait_queue) const fn begin_direct(&mut self) {
        self.direct += 1;
    }

    /// A direct attempt has ended.
    pub(in crate::service::wait_queue) fn end_direct(&mut self, first: bool) -> Call {
        self.direct -= 1;
        if first {
            self.first_direct = None;
        }
        if first { self.wake() } else { Call::Nothing }
    }

    /// A caller whose direct attempt was not granted goes on waiting, before all others.
    ///
    /// # Errors
    /// [`Error::AttemptsExhausted`] if it was to be the only attempt.
    pub(in crate::service::wait_queue) fn enqueue_first(
        &mut self,
        request: &Request,
        since: Moment,
    ) -> Result<(Arc<Waiter>, Call), Error> {
        self.check_attempts(request, 1)?;
        let waiter = Waiter::new(request.clone(), since, 1);
        self.waiters.push_front(Arc::clone(&waiter));
        Ok((waiter, self.call()))
    }

    fn check_attempts(&self, request: &Request, attempts: u32) -> Result<(), Error> {
        match request.polling.and_then(|polling| polling.limit()) {
            Some(limit) if attempts >= limit => Err(Error::AttemptsExhausted {
                name: self.target.name.to_string(),
                attempts,
            }),
            _ => Ok(()),
        }
    }

    /// The server answered the attempt for a caller that the object is taken. `seen` are the signals that had come before it was asked; where
    /// they are not known, one may have been missed, and the next attempt is due at once.
    pub(in crate::service::wait_queue) fn refused(
        &mut self,
        waiter: &Arc<Waiter>,
        busy: Busy,
        seen: Option<Seen>,
        settings: &Settings,
        now: Moment,
    ) {
        self.asked = None;
        self.trouble = None;
        self.backoff = backoff();
        self.run = None;
        self.busy = Some(busy.member);
        let ends = busy.time_left.map(|left| now.plus(Duration::from_millis(left)));
        let until = ends.unwrap_or(Moment::FAR).min(now.plus(settings.recheck_plain));
        self.refusal = Some((until, ends));
        self.pause = None;
        let Some(first) = self.waiters.front() else { return };
        // That caller may have gone meanwhile, and the next one may want something else.
        if !Arc::ptr_eq(first, waiter) && !waits_alike(first, waiter) {
            return;
        }
        if let Some(polling) = first.request.polling {
            self.pause = Some(Pause::until(now.plus(polling.pause_after(first.attempts()))));
        } else if seen.is_some()
            && self.is_subscribed()
            && let Some(channel) = &self.channel
        {
            let longest = recheck_after(settings, self.target.spec, busy, channel.is_live());
            self.pause = Some(Pause {
                until: now.plus(longest),
                seen,
            });
        }
    }

    /// Counts an attempt for a caller, whose wait ends if it has had all that it wanted.
    pub(in crate::service::wait_queue) fn count_attempt(&mut self, waiter: &Arc<Waiter>) {
        let attempts = waiter.count_attempt();
        if let Err(error) = self.check_attempts(&waiter.request, attempts)
            && let Some(index) = self.position(waiter)
        {
            self.waiters.remove(index);
            self.ended.push((Arc::clone(waiter), error));
        }
    }

    /// An attempt for `request` that began at `began` had no answer, or an error for one.
    pub(in crate::service::wait_queue) fn failed(
        &mut self,
        request: &Request,
        error: StepError,
        began: Moment,
        settings: &Settings,
        now: Moment,
    ) {
        self.asked = None;
        if !error.is_transient() {
            // Whoever wants the same would be told the same.
            self.pause = None;
            return self.end_waits(
                |waiter| waiter.request.spec == request.spec,
                |target| error.clone().into_error("acquiring", target),
            );
        }
        let trouble = Trouble::after(settings, self.trouble.take(), error, began, now);
        self.fail_unlimited(trouble.since, settings, now, |target| {
            trouble.error.clone().into_error("waiting", target)
        });
        self.trouble = Some(trouble);
        self.pause = Some(Pause::until(now.plus(self.backoff.next())));
    }

    /// Ends the wait of callers that set no limit and have had no answer for too long from a server that is silent since then. The others wait
    /// until their limit.
    pub(super) fn fail_unlimited(
        &mut self,
        silent_since: Moment,
        settings: &Settings,
        now: Moment,
        error: impl Fn(&Target) -> Error,
    ) {
        let is_over = |waiter: &Waiter| {
            let waited = now.since(silent_since.max(waiter.since));
            waiter.request.budget == Budget::Unlimited && waited >= settings.unreachable_after
        };
        self.end_waits(is_over, error);
    }

    fn end_waits(&mut self, is_over: impl Fn(&Waiter) -> bool, error: impl Fn(&Target) -> Error) {
        let Self {
            target, waiters, ended, ..
        } = self;
        waiters.retain(|waiter| {
            let stays = !is_over(waiter);
            if !stays {
                ended.push((Arc::clone(waiter), error(target)));
            }
            stays
        });
    }

    /// Until when the dispatcher may repeat one attempt.
    pub(in crate::service::wait_queue) fn attempt_until(
        &self,
        request: &Request,
        settings: &Settings,
        now: Moment,
    ) -> Moment {
        let until = now.plus(request.attempt_window(settings));
        match &self.trouble {
            Some(Trouble { since, .. }) if request.budget == Budget::Unlimited => {
                // Its patience ends in between, though the server gets a fair chance to answer.
                let patience = since.plus(settings.unreachable_after);
                until.min(patience.max(now.plus(settings.response_limit / 4)))
            }
            _ => until,
        }
    }

    /// Since when this process has had no answer to something, and what the last error was.
    pub(in crate::service::wait_queue) fn silence(&self, now: Moment) -> (Option<Moment>, Option<Trouble>) {
        let since = match self.shared_hold() {
            Some(hold) => (hold.state(now) == HoldState::Doubtful).then_some(hold.granted),
            None if self.target.spec.has_one_hold() && self.releasing > 0 => Some(self.releasing_since),
            None => self.first_direct.or(self.asked),
        };
        (since, self.trouble.clone())
    }

    // The entry in the server's queue.

    /// Keeps an attempt that was not granted if it has an entry in the server's queue. Returns an attempt that is to be revoked instead.
    pub(in crate::service::wait_queue) fn keep(&mut self, attempt: Arc<Attempt>) -> Option<Arc<Attempt>> {
        // What some nodes of a quorum granted would stand in the way of others who keep theirs.
        if attempt.has_entry() && (self.target.spec.keeps_entries() || !attempt.is_open()) {
            return self.entry.replace(attempt);
        }
        attempt.is_to_revoke().then_some(attempt)
    }

    pub(in crate::service::wait_queue) const fn take_entry(&mut self) -> Option<Arc<Attempt>> {
        self.entry.take()
    }

    /// Another process handed the lock off to an owner id. It counts if this process still waits under that id; otherwise the id is being revoked,
    /// which hands the lock off again.
    pub(in crate::service::wait_queue) fn handed_off(
        &mut self,
        owner: &Owner,
        message: RemoteGrant,
        now: Moment,
    ) -> Option<(Arc<Attempt>, Grant)> {
        let entry = self.entry.as_ref().filter(|entry| entry.owner == *owner)?;
        let Some(grant) = entry.handed_off(message, now) else {
            // The server knows, and answers the same owner.
            self.pause = None;
            return None;
        };
        Some((self.entry.take()?, grant))
    }

    /// The dispatcher is to look again no later than this.
    pub(in crate::service::wait_queue) fn look_by(&mut self, moment: Moment) {
        if let Some(pause) = &mut self.pause {
            pause.until = pause.until.min(moment);
        }
    }
}

/// Whether one caller may go on where the other one was waiting: for the same signals, and with the same wish.
pub(super) fn waits_alike(one: &Waiter, other: &Waiter) -> bool {
    let has_rhythm = |waiter: &Waiter| waiter.request.polling.is_some();
    !has_rhythm(one) && !has_rhythm(other) && one.request.spec == other.request.spec
}

pub(super) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_secs(1))
}
