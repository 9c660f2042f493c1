//! Listing the names of a deployment, one page at a time.

use std::any::Any;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::StepError;

/// The names that one step found, and the cursor for the next step, or `None` at the end.
pub(crate) type Page = (Vec<String>, Option<Cursor>);

/// The future of one page.
pub(crate) type Listing<'a> = BoxFuture<'a, Result<Page, StepError>>;

/// The position of a scan; by default its start. Only the engine that returned it can interpret it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor(Option<Arc<dyn Any + Send + Sync>>);

impl Cursor {
    pub(crate) fn at<T: Any + Send + Sync>(position: T) -> Self {
        Self(Some(Arc::new(position)))
    }

    pub(crate) fn position<T: Any + Clone + Default>(&self) -> T {
        let position = self.0.as_ref().and_then(|position| position.downcast_ref());
        position.cloned().unwrap_or_default()
    }
}
