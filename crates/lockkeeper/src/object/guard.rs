//! The code behind the methods of all guards: reading the state, extending and releasing.
//!
//! Most guards wrap one hold, but the guard of a multi lock wraps several. The trait [`Holds`] hides that difference,
//! and calls each hold a *part*. `guard_methods.rs` defines the public methods on top of this module.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use crate::base::lease::Lease;
use crate::error::Error;
use crate::object::hold_view::{loss_of, remaining, worst};
use crate::service::hold::{HoldState, Unlocked};
use crate::service::wait_queue::GuardInner;

/// The holds that a guard wraps: a single one, or one for each member of a multi lock.
pub(super) trait Holds: Send + Sync + 'static {
    /// Returns the holds. The list is never empty.
    fn parts(&self) -> &[Arc<GuardInner>];

    /// Releases all parts. If the future is dropped, the releases continue in the background.
    fn release(self) -> impl Future<Output = Result<Unlocked, Error>> + Send;

    fn worst_state(&self) -> HoldState {
        worst(self.parts().iter().map(|part| part.state()))
    }

    fn first_loss(&self) -> Option<Error> {
        self.parts().iter().find_map(|part| part.check().err())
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

/// Combines the results of all parts. If several have failed, a lost hold is reported before any other error.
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
///
/// No request is sent unless `duration` is valid for all parts. The call also fails if one part is lost while it waits
/// for the others.
pub(super) async fn extend_all(parts: &[Arc<GuardInner>], duration: Duration) -> Result<(), Error> {
    for part in parts {
        Lease::fixed(duration).terms(part.hold.spec().terms.margin)?;
    }

    let extensions: Vec<_> = parts.iter().map(|part| extend(part, duration)).collect();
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
            // During an outage, both branches end at the guard's deadline, and either timer may fire first. The loss
            // tells the caller more than the error of the request.
            reason = loss_of(inner.parts()) => Err(inner.lost_error(reason)),
            extended = inner.extend(terms) => inner.check().and(extended),
        }
    })
}
