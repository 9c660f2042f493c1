//! A read-only view of a hold, which can report the loss of the hold but cannot release it.
//!
//! The methods `run` and `carry` run the user's work under a lock. They keep the guard themselves, and give the work a
//! [`HoldHandle`]. A *candidacy* (`candidacy.rs`) campaigns for an election in the background, and does the same with
//! the guard of each *term*, or period of leadership, that it wins. The guards also use this type for their own `lost`
//! method and `Debug` output.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::oneshot;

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
/// keeper.mutex("lock:report").run(async |hold| {
///     println!("token {} is valid for {:?}", hold.token(), hold.remaining());
///     Ok(())
/// }).await
/// # }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
///
/// # Holds without a token
/// Read locks and permits are not exclusive, so they have no fencing token. A multi lock, which holds several locks
/// together, has a token for each exclusive one, which [`token_of`](Self::token_of) returns. The view of all three is a
/// `HoldHandle<()>`, which lacks the method [`token`](Self::token). Any view converts [into](From) that type.
///
/// ```compile_fail,E0599
/// # async fn example(keeper: lockkeeper::Keeper) -> Result<lockkeeper::Token, lockkeeper::Error> {
/// keeper.multi_mutex(["lock:a", "lock:b"]).run(async |hold| Ok(hold.token())).await
/// # }
/// ```
#[derive(Clone)]
pub struct HoldHandle<T = Token> {
    /// One view for each hold. Only a multi lock has more than one.
    holds: Arc<[HoldView]>,
    /// The fencing token of an exclusive guard, or `()` if there is no single token.
    only_token: T,
}

impl HoldHandle {
    /// Creates the view of a candidacy's term.
    ///
    /// `in_use` is dropped with the last clone of the view. That tells the candidacy that the leader's work has
    /// stopped.
    pub(super) fn of_term(inner: &Arc<GuardInner>, in_use: oneshot::Sender<()>) -> Self {
        let view = HoldView {
            term: Some(TermView {
                has_resigned: AtomicBool::new(false),
                _in_use: in_use,
            }),
            ..HoldView::of(inner)
        };
        Self {
            holds: [view].into(),
            only_token: inner.token,
        }
    }

    /// Reports the term as lost to the leader's work, although it is not yet released on the server.
    ///
    /// A term that is already lost keeps its original reason.
    pub(super) fn mark_resigned(&self) {
        let view = &self.holds[0];
        if let (Some(term), HoldState::Held | HoldState::Doubtful) = (&view.term, view.state()) {
            term.has_resigned.store(true, Ordering::Release);
            view.hold.changes().notify_waiters();
        }
    }

    /// The owner id, which is enough to release the lock.
    ///
    /// **Unstable:** public only for the CLI, which passes the owner id of a job to its command.
    #[doc(hidden)]
    #[must_use]
    pub fn owner(&self) -> &str {
        self.holds[0].hold.owner().as_str()
    }

    /// The fencing token. Send it with every write to the protected resource.
    #[must_use]
    pub const fn token(&self) -> Token {
        self.only_token
    }
}

impl From<HoldHandle> for HoldHandle<()> {
    fn from(handle: HoldHandle) -> Self {
        Self {
            holds: handle.holds,
            only_token: (),
        }
    }
}

impl<T> HoldHandle<T> {
    pub(super) fn new(guards: &[Arc<GuardInner>], only_token: T) -> Self {
        let holds = guards.iter().map(HoldView::of).collect();
        Self { holds, only_token }
    }

    /// The name of the object, or the first name of a multi lock.
    #[must_use]
    pub fn name(&self) -> &str {
        self.holds[0].name()
    }

    /// The fencing token of one name, as in [`MultiLockGuard::token_of`](crate::MultiLockGuard::token_of).
    ///
    /// It is `None` if that hold has no token, or if no hold or several have that name.
    #[must_use]
    pub fn token_of(&self, name: impl AsRef<str>) -> Option<Token> {
        let mut found = self.tokens().filter(|(member, _)| *member == name.as_ref());
        let (_, token) = found.next()?;
        token.filter(|_| found.next().is_none())
    }

    /// Every name with its fencing token, as in [`MultiLockGuard::tokens`](crate::MultiLockGuard::tokens).
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Option<Token>)> {
        self.holds.iter().map(|view| (view.name(), view.token))
    }

    /// The time until the deadline, or zero if the hold is lost or released.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.holds.iter().map(HoldView::remaining).min().unwrap_or_default()
    }

    /// The state of the hold by the local clock. A released hold is reported as lost.
    #[must_use]
    pub fn state(&self) -> HoldState {
        worst(self.holds.iter().map(HoldView::state))
    }

    /// The minimum time for which the lock stays on the server after the deadline.
    ///
    /// Cancelled work must stop within this time. It is zero if the server reported the hold as gone.
    #[must_use]
    pub fn margin(&self) -> Duration {
        let margin = |view: &HoldView| match view.state() {
            HoldState::Lost(LossReason::GoneOnServer) => Duration::ZERO,
            _ => view.hold.margin(),
        };
        self.holds.iter().map(margin).min().unwrap_or_default()
    }

    /// Completes when the hold is lost, at the deadline at the latest.
    ///
    /// It never completes if the lock is released normally, except for the
    /// [term of a candidacy](crate::Candidacy::hold). The future is cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<T> {
        let holds = Arc::clone(&self.holds);
        async move {
            let ends = Vec::from_iter(holds.iter().map(HoldView::loss).map(Box::pin));
            if let (Some(reason), ..) = select_all(ends).await {
                return reason;
            }
            // The hold was released normally, so this future never completes. Drop the views first, because they would
            // keep the keeper's thread and connections alive.
            drop(holds);
            std::future::pending().await
        }
    }

    /// Writes the `Debug` output of a view or a guard. It omits the owner id, which is a secret.
    pub(super) fn debug(&self, type_name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = f.debug_struct(type_name);
        for view in &*self.holds {
            output.field("name", &view.hold.target().name);
            if let Some(token) = &view.token {
                output.field("token", token);
            }
        }
        output.field("state", &self.state()).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for HoldHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.debug("HoldHandle", f)
    }
}

/// The view of a single hold.
struct HoldView {
    /// The guard. The reference is weak, so that the view does not keep the lock held.
    inner: Weak<GuardInner>,
    hold: Arc<Hold>,
    core: Arc<Core>,
    token: Option<Token>,
    /// Set if a candidacy owns the guard. The candidacy may release the guard while the work is running, so such a view
    /// reports a release as a loss.
    term: Option<TermView>,
}

/// The extra state of a view whose hold is the term of a candidacy.
struct TermView {
    has_resigned: AtomicBool,
    /// Never used to send. The candidacy waits for it to be dropped.
    _in_use: oneshot::Sender<()>,
}

impl HoldView {
    fn of(inner: &Arc<GuardInner>) -> Self {
        Self {
            inner: Arc::downgrade(inner),
            hold: Arc::clone(&inner.hold),
            core: Arc::clone(inner.core()),
            // `checked` returns `None` for a hold without a token.
            token: inner.token.checked(),
            term: None,
        }
    }

    fn name(&self) -> &str {
        self.hold.target().name.as_str()
    }

    fn remaining(&self) -> Duration {
        if self.is_released() || self.has_resigned() {
            return Duration::ZERO;
        }
        remaining(&self.hold, &self.core)
    }

    fn state(&self) -> HoldState {
        // `state_here` is the state of the hold, except that a forked child process sees it as lost.
        match self.hold.state_here(self.core.now()) {
            _ if self.has_resigned() => HoldState::Lost(LossReason::Resigned),
            // Elections have no local hand-off, so a term does not need the next case.
            state if self.term.is_some() => state,
            // After a local hand-off, the hold is still valid but belongs to the next caller. This view must report it
            // as lost. `LossReason` has no variant for a release, so the reason is `DeadlinePassed`.
            HoldState::Held | HoldState::Doubtful if self.is_released() => HoldState::Lost(LossReason::DeadlinePassed),
            state => state,
        }
    }

    fn has_resigned(&self) -> bool {
        (self.term.as_ref()).is_some_and(|term| term.has_resigned.load(Ordering::Acquire))
    }

    fn is_released(&self) -> bool {
        self.inner.strong_count() == 0 || self.hold.is_released()
    }

    /// Waits until the hold is lost (`Some`) or released (`None`).
    async fn loss(&self) -> Option<LossReason> {
        loop {
            // Register for changes before reading the state, so that no change in between is missed.
            let mut changed = pin!(self.hold.changes().notified());
            changed.as_mut().enable();
            if let HoldState::Lost(reason) = self.state() {
                // A released hold also reads as lost. Only the view of a term reports that as a loss.
                return (self.term.is_some() || !self.is_released()).then_some(reason);
            }
            tokio::select! {
                biased;
                () = changed => {}
                // The timer only wakes this loop. The clock check above decides.
                () = self.core.sleep_until(self.hold.deadline()) => {}
            }
        }
    }
}

/// Returns the state of a guard with several holds: lost if any is lost, otherwise doubtful if any is doubtful. A hold
/// is doubtful while its renewal is overdue.
pub(super) fn worst(states: impl Iterator<Item = HoldState>) -> HoldState {
    states.fold(HoldState::Held, |worst, state| match (worst, state) {
        // The first loss stays, and `Held` changes nothing. In all other cases the next state wins.
        (state @ HoldState::Lost(_), _) | (state, HoldState::Held) | (_, state) => state,
    })
}

/// The time until the hold's deadline, or zero if the hold is lost.
pub(super) fn remaining(hold: &Hold, core: &Core) -> Duration {
    let now = core.now();
    match hold.state_here(now) {
        HoldState::Lost(_) => Duration::ZERO,
        _ => hold.deadline().since(now),
    }
}
