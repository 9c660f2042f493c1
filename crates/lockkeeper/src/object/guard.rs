//! What all guards have in common: their state, extending and releasing.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use crate::base::lease::Lease;
use crate::error::{Error, LossReason};
use crate::object::hold_handle::{HoldHandle, remaining, worst};
use crate::service::hold::{HoldState, Unlocked};
use crate::service::wait_queue::GuardInner;

/// The inside of a guard: one hold, or those of a multi lock.
pub(super) trait Holds: Send + Sync + 'static {
    /// There is at least one.
    fn parts(&self) -> &[Arc<GuardInner>];

    /// Releases all parts. If the future is dropped, that continues in the background.
    fn release(self) -> impl Future<Output = Result<Unlocked, Error>> + Send;

    fn worst_state(&self) -> HoldState {
        worst(self.parts().iter().map(|part| part.state()))
    }

    fn first_loss(&self) -> Option<LossReason> {
        self.parts().iter().find_map(|part| part.loss())
    }

    fn least_remaining(&self) -> Duration {
        let times = self.parts().iter().map(|part| remaining(&part.hold, part.core()));
        times.min().unwrap_or_default()
    }
}

impl Holds for Arc<GuardInner> {
    fn parts(&self) -> &[Self] {
        std::slice::from_ref(self)
    }

    fn release(self) -> impl Future<Output = Result<Unlocked, Error>> + Send {
        self.unlock()
    }
}

/// Combines the results of all parts. A loss outweighs other errors.
pub(super) fn all_of<T>(results: Vec<Result<T, Error>>) -> Result<Vec<T>, Error> {
    match results
        .iter()
        .find_map(|result| result.as_ref().err().filter(|error| error.is_lost()))
    {
        Some(lost) => Err(lost.clone()),
        None => results.into_iter().collect(),
    }
}

/// Extends the lease of each part.
pub(super) async fn extend_all(parts: &[Arc<GuardInner>], duration: Duration) -> Result<(), Error> {
    for part in parts {
        Lease::fixed(duration).terms(part.hold.spec().terms.margin)?;
    }
    let extensions = Vec::from_iter(parts.iter().map(|part| extend(part, duration)));
    all_of(join_all(extensions).await)?;
    parts.iter().try_for_each(|part| part.check())
}

/// Extends the lease to at least `duration` from now.
#[inline]
pub(crate) fn extend(inner: &Arc<GuardInner>, duration: Duration) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let terms = Lease::fixed(duration).terms(inner.hold.spec().terms.margin)?;
        inner.check()?;
        tokio::select! {
            biased;
            // Both end at the deadline, and the loss says more than the failed request.
            reason = HoldHandle::new(inner.parts(), ()).lost() => Err(Error::Lost(reason)),
            extended = inner.extend(terms) => extended,
        }
    })
}
