//! The types for listing the names in a store, one page at a time, as with Redis' `SCAN`.
//!
//! `Engine::list` takes a [`Cursor`], and returns a [`Page`] with the next cursor.

use std::any::Any;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::StepError;
use crate::error::Refusal;

/// The names that one request found, and the cursor for the next request. The cursor is `None` after the last page.
pub(crate) type Page = (Vec<String>, Option<Cursor>);

pub(crate) type Listing<'a> = BoxFuture<'a, Result<Page, StepError>>;

/// The position of a scan. The default value is the start.
///
/// Each engine stores a type of its own in it, so only the engine that returned a cursor can interpret it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor(Option<Arc<dyn Any + Send + Sync>>);

impl Cursor {
    pub(crate) fn at<T: Any + Send + Sync>(position: T) -> Self {
        Self(Some(Arc::new(position)))
    }

    /// Returns the stored position, or `T::default()` at the start of a scan.
    pub(crate) fn position<T: Any + Clone + Default>(&self) -> T {
        let position = self.0.as_ref().and_then(|position| position.downcast_ref());
        position.cloned().unwrap_or_default()
    }
}

impl StepError {
    /// The error for a cursor that a failover has made invalid. Continuing on the new master could miss keys.
    pub(crate) fn master_replaced() -> Self {
        let detail = "a master was replaced while its keys were being listed; list them again";
        Self::refused(Refusal::NotReady, detail.to_owned())
    }
}
