use std::sync::Arc;

use super::WaitQueue;
use super::state::Call;
use crate::base::clock::Moment;
use crate::error::{Error, LossReason};
use crate::service::attempt::Attempt;
use crate::service::cleanup::{Closed, Revocation, close};
use crate::service::guard::GuardInner;
use crate::service::hold::{Hold, HoldState};
use crate::service::release::{Releasing, Unlocked};

/// What the end of a turn leads to.
enum Ended {
    HandedOff,
    Release,
    Lost(LossReason),
}

impl WaitQueue {
    /// The turn of the caller whose own attempt was granted.
    pub(super) fn first_turn(self: &Arc<Self>, hold: &Arc<Hold>, now: Moment) -> Arc<GuardInner> {
        let token = self.update(|state| state.next_token(hold));
        GuardInner::new(self, hold, token, now)
    }

    /// Hands a hold off to the next caller of this process; false if none may use it.
    pub(super) fn hand_off(self: &Arc<Self>, hold: &Arc<Hold>, now: Moment) -> bool {
        let settings = &self.core.settings;
        while let Some((next, token)) = self.update(|state| state.hand_off(hold, settings, now)) {
            hold.set_claimed(false);
            match next.grant(GuardInner::new(self, hold, token, now)) {
                Ok(waker) => {
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                    return true;
                }
                // That caller has just gone. Its turn never began.
                Err(turn) => {
                    turn.end();
                }
            }
        }
        false
    }

    /// Ends a turn. Local state changes before any request leaves.
    fn end(self: &Arc<Self>, turn: &GuardInner) -> Ended {
        let now = self.core.now();
        turn.record(now);
        let hold = &turn.hold;
        let may_pass_on = self.target.spec.hands_off_locally() && hold.state(now) == HoldState::Held;
        if may_pass_on && self.hand_off(hold, now) {
            self.core.meters.local_handoffs.increment(1);
            return Ended::HandedOff;
        }
        match self.give_up(hold, true, now) {
            Ok(()) => Ended::Release,
            Err(reason) => Ended::Lost(reason),
        }
    }

    /// Ends a hold for this process, or says how it was lost. If it `will_release`, what follows is ordered behind that.
    pub(super) fn give_up(
        self: &Arc<Self>,
        hold: &Arc<Hold>,
        will_release: bool,
        now: Moment,
    ) -> Result<(), LossReason> {
        let loss = match hold.state(now) {
            HoldState::Lost(reason) => Some(reason),
            _ => None,
        };
        let call = self.update(|state| state.give_up(hold, will_release && loss.is_none(), now));
        hold.give_up();
        self.core.renewal.remove(hold);
        match (loss, call) {
            (Some(reason), _) => {
                self.call(call.unwrap_or(Call::Nothing));
                Err(reason)
            }
            (None, Some(call)) => {
                self.call(call);
                Ok(())
            }
            (None, None) => Err(match self.core.check_open() {
                Ok(()) => LossReason::GoneOnServer,
                Err(_) => LossReason::KeeperClosed,
            }),
        }
    }

    /// The end of a turn whose guard was dropped. It never blocks, and needs no runtime.
    pub(crate) fn end_in_background(self: &Arc<Self>, turn: &GuardInner) {
        if !turn.hold.is_of_this_process() {
            // A forked child has the memory, not the lock.
            return;
        }
        match self.end(turn) {
            Ended::HandedOff => {}
            Ended::Release => self.release(&turn.hold),
            Ended::Lost(_) => close(&self.core, Revocation::of(&self.core, &turn.hold), |_| {}),
        }
    }

    /// Gives a turn up and tells what became of the hold. Dropping the future leaves the release to the background.
    pub(crate) async fn unlock(self: &Arc<Self>, turn: &GuardInner) -> Result<Unlocked, Error> {
        if !turn.end() {
            return Ok(Unlocked::StillHeld);
        }
        if !turn.hold.is_of_this_process() {
            return Err(Error::Lost(LossReason::Forked));
        }
        match self.end(turn) {
            Ended::HandedOff => Ok(Unlocked::HandedOff),
            Ended::Release => Releasing::new(&self.core, &turn.hold, self.hears()).send().await,
            Ended::Lost(reason) => {
                close(&self.core, Revocation::of(&self.core, &turn.hold), |_| {});
                Err(Error::Lost(reason))
            }
        }
    }

    /// Leaves a turn to its caller for good: what it took is the caller's own, and nothing is renewed or given back any more.
    ///
    /// # Errors
    /// [`Error::Closed`] if it was given back meanwhile, because the keeper closed.
    pub(crate) fn forget(self: &Arc<Self>, turn: &GuardInner) -> Result<(), Error> {
        if !turn.end() {
            return Err(Error::Closed);
        }
        let now = self.core.now();
        turn.record(now);
        self.give_up(&turn.hold, false, now).map_err(|_| Error::Closed)
    }

    /// Releases a hold in the background that was given up.
    pub(super) fn release(self: &Arc<Self>, hold: &Hold) {
        close(&self.core, Revocation::of(&self.core, hold), self.hears());
    }

    /// The same for a hold that may have been converted.
    pub(super) fn release_converted(self: &Arc<Self>, closing: Revocation) {
        let now = self.core.clock_now();
        self.update(|state| state.begin_release(now));
        close(&self.core, closing, self.hears());
    }

    /// Revokes the owner id of an attempt in the background.
    pub(super) fn revoke(&self, attempt: &Attempt) {
        self.core.meters.clean_ups.increment(1);
        close(&self.core, attempt.closing(&self.core), |_| {});
    }

    /// The same for an attempt that may have been granted: what follows is ordered behind it.
    pub(super) fn revoke_in_order(self: &Arc<Self>, attempt: &Attempt) {
        let now = self.core.clock_now();
        self.update(|state| state.begin_release(now));
        self.revoke_begun(attempt);
    }

    /// As [`revoke_in_order`](Self::revoke_in_order), where the state knows already that a release is in flight.
    pub(super) fn revoke_begun(self: &Arc<Self>, attempt: &Attempt) {
        self.core.meters.clean_ups.increment(1);
        close(&self.core, attempt.closing(&self.core), self.hears());
    }

    /// Keeps an attempt that was not granted, if it has an entry in the server's queue.
    pub(super) fn keep(&self, attempt: &Arc<Attempt>) {
        if let Some(attempt) = self.update(|state| state.keep(Arc::clone(attempt))) {
            self.revoke(&attempt);
        }
    }

    /// Hears the first answer to a release.
    pub(super) fn hears(self: &Arc<Self>) -> impl Fn(Closed) + Clone + Send + 'static {
        let queue = Arc::clone(self);
        move |closed| {
            let now = queue.core.clock_now();
            let call = queue.update(|state| state.released(closed, &queue.core.settings, now));
            queue.call(call);
        }
    }

    // For a keeper that closes.

    /// Releases all holds in the background; their guards turn lost. Tells whether something is in flight that may yet become a hold, and whether
    /// there is or was something to release.
    pub(crate) fn release_all(self: &Arc<Self>, reason: LossReason) -> (bool, bool) {
        let now = self.core.clock_now();
        let (holds, is_attempting, is_releasing) =
            self.update(|state| (state.take_holds(now), state.is_attempting(), state.is_releasing()));
        for hold in &holds {
            hold.lose(reason);
            self.core.renewal.remove(hold);
            self.release(hold);
        }
        (is_attempting, is_releasing)
    }

    /// Whether the last release had nothing to free: it was that of a waiter, to whom nothing was granted.
    pub(crate) fn had_nothing(&self) -> bool {
        self.lock().last_release() == Some(Closed::NotThere)
    }

    /// Whether the last release was refused, or could not be sent before the lease had expired.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.lock().last_release() == Some(Closed::LeaseOver)
    }
}
