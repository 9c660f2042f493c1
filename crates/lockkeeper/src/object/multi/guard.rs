//! The guard of a multi mutex.

use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::object::hold_handle::token_of;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// A held [`MultiMutex`](crate::MultiMutex). Dropping the guard releases all names and wakes their waiters.
///
/// If one name is lost, the whole guard is lost. [`unlock`](Self::unlock) and dropping release the remaining names.
/// `unlock` returns [`Error::Lost`] if any name was missing on the server.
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
#[must_use = "the locks are released at once if the guard is unused"]
pub struct MultiMutexGuard(pub(crate) Arc<GuardInner>);

hold_methods!(MultiMutexGuard without name);

impl MultiMutexGuard {
    /// The names, sorted and without duplicates.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.hold.members().map(|(name, _)| name)
    }

    /// The fencing token of `name`, or `None` if this guard does not hold it.
    ///
    /// Send the token with every write to the resource that the name protects.
    #[must_use]
    pub fn token(&self, name: impl AsRef<str>) -> Option<Token> {
        token_of(&self.0.hold, name.as_ref())
    }

    /// Every name with its fencing token.
    pub fn tokens(&self) -> impl Iterator<Item = (&str, Token)> {
        self.0.hold.members()
    }
}
