//! Optimistic updates: read keys, decide, and write only if the keys are unchanged.
//!
//! If concurrent changes are rare, this is cheaper than a lock. It needs no lease and no owner, and a crash leaves
//! nothing behind. Under contention a lock is better, because each conflict repeats the work.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use lockkeeper::redis::optimistic::{Change, Decision};
//!
//! let keeper = lockkeeper::Keeper::connect("redis://127.0.0.1:6379").await?;
//! let updates = keeper.optimistic().ok_or("not on Redis")?;
//! let left = updates
//!     .update(&["stock:1001"], |values| {
//!         let stock: u64 = values[0].as_deref().map_or(0, |text| String::from_utf8_lossy(text).parse().unwrap_or(0));
//!         match stock.checked_sub(1) {
//!             Some(left) => Decision::write([Change::set("stock:1001", left.to_string())], Some(left)),
//!             None => Decision::keep(None),
//!         }
//!     })
//!     .await?;
//! # let _: Option<u64> = left;
//! # Ok(())
//! # }
//! ```

mod transaction;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use self::transaction::Transaction;
use super::pool::Pool;
use super::server::Server;
use crate::base::backoff::Backoff;
use crate::error::Error;

/// How many connections are kept for the next update.
const MAX_IDLE_CONNECTIONS: usize = 4;

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    key: Vec<u8>,
    /// `None` deletes the key.
    value: Option<Vec<u8>>,
    life: Option<Duration>,
}

impl Change {
    /// Writes a value and keeps the key's expiry, if it has one.
    pub fn set(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self {
            key: key.into(),
            value: Some(value.into()),
            life: None,
        }
    }

    /// Writes a value that expires after `life`.
    ///
    /// The expiry is set in whole milliseconds, and is at least one.
    pub fn set_for(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, life: Duration) -> Self {
        Self {
            life: Some(life),
            ..Self::set(key, value)
        }
    }

    /// Removes the key.
    pub fn delete(key: impl Into<Vec<u8>>) -> Self {
        Self {
            key: key.into(),
            value: None,
            life: None,
        }
    }
}

/// The changes that an update writes, and the result that it returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Decision<T> {
    changes: Vec<Change>,
    outcome: T,
}

impl<T> Decision<T> {
    /// Writes the changes, all of them or none.
    pub fn write(changes: impl IntoIterator<Item = Change>, outcome: T) -> Self {
        Self {
            changes: changes.into_iter().collect(),
            outcome,
        }
    }

    /// Writes nothing.
    pub fn keep(outcome: T) -> Self {
        Self::write([], outcome)
    }
}

/// Makes optimistic updates on one server. Cheap to clone; clones share their connections.
#[derive(Clone, Debug)]
pub struct Updates {
    pool: Arc<Pool>,
    attempts: u32,
}

impl Updates {
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle) -> Self {
        Self {
            pool: Arc::new(Pool::new(server, keeper, MAX_IDLE_CONNECTIONS)),
            attempts: 16,
        }
    }

    /// Sets how often an update is tried before it fails.
    ///
    /// The default is 16, and the minimum is 1.
    #[must_use]
    pub fn attempts(self, attempts: u32) -> Self {
        Self {
            attempts: attempts.max(1),
            ..self
        }
    }

    /// Reads `keys`, calls `decide`, and writes its changes unless a key changed.
    ///
    /// `decide` gets the values in the order of `keys`, with `None` for a missing key. After a conflict it is called
    /// again with the new values, following an exponential backoff.
    ///
    /// Changes may also write other keys, which are not watched. On a cluster all keys must be in one slot.
    ///
    /// # Cancelling
    /// A dropped future leaves no `WATCH` behind. Its last attempt may or may not have been written.
    ///
    /// # Errors
    /// [`Error::AttemptsExhausted`] if every attempt had a conflict. [`Error::WrongKind`] if a key is not a string.
    /// [`Error::Unreachable`] or [`Error::Refused`], whose [`effect`](Error::effect) says whether the changes may have
    /// been written.
    pub async fn update<K: AsRef<[u8]>, T>(
        &self,
        keys: &[K],
        mut decide: impl FnMut(&[Option<Vec<u8>>]) -> Decision<T>,
    ) -> Result<T, Error> {
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
        for attempt in 1..=self.attempts {
            let transaction = Transaction::begin(&self.pool, &keys).await?;
            let decision = decide(&transaction.values);
            if transaction.commit(&self.pool, decision.changes).await? {
                return Ok(decision.outcome);
            }
            if attempt < self.attempts {
                tokio::time::sleep(backoff.next()).await;
            }
        }
        Err(Error::AttemptsExhausted {
            name: keys.join(&b", "[..]).escape_ascii().to_string(),
            attempts: self.attempts,
        })
    }
}
