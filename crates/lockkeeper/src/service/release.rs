use std::pin::pin;
use std::sync::Arc;

use super::cleanup::{Closed, Revocation, close};
use super::core::Core;
use super::hold::Hold;
use super::in_flight::InFlightRelease;
use super::waiting::sleep_until;
use crate::base::clock::Moment;
use crate::engine::{Lane, StepError};
use crate::error::{Effect, Error};

/// What became of the lock when a guard gave it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Unlocked {
    /// It is free on the server, by this call.
    Freed,
    /// It passed to the next caller in this process without being freed.
    HandedOff,
    /// Its work is over, and nobody holds it, but it stays taken until its [least time](crate::JobLock::at_least) is over.
    Cooldown,
    /// Another guard of the same hold (re-entry) still has it.
    StillHeld,
    /// The hold has ended on the server. Whether this call ended it is not known, since the reply that would have said so was lost.
    Ended,
}

/// A release that its caller waits for. Dropped before its answer, it goes on in the background. `told` hears the first
/// answer, whoever gets it.
pub(super) struct Releasing<'a, F: Fn(Closed) + Clone + Send + 'static> {
    core: &'a Arc<Core>,
    hold: &'a Arc<Hold>,
    told: F,
    in_flight: Option<InFlightRelease>,
    done: bool,
}

impl<'a, F: Fn(Closed) + Clone + Send + 'static> Releasing<'a, F> {
    pub(super) fn new(core: &'a Arc<Core>, hold: &'a Arc<Hold>, told: F) -> Self {
        Self {
            core,
            hold,
            told,
            in_flight: Some(core.releases.begin(&hold.target)),
            done: false,
        }
    }

    pub(super) async fn send(mut self) -> Result<Unlocked, Error> {
        let core = self.core;
        // No longer than the hold has left: after that nobody is kept out any more.
        let over = self.hold.deadline();
        let limit = over.since(core.clock_now()).min(core.settings.response_limit);
        let step = Revocation::of(core, self.hold).release;
        match core.engine.ask(Lane::Foreground, step, limit).await {
            Ok(answer) => {
                let closed = Closed::from(answer.reply);
                self.done = true;
                (self.told)(closed);
                if self.hold.requests.open_after(answer.server_time).is_some() {
                    // An unanswered copy of the acquire may still arrive, and would take the lock for nobody.
                    close(core, Revocation::of(core, self.hold), |_| {});
                }
                outcome_of(closed, String::new())
            }
            Err(error) => self.finish_in_background(over, error).await,
        }
    }

    /// Lets clean-up repeat a release that had no reply or was refused.
    async fn finish_in_background(mut self, over: Moment, error: StepError) -> Result<Unlocked, Error> {
        self.done = true;
        let core = self.core;
        let (tell, heard) = tokio::sync::oneshot::channel();
        let told = self.told.clone();
        let closing = Revocation {
            may_have_ended: error.effect == Effect::Possible,
            ..Revocation::of(core, self.hold)
        };
        let detail = error.into_error("releasing", &self.hold.target).to_string();
        core.meters.clean_ups.increment(1);
        close(core, closing, move |first| {
            told(first);
            // Nobody listens any more if the caller has gone.
            let _ = tell.send(first);
        });
        // The clean-up is in flight itself now.
        self.in_flight = None;
        let mut timer = pin!(sleep_until(core, over));
        tokio::select! {
            first = heard => outcome_of(first.unwrap_or(Closed::LeaseOver), detail),
            () = &mut timer => Err(Error::OutcomeUnknown { detail }),
        }
    }
}

/// The result for the caller; `detail` says what went wrong if the outcome is unknown.
fn outcome_of(closed: Closed, detail: String) -> Result<Unlocked, Error> {
    match closed {
        Closed::Freed { .. } => Ok(Unlocked::Freed),
        Closed::Cooldown => Ok(Unlocked::Cooldown),
        Closed::Unclear => Ok(Unlocked::Ended),
        Closed::NotThere => Err(Error::NotHeld),
        Closed::LeaseOver => Err(Error::OutcomeUnknown { detail }),
    }
}

impl<F: Fn(Closed) + Clone + Send + 'static> Drop for Releasing<'_, F> {
    fn drop(&mut self) {
        if !self.done {
            close(self.core, Revocation::of(self.core, self.hold), self.told.clone());
        }
    }
}
