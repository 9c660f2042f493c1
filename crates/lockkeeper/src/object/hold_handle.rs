//! Observing a hold without owning it.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::oneshot;

use crate::base::name::Name;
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
    /// A multi lock may have several.
    holds: Arc<[HoldView]>,
    names: Arc<[(Name, Token)]>,
    token: Token,
}

impl HoldHandle {
    pub(crate) fn new(inner: &Arc<GuardInner>) -> Self {
        Self {
            holds: [HoldView::of(inner)].into(),
            names: [(inner.hold.target().name.clone(), inner.token)].into(),
            token: inner.token,
        }
    }

    /// The view of a candidacy's term. It drops `in_use` with its last clone.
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
            ..Self::new(inner)
        }
    }

    /// Ends a term for its work, while the server still has it. A lost term keeps its reason.
    pub(super) fn mark_resigned(&self) {
        let view = &self.holds[0];
        if let (Some(term), HoldState::Held | HoldState::Doubtful) = (&view.term, view.state()) {
            term.has_resigned.store(true, Ordering::Release);
            view.hold.changes().notify_waiters();
        }
    }

    /// The view of a multi lock.
    pub(super) fn of_all(guards: &[Arc<GuardInner>]) -> Self {
        let named = |guard: &Arc<GuardInner>| (guard.hold.target().name.clone(), guard.token);
        Self {
            holds: guards.iter().map(HoldView::of).collect(),
            names: guards.iter().map(named).collect(),
            token: Token::new(0),
        }
    }

    /// The name of the object, or the first name of a multi lock.
    #[must_use]
    pub fn name(&self) -> &str {
        self.names[0].0.as_str()
    }

    /// The fencing token. Send it with every write to the protected resource.
    ///
    /// It is 0 for read locks and permits, which are not exclusive. It is also 0 for a multi lock, where each name has
    /// [its own token](Self::token_of).
    #[must_use]
    pub const fn token(&self) -> Token {
        self.token
    }

    /// The fencing token for one name of a multi lock, as in [`MultiLockGuard::token`](crate::MultiLockGuard::token).
    #[must_use]
    pub fn token_of(&self, name: impl AsRef<str>) -> Option<Token> {
        let mut found = self.tokens().filter(|(member, _)| *member == name.as_ref());
        let (_, token) = found.next()?;
        (token.get() != 0 && found.next().is_none()).then_some(token)
    }

    /// Every name with its fencing token, as in [`MultiLockGuard::tokens`](crate::MultiLockGuard::tokens).
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Token)> {
        self.names.iter().map(|(name, token)| (name.as_str(), *token))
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

    /// The minimum time for which the key outlives the deadline.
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
    /// It never completes if the lock is released normally, except for the [term of a candidacy](crate::Candidacy::hold).
    /// The future is cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<> {
        let holds = Arc::clone(&self.holds);
        async move {
            let ends = Vec::from_iter(holds.iter().map(HoldView::loss).map(Box::pin));
            if let (Some(reason), ..) = select_all(ends).await {
                return reason;
            }
            // A future that never completes must not keep the keeper's thread and connections alive.
            drop(holds);
            std::future::pending().await
        }
    }
}

impl fmt::Debug for HoldHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = f.debug_struct("HoldHandle");
        for (name, token) in &*self.names {
            output.field("name", name).field("token", token);
        }
        output.finish_non_exhaustive()
    }
}

/// One guard's hold.
struct HoldView {
    inner: Weak<GuardInner>,
    hold: Arc<Hold>,
    core: Arc<Core>,
    /// Set if a candidacy owns the guard. The work then does not control the release, and must learn of it.
    term: Option<TermView>,
}

struct TermView {
    has_resigned: AtomicBool,
    _in_use: oneshot::Sender<()>,
}

impl HoldView {
    fn of(inner: &Arc<GuardInner>) -> Self {
        Self {
            inner: Arc::downgrade(inner),
            hold: Arc::clone(&inner.hold),
            core: Arc::clone(inner.core()),
            term: None,
        }
    }

    fn remaining(&self) -> Duration {
        if self.is_released() || self.has_resigned() {
            return Duration::ZERO;
        }
        remaining(&self.hold, &self.core)
    }

    fn state(&self) -> HoldState {
        match self.hold.state_here(self.core.now()) {
            _ if self.has_resigned() => HoldState::Lost(LossReason::Resigned),
            state if self.term.is_some() => state,
            // After a local hand-off the hold is still valid, but it belongs to the next caller.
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
            let mut changed = pin!(self.hold.changes().notified());
            changed.as_mut().enable();
            if let HoldState::Lost(reason) = self.state() {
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

/// The state of holds that count as one.
pub(super) fn worst(states: impl Iterator<Item = HoldState>) -> HoldState {
    states.fold(HoldState::Held, |worst, state| match (worst, state) {
        (state @ HoldState::Lost(_), _) | (state, HoldState::Held) | (_, state) => state,
    })
}

pub(super) fn remaining(hold: &Hold, core: &Core) -> Duration {
    let now = core.now();
    match hold.state_here(now) {
        HoldState::Lost(_) => Duration::ZERO,
        _ => hold.deadline().since(now),
    }
}
