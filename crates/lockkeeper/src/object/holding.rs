use std::sync::Arc;
use std::time::Duration;

use crate::base::lease::Lease;
use crate::engine::{Lane, Renew, Renewed};
use crate::error::{Error, LossReason};
use crate::object::hold_handle::HoldHandle;
use crate::service::guard::GuardInner;
use crate::service::hold::HoldState;
use crate::service::release::Unlocked;
use crate::service::retry::ask_until;

/// Lengthens the hold so that it ends no sooner than `duration` from now.
pub(crate) async fn extend(turn: &Arc<GuardInner>, duration: Duration) -> Result<(), Error> {
    let hold = &turn.hold;
    let core = turn.core();
    let terms = Lease::fixed(duration).terms(hold.spec.terms.margin)?;
    if let HoldState::Lost(reason) = turn.state() {
        return Err(Error::Lost(reason));
    }
    let renewal = || Renew {
        target: Arc::clone(&hold.target),
        owner: hold.owner.clone(),
        lease: terms.milliseconds,
        longest: hold.longest_lease(terms.milliseconds),
        refresh_token: true,
        requests: Arc::clone(&hold.requests),
    };
    let until = hold.deadline();
    let answer = tokio::select! {
        answer = ask_until(core, Lane::Foreground, &hold.target.name, until, |_| false, renewal) => answer,
        reason = HoldHandle::new(turn).lost() => return Err(Error::Lost(reason)),
    };
    let answer = answer.map_err(|error| error.into_error("extending the hold", &hold.target))?;
    match answer.reply {
        Renewed::Held => hold.confirm(answer.sent, terms.trusted(), core.now()),
        Renewed::Gone => {
            hold.lose(LossReason::GoneOnServer);
        }
    }
    match turn.state() {
        HoldState::Lost(reason) => Err(Error::Lost(reason)),
        _ => Ok(()),
    }
}

/// Gives a turn up, and tells what became of the hold.
pub(crate) async fn unlock(turn: Arc<GuardInner>) -> Result<Unlocked, Error> {
    match Arc::try_unwrap(turn) {
        Ok(turn) => turn.unlock().await,
        Err(_) => Ok(Unlocked::StillHeld),
    }
}

/// What every guard offers; it needs a field `turn`. Where several names are held, all but the name.
macro_rules! hold_methods {
    () => {
        /// The name of the object.
        #[must_use]
        pub fn name(&self) -> &str {
            self.turn.hold.target.name.as_str()
        }

        hold_methods!(without name);
    };
    (without name) => {
        /// The text that marks the hold on the server. Whoever knows it can free the lock: keep it out of logs.
        #[must_use]
        pub fn owner(&self) -> &str {
            self.turn.hold.owner.as_str()
        }

        /// How long the hold may still be believed by this process's clock, renewals to come aside; zero once it is lost.
        #[must_use]
        pub fn remaining(&self) -> Duration {
            remaining(&self.turn.hold, self.turn.core())
        }

        /// Held, doubtful or lost, without asking anybody. Once lost, always lost.
        ///
        /// A fixed lease learns of a forced unlock only by [`extend`](Self::extend), [`unlock`](Self::unlock) or its deadline.
        #[must_use]
        pub fn state(&self) -> HoldState {
            self.turn.state()
        }

        /// Ends when the hold is lost, with the reason, and no later than the deadline.
        ///
        /// Cancel safe: dropping the future changes nothing. It borrows nothing, so it can go into another task.
        pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<> {
            self.handle().lost()
        }

        /// A view of the hold for others, which does not keep it.
        #[must_use]
        pub fn handle(&self) -> HoldHandle {
            HoldHandle::new(&self.turn)
        }

        /// Lengthens the lease so that it ends no sooner than `duration` from now. Never shortens it. May be called any number of
        /// times; the guard stays the same.
        ///
        /// As with any lease, the deadline lies before its end by drift and margin, and a
        /// longest hold ends it all the same: [`remaining`](Self::remaining) tells what it came to.
        ///
        /// # Errors
        /// [`Error::Lease`] for a duration that is no lease, before anything is sent; [`Error::Lost`] if the hold is or turns out to be
        /// lost; [`Error::Unreachable`] or [`Error::Refused`] if the server did not confirm in time: the hold then lives on as long
        /// as it had.
        ///
        /// # Cancelling
        /// The hold may or may not have been lengthened on the server; the guard does not count on it.
        pub async fn extend(&self, duration: Duration) -> Result<(), Error> {
            $crate::object::holding::extend(&self.turn, duration).await
        }

        /// Gives the lock up and tells what became of it.
        ///
        /// If the reply to a release is lost, the release is repeated. The repeat finds nothing if the first one worked, so the result is
        /// then [`Unlocked::Ended`].
        ///
        /// # Errors
        /// [`Error::Lost`] if the hold had been lost before; [`Error::NotHeld`] if the server has no record of it (it was freed by
        /// force, or the server lost its data); [`Error::OutcomeUnknown`] if no server answered while the hold lasted: the release is then
        /// repeated in the background until it is confirmed or the lease is over.
        ///
        /// # Cancelling
        /// The release goes on in the background.
        pub async fn unlock(self) -> Result<Unlocked, Error> {
            $crate::object::holding::unlock(self.turn).await
        }

        /// Runs `work` under this hold, cancels it when the hold is lost, and gives the lock up after its end.
        ///
        /// For callers that wait in one place and work in another: waiting in a future that may be dropped, and working in a task
        /// that is carried through. The work gets a view of the hold; its value comes back beside the hold's fate and the outcome of
        /// the release.
        ///
        /// # Cancelling
        /// Dropping the future drops the work, then frees the lock in the background.
        ///
        /// ```
        /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        /// let keeper = lockkeeper::Keeper::embedded();
        /// let guard = keeper.mutex("report").lock().await?;
        /// let working = tokio::spawn(guard.run(|hold| async move { hold.token().get() }));
        /// assert!(working.await.unwrap().value.is_some());
        /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
        /// ```
        pub async fn run<W, F>(self, work: W) -> $crate::RunOutcome<F::Output>
        where
            W: FnOnce($crate::HoldHandle) -> F,
            F: Future,
        {
            $crate::object::mutex::run_under(self.turn, work).await
        }
    };
}
pub(crate) use hold_methods;
