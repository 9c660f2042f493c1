use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::guard::GuardInner;
use crate::service::release::Unlocked;

/// A term of an [`Election`](crate::Election) as its leader has it in hand. Giving it up ends the term.
///
/// **Dropping** it never blocks, never panics and needs no runtime: the term is ended in the background. Where the next leader is
/// to come at once, call [`resign`](Self::resign).
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{HoldState, Keeper};
///
/// let election = Keeper::embedded().election("scheduler");
/// let first = election.campaign().await?;
/// assert_eq!(first.state(), HoldState::Held);
/// let term = first.term();
/// first.resign().await?;
/// assert!(election.campaign().await?.term() > term);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "a leadership that is not kept ends at once"]
pub struct Leadership(pub(crate) Arc<GuardInner>);

hold_methods!(Leadership);

impl Leadership {
    /// The number of the term, which is higher than that of every term before: send it along with every write.
    #[must_use]
    pub fn term(&self) -> Token {
        self.0.token
    }

    /// Ends the term, so that somebody else can lead at once; the same as [`unlock`](Self::unlock).
    ///
    /// # Errors
    /// Those of [`unlock`](Self::unlock).
    ///
    /// # Cancelling
    /// The term is ended in the background.
    pub async fn resign(self) -> Result<Unlocked, Error> {
        self.unlock().await
    }
}
