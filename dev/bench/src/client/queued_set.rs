//! A hand-written lock behind a queue in the process: each caller pays for its own `SET NX PX` and release.

use super::{BareSet, Client, Lock, Tokio};

pub(crate) struct QueuedSet(pub(crate) Tokio, pub(crate) BareSet);

impl Client for QueuedSet {
    type Lock = (<Tokio as Client>::Lock, <BareSet as Client>::Lock);

    fn lock_named(&self, name: &str) -> Self::Lock {
        (self.0.lock_named(name), self.1.lock_named(name))
    }
}

/// Two nested locks.
impl<Outer: Lock, Inner: Lock> Lock for (Outer, Inner) {
    type Held = (Outer::Held, Inner::Held);

    async fn acquire(&self) -> Self::Held {
        (self.0.acquire().await, self.1.acquire().await)
    }

    async fn release(&self, (outer, inner): Self::Held) {
        self.1.release(inner).await;
        self.0.release(outer).await;
    }
}
