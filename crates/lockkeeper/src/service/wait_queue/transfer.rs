//! Detaches the hold of a mutex from its process, and extends, releases or resumes it in any process.
//!
//! A detached hold has an owner id that no keeper renews or releases by itself. Detaching and resuming each pass the
//! hold to a new owner id in one step, a *transfer*. So no late request of the old id can touch the hold, and only one
//! resume finds that id. An extension is a transfer from the detached id to itself.
//!
//! Fair and fenced mutexes store a hold as the ordinary mutex does, so all these steps use the ordinary one's queue.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::conversion::Conversion;
use super::revocation::Withdrawal;
use super::state::QueueState;
use super::{GuardInner, WaitQueue};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::lease::Lease;
use crate::base::owner::Owner;
use crate::base::token::Token;
use crate::engine::{Acquire, Acquired, Release, Released, StepError, StepOrigin, mutex_in};
use crate::error::{Effect, Error, InvalidInput, LossReason};
use crate::service::attempt::{Attempt, AttemptOutcome, Grant, HoldSpec, Request, WaitTimeout};
use crate::service::hold::Unlocked;

/// The longest note of a detached hold, in bytes.
pub(crate) const MAX_NOTE_BYTES: usize = 200;

impl GuardInner {
    /// Returns the detached owner id, and until when its hold is valid. The guard's hold ends even after an error.
    pub(crate) async fn detach(self: Arc<Self>, time: Duration, note: &str) -> Result<(Owner, SystemTime), Error> {
        let cannot_detach = |guard: &Self, why: &str| {
            let name = &guard.queue.target.name;
            Error::invalid(
                InvalidInput::Call,
                format!("\"{name}\" cannot be detached, because {why}"),
            )
        };
        if self.queue.target.spec.kind == ObjectKind::Election {
            return Err(cannot_detach(&self, "it is an election; unlock the guard instead"));
        }
        let guard = Arc::try_unwrap(self)
            .map_err(|shared| cannot_detach(&shared, "other guards share its hold; drop them first"))?;

        Error::check_length(InvalidInput::Note, note, MAX_NOTE_BYTES)?;
        let spec = HoldSpec {
            terms: Lease::fixed(time).terms(None)?,
            ..guard.hold.spec().clone()
        };
        let queue = guard.queue.for_transfers();
        let owner = queue.core.owners.next().detached();
        let step = Acquire {
            note: (!note.is_empty()).then(|| note.into()),
            ..queue.transfer(guard.hold.owner(), &owner, spec.terms.milliseconds)?
        };

        guard.check()?;
        let mut conversion =
            Conversion::of_step(&guard, &queue, step, spec).map_err(|end| guard.lost_error(end.reason()))?;
        // A renewal that ran after the transfer would report the hold as lost.
        guard.forget().map_err(|reason| guard.lost_error(reason))?;

        let grant = queue.transferred(conversion.run().await, "detaching")?;
        conversion.resolve();
        Ok((owner, queue.wall_time_at(grant.since.plus(grant.trusted))))
    }
}

impl WaitQueue {
    pub(crate) fn for_transfers(&self) -> Arc<Self> {
        self.core
            .queue(mutex_in(self.target.spec.layout), self.target.name.clone())
    }

    /// Fails if no hold of this mutex could be detached for `time`. This sends no request.
    pub(crate) fn check_detachable(&self, time: Duration) -> Result<(), Error> {
        let owner = self.core.owners.next().detached();
        (self.transfer(&owner, &owner, Lease::fixed(time).terms(None)?.milliseconds)).map(drop)
    }

    /// Lets a detached hold last for at least `time` from now, and returns until when that makes it valid.
    pub(crate) async fn extend_detached(
        &self,
        owner: &Owner,
        time: Duration,
        wait_timeout: WaitTimeout,
    ) -> Result<SystemTime, Error> {
        let core = &self.core;
        let terms = Lease::fixed(time).terms(None)?;
        self.core.check(&self.target)?;
        let step = self.transfer(owner, owner, terms.milliseconds)?;

        let began = core.now();
        let retry_deadline = core.settings.retry_deadline(wait_timeout, began);
        let name = &self.target.name;
        let asked = core.ask_until(
            StepOrigin::Caller,
            name,
            retry_deadline,
            StepError::is_transient,
            || step.clone(),
        );
        match asked.await.map(|answer| answer.reply) {
            Ok(Acquired::Busy(_)) => Err(Error::lost(name, LossReason::HeldByAnother)),
            Ok(_) => Ok(self.wall_time_at(began.plus(terms.trusted()))),
            Err(failures) => Err(failures.error.into_error("extending", &self.target)),
        }
    }

    pub(crate) async fn release_detached(&self, owner: &Owner, wait_timeout: WaitTimeout) -> Result<Unlocked, Error> {
        let (core, name) = (&self.core, &self.target.name);
        core.check(&self.target)?;
        let retry_deadline = core.settings.retry_deadline(wait_timeout, core.now());
        let ask = |is_retried| {
            core.ask_until(StepOrigin::Caller, name, retry_deadline, is_retried, || {
                Release::new(&self.target, owner)
            })
        };

        // Once a request may have run, a hold that is gone no longer shows a loss.
        let mut result = ask(|error| error.is_transient() && error.effect == Effect::None).await;
        let may_have_released = result
            .as_ref()
            .is_err_and(|failures| failures.error.effect == Effect::Possible);
        if may_have_released && core.clock_now() < retry_deadline.end() {
            result = ask(StepError::is_transient).await.map_err(|mut failures| {
                failures.error.effect = Effect::Possible;
                failures
            });
        }

        let answer = result.map_err(|failures| failures.error.into_error("releasing", &self.target))?;
        match answer.reply.outcome {
            Released::Freed { .. } => Ok(Unlocked::Freed),
            // An engine that has closed its sessions replies without asking a server.
            Released::NotThere if core.has_closed_engine() => Err(Error::Closed),
            Released::NotThere if !may_have_released => Err(Error::lost(name, LossReason::GoneOnServer)),
            Released::NotThere | Released::Unclear => Ok(Unlocked::Ended),
        }
    }

    /// Turns the detached hold of `from`, whose fencing token is `token`, into a guard with the request's lease.
    pub(crate) async fn resume(
        self: &Arc<Self>,
        from: &Owner,
        token: Token,
        request: &Request,
    ) -> Result<Arc<GuardInner>, Error> {
        let core = &self.core;
        core.check(&self.target)?;
        let step = self.transfer(from, &core.owners.next(), request.spec.terms.milliseconds)?;
        let attempt = Arc::new(Attempt::of_step(step, request.spec.clone(), request.label));

        // A closing keeper waits for a direct attempt, and then for the revocation that it leaves.
        self.update(|state| self.check_open().map(|()| state.begin_direct()))?;
        let _end_direct = DropGuard::new((), |()| self.update(QueueState::end_direct));
        let revoke = DropGuard::new((), |()| self.revoke(&attempt, Withdrawal::Failed));

        let began = core.now();
        let retry_deadline = core.settings.retry_deadline(request.wait_timeout, began);
        let run = async || {
            attempt.step.requests.reset_first_sent();
            let outcome = attempt.run(core, StepOrigin::Caller, retry_deadline).await;
            let grant = self.transferred(outcome, "resuming")?;
            let (first_token, block) = (token.get(), 1);
            let grant = Grant {
                first_token,
                block,
                ..grant
            };
            Ok::<_, Error>(self.guard_of(grant, core.now()))
        };

        // After an outage, a short lease can be used up when its grant arrives. A second run starts the lease anew.
        let mut result = run().await;
        if matches!(result, Ok(None)) {
            result = run().await;
        }
        let expired = || Error::lost(&self.target.name, LossReason::DeadlinePassed);
        let result = result.and_then(|guard| guard.ok_or_else(expired));
        if result.is_ok() {
            DropGuard::dismiss(revoke);
        }

        let result = self.check_open().and(result);
        self.report_call(
            request.label,
            request.wait_timeout,
            core.clock_now().since(began),
            result.as_deref(),
        );
        result
    }

    /// Builds a transfer, if the store can perform it.
    fn transfer(&self, from: &Owner, owner: &Owner, lease_ms: u64) -> Result<Acquire, Error> {
        let step = Acquire {
            from: Some(from.clone()),
            ..Acquire::new(&self.target, owner, lease_ms)
        };
        self.core.engine.check_transfer(&step)?;
        Ok(step)
    }

    fn transferred(&self, outcome: AttemptOutcome, doing: &'static str) -> Result<Grant, Error> {
        match outcome {
            AttemptOutcome::Granted(grant) => Ok(grant),
            AttemptOutcome::Busy(_) => Err(Error::lost(&self.target.name, LossReason::HeldByAnother)),
            AttemptOutcome::Failed(failures) => Err(failures.error.into_error(doing, &self.target)),
        }
    }

    fn wall_time_at(&self, moment: Moment) -> SystemTime {
        let wall_time = self.core.wall_time();
        wall_time + moment.since(self.core.clock_now())
    }
}
