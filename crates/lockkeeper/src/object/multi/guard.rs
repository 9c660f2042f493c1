use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::object::hold_handle::token_of;
use crate::service::guard::GuardInner;
use crate::service::release::Unlocked;

/// The value that the holder of a [`MultiMutex`](crate::MultiMutex) has in hand. Giving it up frees all names, each with a
/// signal of its own.
///
/// It is lost as a whole: once one name is, nothing of it is to be believed. [`unlock`](Self::unlock) and dropping free
/// whatever is left, and `unlock` tells [`Error::NotHeld`] if any of it was missing.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use lockkeeper::{Keeper, Unlocked};
///
/// let both = Keeper::embedded().multi_mutex(["b", "a"]).lock().await?;
/// assert!(both.names().eq(["a", "b"]));
/// assert!(both.token("a").is_some() && both.token("c").is_none());
/// assert_eq!(both.unlock().await?, Unlocked::Freed);
/// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[must_use = "a guard that is not kept frees the locks at once"]
pub struct MultiMutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(MultiMutexGuard without name);

impl MultiMutexGuard {
    /// The names, sorted, none of them twice.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.hold.members().map(|(name, _)| name)
    }

    /// The fencing token of one name: send it along with every write to what that name protects. `None` for a name that is
    /// not among those held.
    #[must_use]
    pub fn token(&self, name: impl AsRef<str>) -> Option<Token> {
        token_of(&self.0.hold, name.as_ref())
    }

    /// Every name with its fencing token.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Token)> {
        self.0.hold.members()
    }
}
