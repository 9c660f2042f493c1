//! The rules for direct attempts: which of them leads the queue, and what follows from each one's outcome.
//!
//! Direct attempts overlap, and end in any order. If each of them could set the queue entry and the pause, a late one
//! would undo what the dispatcher has achieved. So only the *lead* does, and the dispatcher waits for it. Every other
//! direct attempt is a *side attempt*, which asks for no entry.

use std::sync::Arc;
use std::time::Duration;

use super::QueueState;
use crate::base::clock::Moment;
use crate::engine::{Busy, Cause};
use crate::error::Error;
use crate::service::Settings;
use crate::service::attempt::{Attempt, AttemptOutcome, Grant, Request, WaitTimeout};
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::waiter::LocalWaiter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service::wait_queue) enum DirectRole {
    Lead,
    Side,
}

/// A caller that makes a direct attempt.
#[derive(Clone, Copy, Debug)]
pub(in crate::service::wait_queue) struct DirectCaller {
    pub(crate) role: DirectRole,
    /// Its place in the queue, if it has to wait.
    pub(crate) serial: u64,
}

/// The lead, while its attempt is in flight.
#[derive(Debug)]
pub(super) struct Lead {
    serial: u64,
    since: Moment,
    /// Its attempt, while that may have an entry in the server's queue.
    entry: Option<Arc<Attempt>>,
}

/// A direct attempt that has ended.
pub(in crate::service::wait_queue) struct DirectEnd<'a> {
    pub(crate) caller: DirectCaller,
    pub(crate) request: &'a Request,
    /// When the call began.
    pub(crate) started: Moment,
    pub(crate) attempt: &'a Arc<Attempt>,
    pub(crate) outcome: AttemptOutcome,
    /// The error if the keeper accepts no further waiter.
    pub(crate) open: Result<(), Error>,
}

/// How the caller goes on after its direct attempt.
#[derive(Debug)]
pub(in crate::service::wait_queue) enum AfterDirect {
    Holds(Grant),
    Waits(Arc<LocalWaiter>),
    /// The call ends, although the server has replied.
    Refused(Error),
    /// The call ends because of these failed requests.
    Failed(FailureStreak),
}

impl QueueState {
    pub(super) fn admit_direct(&mut self, role: DirectRole, serial: u64, now: Moment) -> DirectCaller {
        self.begin_direct();
        if role == DirectRole::Lead {
            self.lead = Some(Lead {
                serial,
                since: now,
                entry: None,
            });
        }
        DirectCaller { role, serial }
    }

    /// Counts a request from a caller's future as in flight, until [`end_direct`](Self::end_direct).
    pub(crate) const fn begin_direct(&mut self) {
        self.direct_attempts += 1;
    }

    pub(crate) const fn end_direct(&mut self) {
        self.direct_attempts -= 1;
    }

    /// Notes that `caller` has its guard, is queued or has left, and that any revocation of its attempt has begun.
    pub(crate) fn direct_caller_done(&mut self, caller: DirectCaller) {
        self.end_direct();
        if self.lead.take_if(|lead| lead.serial == caller.serial).is_some() {
            self.wake_dispatcher();
        }
    }

    fn lead_of(&mut self, caller: DirectCaller) -> Option<&mut Lead> {
        self.lead.as_mut().filter(|lead| lead.serial == caller.serial)
    }

    /// Notes that the lead's attempt asks for an entry in the server's queue.
    pub(crate) fn note_lead_entry(&mut self, caller: DirectCaller, attempt: &Arc<Attempt>) {
        if let Some(lead) = self.lead_of(caller) {
            lead.entry = Some(Arc::clone(attempt));
        }
    }

    /// Until when the dispatcher waits for the lead, whose future may never be polled again.
    ///
    /// After that time, the lead becomes a side attempt. Its entry is revoked, or it would block that of the dispatcher.
    pub(super) fn wait_for_lead(&mut self, settings: &Settings, now: Moment) -> Option<Moment> {
        let patience = settings.response_timeout.saturating_add(settings.pickup_timeout);
        let until = self.lead.as_ref()?.since.plus(patience);
        if now < until {
            return Some(until);
        }

        let lead = self.lead.take()?;
        // A lead that was being polled would have given up by then, unless the server replies to other requests.
        let may_be_polled = now.since(lead.since) < settings.unreachable_after;
        self.dispatcher.overdue_lead_since = may_be_polled.then_some(lead.since);
        self.commands.revoke = lead.entry;
        None
    }

    /// Since when the lead, or the dispatcher in its place, has got no reply.
    pub(super) fn lead_silent_since(&self) -> Option<Moment> {
        let in_flight = self.lead.as_ref().map(|lead| lead.since);
        in_flight.or(self.dispatcher.overdue_lead_since)
    }

    /// Handles the outcome of a direct attempt.
    pub(crate) fn direct_ended(&mut self, end: DirectEnd<'_>, settings: &Settings, now: Moment) -> AfterDirect {
        let (caller, request, attempt) = (end.caller, end.request, end.attempt);
        self.note_attempt_over(attempt);

        // From here on, the dispatcher cannot revoke this attempt. If it has done so, the server may have released
        // what it had granted.
        let is_lead = self.lead_of(caller).map(|lead| lead.entry.take()).is_some();
        let is_revoked = !is_lead && attempt.has_entry();

        let waits = request.wait_timeout != WaitTimeout::Try;
        let reply = match end.outcome {
            AttemptOutcome::Granted(grant) if !is_revoked => return AfterDirect::Holds(grant),
            AttemptOutcome::Failed(failures) if !waits || !failures.error.is_transient() => {
                self.discard(attempt);
                return AfterDirect::Failed(failures);
            }
            AttemptOutcome::Granted(_) => None,
            AttemptOutcome::Failed(failures) if failures.error.cause == Cause::Revoked => None,
            AttemptOutcome::Failed(failures) => Some(Err(failures)),
            AttemptOutcome::Busy(busy) => Some(Ok(busy)),
        };

        let refusal = match &reply {
            Some(Ok(busy)) => self.refusal_after(*busy, request, end.started, now),
            _ => None,
        };
        let open = if waits { end.open } else { Ok(()) };
        if let Err(error) = open.and(refusal.map_or_else(|| self.check_total(request), Err)) {
            self.discard(attempt);
            return AfterDirect::Refused(error);
        }

        // A side attempt that returns to an idle queue can disturb nobody, so it saves the dispatcher a request.
        let speaks_for_queue = is_lead || self.lead.is_none() && !self.dispatcher.is_running;
        let waiter = self.enqueue(request, caller.serial, end.started, now);
        if is_lead {
            self.keep_entry(attempt);
        } else {
            self.discard(attempt);
        }

        match reply {
            Some(Ok(busy)) if speaks_for_queue => self.found_busy(&waiter, busy, None, settings, now),
            Some(Ok(_)) => self.side_attempt_found_busy(now),
            Some(Err(failures)) if speaks_for_queue => self.failed(&waiter, failures, settings, now),
            Some(Err(failures)) => self.side_attempt_failed(&waiter, failures, settings, now),
            None => {}
        }
        AfterDirect::Waits(waiter)
    }

    /// The error of a caller that makes no further attempt after a busy reply.
    fn refusal_after(&self, busy: Busy, request: &Request, started: Moment, now: Moment) -> Option<Error> {
        if request.wait_timeout == WaitTimeout::Try {
            return Some(Error::Busy {
                name: self.target.name.to_string(),
                time_left: busy.time_left_ms.map(Duration::from_millis),
                cause: busy.cause,
            });
        }

        let limit = request.attempt_limit?;
        (now >= limit.last_attempt_at(started)).then(|| limit.exhausted(&self.target, busy.cause))
    }
}
