//! The reference from an object's handle to its wait queue.

use std::sync::Arc;

use crate::base::name::Name;
use crate::engine::ObjectSpec;
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::wait_queue::WaitQueue;

/// An object's wait queue, or the reason why its handle is invalid.
///
/// Creating a handle never fails. The error is stored here, and every call on the handle returns it.
#[derive(Clone, Debug)]
pub(crate) struct QueueRef(pub(super) Result<Arc<WaitQueue>, Error>);

impl QueueRef {
    pub(super) fn new(keeper: &Keeper, spec: &'static ObjectSpec, name: &str) -> Self {
        let name = Name::new(name);
        Self(name.map(|name| keeper.core.queue(spec, name)))
    }

    pub(crate) fn get(&self) -> Result<&Arc<WaitQueue>, Error> {
        self.0.as_ref().map_err(Clone::clone)
    }

    /// The queue of the same name for another spec.
    pub(super) fn with_spec(&self, spec: &'static ObjectSpec) -> Self {
        Self(self.get().map(|queue| sibling(queue, spec)))
    }
}

/// The queue with the same keeper and name as `queue`, for another spec.
pub(super) fn sibling(queue: &WaitQueue, spec: &'static ObjectSpec) -> Arc<WaitQueue> {
    queue.core.queue(spec, queue.target.name.clone())
}
