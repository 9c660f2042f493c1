//! Observing a hold without owning it.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::base::token::Token;
use crate::error::LossReason;
use crate::service::Core;
use crate::service::hold::{Hold, HoldState};
use crate::service::wait_queue::GuardInner;

/// A read-only view of a hold, for work that runs under a lock.
///
/// It does not keep the lock held. It is cheap to clone and can be sent to other tasks. None of its methods sends a
/// request.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let (token, remaining) = keeper
///     .mutex("report")
///     .run(|hold| async move { (hold.token(), hold.remaining()) })
///     .await?;
/// assert!(token.get() > 0 && !remaining.is_zero());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
pub struct HoldHandle {
    inner: Weak<GuardInner>,
    hold: Arc<Hold>,
    core: Arc<Core>,
    token: Token,
}

impl HoldHandle {
    pub(crate) fn new(inner: &Arc<GuardInner>) -> Self {
        Self {
            inner: Arc::downgrade(inner),
            hold: Arc::clone(&inner.hold),
            core: Arc::clone(inner.core()),
            token: inner.token,
        }
    }

    /// The fencing token. Send it with every write to the protected resource.
    ///
    /// It is 0 for read locks and permits, which are not exclusive. It is also 0 for a multi mutex, where each name has
    /// [its own token](Self::token_of).
    #[must_use]
    pub const fn token(&self) -> Token {
        self.token
    }

    /// The fencing token for one name of a multi mutex. `None` if `name` is not part of it.
    #[must_use]
    pub fn token_of(&self, name: impl AsRef<str>) -> Option<Token> {
        token_of(&self.hold, name.as_ref())
    }

    /// The time until the deadline, or zero if the hold is lost or released.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.is_released() {
            return Duration::ZERO;
        }
        remaining(&self.hold, &self.core)
    }

    /// The state of the hold by the local clock. A released hold is reported as lost.
    #[must_use]
    pub fn state(&self) -> HoldState {
        match self.hold.state_here(self.core.now()) {
            // After a local hand-off the hold is still valid, but it belongs to the next caller.
            HoldState::Held | HoldState::Doubtful if self.is_released() => HoldState::Lost(LossReason::DeadlinePassed),
            state => state,
        }
    }

    fn is_released(&self) -> bool {
        self.inner.strong_count() == 0 || self.hold.is_released()
    }

    /// The minimum time for which the key outlives the deadline.
    ///
    /// Cancelled work must stop within this time. It is zero if the server reported the hold as gone.
    #[must_use]
    pub fn margin(&self) -> Duration {
        match self.state() {
            HoldState::Lost(LossReason::GoneOnServer) => Duration::ZERO,
            _ => self.hold.margin(),
        }
    }

    /// Completes when the hold is lost, at the deadline at the latest.
    ///
    /// It never completes if the lock is released normally. The future is cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<> {
        let handle = self.clone();
        async move {
            if let Some(reason) = handle.loss().await {
                return reason;
            }
            // A future that never completes must not keep the keeper's thread and connections alive.
            drop(handle);
            std::future::pending().await
        }
    }

    /// Waits until the hold is lost (`Some`) or released (`None`).
    async fn loss(&self) -> Option<LossReason> {
        loop {
            let mut changed = pin!(self.hold.changes().notified());
            changed.as_mut().enable();
            if self.is_released() {
                return None;
            }
            if let HoldState::Lost(reason) = self.hold.state_here(self.core.now()) {
                return (!self.is_released()).then_some(reason);
            }
            tokio::select! {
                () = changed => {}
                // The timer only wakes this loop. The clock check above decides.
                () = self.core.sleep_until(self.hold.deadline()) => {}
            }
        }
    }
}

impl fmt::Debug for HoldHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HoldHandle")
            .field("name", &self.hold.target().name)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

pub(crate) fn token_of(hold: &Hold, name: &str) -> Option<Token> {
    let mut members = hold.members();
    members.find_map(|(member, token)| (member == name).then_some(token))
}

pub(crate) fn remaining(hold: &Hold, core: &Core) -> Duration {
    let now = core.now();
    match hold.state_here(now) {
        HoldState::Lost(_) => Duration::ZERO,
        _ => hold.deadline().since(now),
    }
}
