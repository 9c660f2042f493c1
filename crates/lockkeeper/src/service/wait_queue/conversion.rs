//! A hold on one side of a read-write lock becomes one on the other, in one step on the server.
//!
//! The new hold has an owner text of its own. Where it stays unclear whether the step was done, both texts are given to
//! clean-up, so that neither is left on the server with nobody to renew it.

use std::sync::Arc;

use super::WaitQueue;
use crate::base::clock::Moment;
use crate::engine::{Cause, Lane, StepError};
use crate::error::{Effect, Error, LossReason};
use crate::service::attempt::{Attempt, Outcome};
use crate::service::cleanup::{Revocation, close};
use crate::service::guard::GuardInner;
use crate::service::hold::{Grant, Hold, HoldState};

impl WaitQueue {
    /// Makes the writer's turn a reader's, in the queue `to`. Whatever goes wrong, the write hold is given up.
    pub(crate) async fn downgrade(
        self: &Arc<Self>,
        turn: Arc<GuardInner>,
        to: &Arc<Self>,
    ) -> Result<Arc<GuardInner>, Error> {
        let Ok(turn) = Arc::try_unwrap(turn) else {
            return Err(self.shared());
        };
        if !turn.hold.is_of_this_process() {
            return Err(Error::Lost(LossReason::Forked));
        }
        let converting = Converting::new(self, to, &turn.hold);
        turn.end();
        // Nothing is renewed any more, and no late renewal can tell that the write hold is gone.
        self.end_for_conversion(&turn).map_err(Error::Lost)?;
        let error = match converting.run(&turn.hold).await {
            Outcome::Granted(grant) => match to.turn_of(grant) {
                Some(new) => {
                    converting.done();
                    return Ok(new);
                }
                None => return Err(Error::Lost(LossReason::DeadlinePassed)),
            },
            Outcome::Busy(_) => StepError::none(Cause::NotHeld),
            Outcome::Failed(error) => error,
        };
        Err(error.into_error("downgrading", &to.target))
    }

    /// Makes the only reader's turn the writer's, in the queue `to`. If that is refused the turn is as it was; if it stays
    /// unclear, the turn is lost.
    pub(crate) async fn upgrade(
        self: &Arc<Self>,
        turn: Arc<GuardInner>,
        to: &Arc<Self>,
    ) -> Result<Arc<GuardInner>, (Arc<GuardInner>, Error)> {
        if let HoldState::Lost(reason) = turn.state() {
            return Err((turn, Error::Lost(reason)));
        }
        if Arc::strong_count(&turn) > 1 {
            return Err((turn, self.shared()));
        }
        let hold = Arc::clone(&turn.hold);
        hold.set_converting(true);
        let converting = Converting::new(self, to, &hold);
        let outcome = converting.run(&hold).await;
        let unclear = converting.attempt.is_open();
        let (error, lost) = match outcome {
            Outcome::Granted(grant) => match to.turn_of(grant) {
                Some(new) => {
                    converting.done();
                    turn.end();
                    // What became of the old hold does not matter any more.
                    let _ = self.end_for_conversion(&turn);
                    return Ok(new);
                }
                None => {
                    let reason = LossReason::DeadlinePassed;
                    (Error::Lost(reason), Some(reason))
                }
            },
            Outcome::Busy(_) => {
                let name = self.target.name.to_string();
                (
                    Error::OtherReaders { name },
                    unclear.then_some(LossReason::GoneOnServer),
                )
            }
            Outcome::Failed(error) => {
                let reason = LossReason::GoneOnServer;
                if matches!(error.cause, Cause::NotHeld) {
                    (Error::Lost(reason), Some(reason))
                } else {
                    let unclear = unclear || error.effect == Effect::Possible;
                    (error.into_error("upgrading", &to.target), unclear.then_some(reason))
                }
            }
        };
        match lost {
            Some(reason) => {
                hold.lose(reason);
            }
            None => {
                converting.refused();
                // A renewal may have been passed over meanwhile.
                hold.set_converting(false);
                self.core.renewal.remove(&hold);
                self.core.renewal.add(&hold);
            }
        }
        Err((turn, error))
    }

    /// The turn of a grant, unless that came so late that it is worth nothing.
    fn turn_of(self: &Arc<Self>, grant: Grant) -> Option<Arc<GuardInner>> {
        let now = self.core.now();
        let hold = self.install(grant, now)?;
        Some(self.first_turn(&hold, now))
    }

    fn end_for_conversion(self: &Arc<Self>, turn: &GuardInner) -> Result<(), LossReason> {
        let now = self.core.now();
        turn.record(now);
        self.give_up(&turn.hold, false, now)
    }

    fn shared(&self) -> Error {
        Error::SharedHold {
            name: self.target.name.to_string(),
        }
    }
}

/// A conversion on its way. Dropped before its end, it gives both owner texts to clean-up.
struct Converting<'a> {
    queue: &'a Arc<WaitQueue>,
    to: &'a Arc<WaitQueue>,
    old: Revocation,
    attempt: Attempt,
    open: bool,
}

impl<'a> Converting<'a> {
    fn new(queue: &'a Arc<WaitQueue>, to: &'a Arc<WaitQueue>, hold: &Hold) -> Self {
        to.lock().begin_direct();
        Self {
            queue,
            to,
            old: Revocation::of(&queue.core, hold),
            attempt: Attempt::converting(&to.target, hold, queue.core.clock_now()),
            open: true,
        }
    }

    /// Repeats the step until it is answered, no longer than the hold may be believed.
    async fn run(&self, hold: &Hold) -> Outcome {
        let core = &self.queue.core;
        let patience = core.clock_now().plus(core.settings.unreachable_after);
        let until: Moment = hold.deadline().min(patience);
        self.attempt.run(core, Lane::Foreground, until).await
    }

    /// It was done. An unanswered copy of the old hold's requests could yet take the lock again, for nobody.
    fn done(mut self) {
        self.open = false;
        if self.old.requests.open_until() > 0 {
            close(&self.queue.core, self.old.clone(), |_| {});
        }
    }

    /// It was not done, and will not be.
    fn refused(mut self) {
        self.open = false;
    }
}

impl Drop for Converting<'_> {
    fn drop(&mut self) {
        self.to.lock().end_direct(false);
        if self.open {
            self.to.revoke(&self.attempt);
            self.queue.release_converted(self.old.clone());
        }
    }
}
