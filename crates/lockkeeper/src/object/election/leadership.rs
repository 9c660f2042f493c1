//! The guard of an election's leader.

use std::sync::Arc;

use crate::base::token::Token;
use crate::error::Error;
use crate::object::guard::hold_methods;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::GuardInner;

/// The leader's guard for one term of an [`Election`](crate::Election).
///
/// **Dropping** it ends the term in the background. That never blocks or panics, and needs no runtime. To wait until
/// the term has ended, call [`resign`](Self::resign).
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
#[must_use = "the term ends at once if the leadership is unused"]
pub struct Leadership(pub(crate) Arc<GuardInner>);

hold_methods!(Leadership);

impl Leadership {
    /// The term number, which is higher than all earlier ones. Use it as a fencing token.
    #[must_use]
    pub fn term(&self) -> Token {
        self.0.token
    }

    /// Ends the term, so that another candidate can lead at once. Same as [`unlock`](Self::unlock).
    ///
    /// # Errors
    /// The errors of [`unlock`](Self::unlock).
    ///
    /// # Cancelling
    /// The term is ended in the background.
    pub async fn resign(self) -> Result<Unlocked, Error> {
        self.unlock().await
    }
}
