//! How the user's work under a lock has ended, and the release that follows. `object/work.rs` runs that work.

use std::sync::Arc;

use futures_util::future::join_all;

use super::wait_queue::GuardInner;
use crate::error::Error;

pub(crate) enum WorkEnd {
    Succeeded,
    Failed,
    /// A hold was lost before the work ended. The work was cancelled, or has returned too late to count.
    Lost(Error),
}

impl WorkEnd {
    /// Unlocks all guards. Fails if a hold was lost during the work, or if its release finds it gone.
    pub(crate) async fn release(self, guards: impl IntoIterator<Item = Arc<GuardInner>>) -> Result<(), Error> {
        let errors = join_all(guards.into_iter().map(release_briefly)).await;
        match self {
            Self::Lost(error) => Err(error),
            Self::Succeeded | Self::Failed => errors.into_iter().flatten().find(Error::is_lost).map_or(Ok(()), Err),
        }
    }
}

/// Unlocks a guard, but waits at most for the response timeout. Returns the error if the release fails by then.
///
/// An ordinary unlock waits until the guard's deadline. If the server were silent, the caller would then get the result
/// of its finished work almost a lease late. After the timeout, the release continues in the background.
async fn release_briefly(guard: Arc<GuardInner>) -> Option<Error> {
    let core = Arc::clone(guard.core());
    let timeout = core.clock_now().plus(core.settings.response_timeout);
    core.timeout_at(timeout, guard.unlock()).await?.err()
}
