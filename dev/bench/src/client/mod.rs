//! A common interface to the contenders. Dispatch is static, so it adds no cost to a measurement.

mod bare_scripts;
mod bare_set;
mod driver;
mod lockkeeper;
mod queued_set;
mod rslock;
mod tokio;

use std::time::Duration;

pub(crate) use self::bare_scripts::BareScripts;
pub(crate) use self::bare_set::BareSet;
pub(crate) use self::driver::{connection, connection_with_messages};
pub(crate) use self::lockkeeper::Lockkeeper;
pub(crate) use self::queued_set::QueuedSet;
pub(crate) use self::rslock::Rslock;
pub(crate) use self::tokio::Tokio;

/// The lease of every lock. Equals Lockkeeper's default.
pub(crate) const LEASE: Duration = Duration::from_secs(30);

/// A client with its connection.
pub(crate) trait Client: Send + Sync + 'static {
    type Lock: Lock;

    fn lock_named(&self, name: &str) -> Self::Lock;
}

/// A named lock. Any error panics, because it would invalidate the measurement.
pub(crate) trait Lock: Clone + Send + Sync + 'static {
    type Held: Send;

    fn acquire(&self) -> impl Future<Output = Self::Held> + Send;

    fn release(&self, held: Self::Held) -> impl Future<Output = ()> + Send;
}
