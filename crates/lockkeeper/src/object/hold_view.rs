//! A read-only view of a hold, which can report the loss of the hold but cannot release it.
//!
//! The methods `run` and `carry` keep the guard themselves, and give the work a [`HoldView`]. A candidacy does the
//! same with the guard of each term that it wins. The guards also use this type for their own `lost` method and `Debug`
//! output.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;

use crate::base::token::Token;
use crate::error::LossReason;
use crate::service::Core;
use crate::service::hold::{Hold, HoldState};
use crate::service::hold_users::Viewer;
use crate::service::wait_queue::GuardInner;

/// A read-only view of a hold, for work that runs under a lock.
///
/// It is cheap to clone and can be sent to other tasks. None of its methods sends a request.
///
/// **A view keeps its lock.** So work that outlives its future, as in `spawn_blocking`, should keep a view until it has
/// stopped. Only an `unlock`, or work that returns `Ok`, releases the lock in spite of a view. If the work fails, panics
/// or is cancelled, the guard is dropped, the leader resigns or the keeper closes, the lock is renewed until all views
/// are dropped. [`state`](Self::state) then tells the work to stop, and the keeper gives up after five minutes. After a
/// real loss, the release waits for at most the [`margin`](Self::margin).
///
/// To only watch a lock, keep the future of [`lost`](Self::lost), and drop the view.
///
/// # Examples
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
/// together, has a token for each exclusive one, which [`token_of`](Self::token_of) returns. All three use
/// `HoldView<()>`, which has no [`token`](Self::token) method. Any view converts [into](From) that type.
///
/// ```compile_fail,E0599
/// # async fn example(keeper: lockkeeper::Keeper) -> Result<lockkeeper::Token, lockkeeper::Error> {
/// keeper.multi_lock(["lock:a", "lock:b"]).run(async |hold| Ok(hold.token())).await
/// # }
/// ```
#[derive(Clone)]
pub struct HoldView<T = Token> {
    /// One view for each hold. Only a multi lock has more than one.
    holds: Arc<[SingleView]>,
    /// The fencing token of an exclusive guard, or `()` if there is no single token.
    only_token: T,
}

impl HoldView {
    pub(super) fn of(guard: &Arc<GuardInner>) -> Self {
        Self::new(std::slice::from_ref(guard), guard.token)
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

impl From<HoldView> for HoldView<()> {
    fn from(view: HoldView) -> Self {
        Self {
            holds: view.holds,
            only_token: (),
        }
    }
}

impl<T> HoldView<T> {
    pub(super) fn new(guards: &[Arc<GuardInner>], only_token: T) -> Self {
        let holds = guards.iter().map(|guard| SingleView::of(guard, Viewer::View)).collect();
        Self { holds, only_token }
    }

    /// The name of the object, or the first name of a multi lock.
    #[must_use]
    pub fn name(&self) -> &str {
        self.holds[0].name()
    }

    /// The fencing token of one name, as in [`MultiLockGuard::token_of`](crate::MultiLockGuard::token_of).
    ///
    /// It is `None` if that hold has no token, or if the name does not match exactly one hold.
    #[must_use]
    pub fn token_of(&self, name: impl AsRef<str>) -> Option<Token> {
        let mut found = self.tokens().filter(|(member, _)| *member == name.as_ref());
        let (_, token) = found.next()?;
        token.filter(|_| found.next().is_none())
    }

    /// Every name with its fencing token, as in [`MultiLockGuard::tokens`](crate::MultiLockGuard::tokens).
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Option<Token>)> {
        self.holds.iter().map(|view| (view.name(), view.token.checked()))
    }

    /// The time until the deadline, or zero if the hold is lost or released.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.holds.iter().map(SingleView::remaining).min().unwrap_or_default()
    }

    /// The state of the hold by the local clock. `Lost` tells the work to stop, even if this view still keeps the lock.
    ///
    /// After an unlock or a dropped guard, the reason is [`LossReason::Released`]. After an error of the work, it is
    /// [`LossReason::WorkFailed`].
    #[must_use]
    pub fn state(&self) -> HoldState {
        worst(self.holds.iter().map(SingleView::state))
    }

    /// The minimum time that the lock stays on the server after the deadline.
    ///
    /// After a loss, work must stop within this time. It counts from the deadline, so a paused process that notices
    /// the loss late has less of it left. It is zero after [`LossReason::GoneOnServer`].
    #[must_use]
    pub fn margin(&self) -> Duration {
        self.holds.iter().map(SingleView::margin).min().unwrap_or_default()
    }

    /// Completes when the work under the lock must stop, and says why.
    ///
    /// - The hold is lost. That is known no later than the deadline.
    /// - The keeper is closed, the candidate resigns, or `run` or `carry` is cancelled or panics. The release then waits
    ///   for this future, as for a view.
    /// - The work returns an error ([`LossReason::WorkFailed`]), or the guard is dropped while a view is left
    ///   ([`LossReason::Released`]). This future then keeps no lock.
    ///
    /// It never completes after work that returns `Ok`, an unlock, a detach, an upgrade or a downgrade, or after a guard
    /// that is dropped without a view.
    ///
    /// With [re-entry](crate::Scope), the error of inner work is reported only when the outermost guard ends.
    ///
    /// The future is cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + use<T> {
        first_loss(self.holds.iter().map(SingleView::watcher).collect())
    }

    /// Each hold, with the current time on its keeper's clock.
    #[cfg(feature = "__simulation")]
    pub(crate) fn holds(&self) -> impl Iterator<Item = (&Hold, crate::base::clock::Moment)> {
        self.holds.iter().map(|view| (&*view.hold, view.core.now()))
    }

    /// Writes the `Debug` output of a view or a guard. It omits the owner id, which is a secret.
    pub(super) fn debug(&self, type_name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = f.debug_struct(type_name);
        for view in &*self.holds {
            output.field("name", &view.hold.target().name);
            if let Some(token) = view.token.checked() {
                output.field("token", &token);
            }
        }
        output.field("state", &self.state()).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for HoldView<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.debug("HoldView", f)
    }
}

/// Like [`HoldView::lost`], without making a view first.
pub(super) fn loss_of(guards: &[Arc<GuardInner>]) -> impl Future<Output = LossReason> + Send + use<> {
    let watch = |guard: &Arc<GuardInner>| SingleView::of(guard, Viewer::Watcher);
    first_loss(guards.iter().map(watch).collect())
}

async fn first_loss(watchers: Vec<SingleView>) -> LossReason {
    select_all(watchers.iter().map(SingleView::ended).map(Box::pin)).await;
    if let HoldState::Lost(reason) = worst(watchers.iter().map(SingleView::state))
        && (reason != LossReason::Released || watchers.iter().any(SingleView::is_left_to_views))
    {
        return reason;
    }

    // The hold was released normally, so this future never completes. Drop the watchers first, because they would keep
    // the keeper's thread and connections alive.
    drop(watchers);
    std::future::pending().await
}

/// The view of a single hold.
struct SingleView {
    hold: Arc<Hold>,
    core: Arc<Core>,
    token: Token,
    viewer: Viewer,
}

impl Drop for SingleView {
    fn drop(&mut self) {
        self.hold.users.remove_viewer(self.token, self.viewer);
    }
}

impl SingleView {
    fn new(hold: &Arc<Hold>, core: &Arc<Core>, token: Token, viewer: Viewer) -> Self {
        hold.users.add_viewer(token, viewer);
        Self {
            hold: Arc::clone(hold),
            core: Arc::clone(core),
            token,
            viewer,
        }
    }

    fn of(guard: &GuardInner, viewer: Viewer) -> Self {
        Self::new(&guard.hold, guard.core(), guard.token, viewer)
    }

    fn watcher(&self) -> Self {
        Self::new(&self.hold, &self.core, self.token, Viewer::Watcher)
    }

    fn name(&self) -> &str {
        self.hold.target().name.as_str()
    }

    fn remaining(&self) -> Duration {
        if self.hold.users.has_handed_off(self.token) {
            return Duration::ZERO;
        }
        remaining(&self.hold, &self.core)
    }

    fn state(&self) -> HoldState {
        if self.hold.users.has_handed_off(self.token) {
            return HoldState::Lost(LossReason::Released);
        }
        self.hold.state_here(self.core.now())
    }

    fn margin(&self) -> Duration {
        // A hold learns that its session is gone, and so that it has no margin, only when its state is read.
        self.state();
        self.hold.margin()
    }

    /// Whether this very guard has left the hold to its views.
    fn is_left_to_views(&self) -> bool {
        self.hold.is_left_to_views() && !self.hold.users.has_handed_off(self.token)
    }

    /// Waits until the hold is lost or released.
    async fn ended(&self) {
        let has_ended = || matches!(self.state(), HoldState::Lost(_)).then_some(());
        self.hold.wait_for(&self.core, has_ended).await;
    }
}

/// Returns the state of a guard with several holds: lost if any is lost, otherwise doubtful if any is doubtful.
pub(super) fn worst(states: impl Iterator<Item = HoldState>) -> HoldState {
    states.fold(HoldState::Held, |worst, state| match (worst, state) {
        // A set that has lost one lock releases or resigns the others, which must not hide that loss.
        (
            HoldState::Lost(LossReason::Released | LossReason::Resigned | LossReason::WorkFailed),
            HoldState::Lost(reason),
        ) if reason != LossReason::Released => HoldState::Lost(reason),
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
