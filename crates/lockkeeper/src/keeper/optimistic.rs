//! The handle for optimistic updates on Redis. It retries the attempts that `backend/redis/optimistic/` performs.

use std::sync::Arc;

use super::Keeper;
use crate::backend::redis::optimistic::{Changes, UpdatePool};
use crate::base::timeouts::Backoff;
use crate::error::{BusyCause, Error, InvalidInput};

const DEFAULT_ATTEMPTS: u32 = 16;

/// Redis compares each watched key with all earlier ones, and serves nobody meanwhile: for five seconds with 40,000.
const MAX_KEYS: usize = 5_000;

/// Redis serves nobody during a transaction either, but its time is only proportional to the writes.
const MAX_CHANGES: usize = 100_000;

impl Keeper {
    /// Returns the API for optimistic updates of keys on this keeper's server.
    ///
    /// These keys are the application's own, so the URL's `prefix` does not apply to them. Replicas do not confirm
    /// an update, so a failover can undo one that has succeeded.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the keeper uses a single Redis master, with or without Sentinel.
    #[doc(alias("WATCH", "MULTI"))]
    pub fn optimistic(&self) -> Result<Updates, Error> {
        let Some(pool) = &self.optimistic else {
            let why = "optimistic updates need a single Redis master, with or without Sentinel; use a mutex instead";
            return Err(Error::invalid(InvalidInput::Call, why));
        };
        Ok(Updates {
            keeper: self.clone(),
            pool: Arc::clone(pool),
            attempts: DEFAULT_ATTEMPTS,
        })
    }
}

/// Optimistic updates on one server: read keys, decide, and write only if the keys are unchanged.
///
/// If concurrent changes are rare, this is cheaper than a lock. It needs no lease and no owner, and a crash leaves
/// nothing behind. Under contention a lock is better, because each conflict means doing the work again.
///
/// A keeper runs at most 16 updates at once, each on a connection of its own. Further updates wait in the order of
/// their arrival, so a crowd on one key also delays the updates of other keys.
///
/// **Spawn updates that run at the same time.** An update that is not polled keeps its slot, as can happen in
/// `buffer_unordered`. Sixteen of those make all other updates fail.
///
/// Get this handle from [`Keeper::optimistic`]. It is cheap to clone, and keeps its keeper running.
///
/// # Examples
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let keeper = lockkeeper::Keeper::connect("redis://127.0.0.1:6379").await?;
/// let updates = keeper.optimistic()?;
/// let left = updates
///     .update(&["stock:1001"], |values, changes| {
///         let stock: u64 = str::from_utf8(values[0].as_ref()?).ok()?.parse().ok()?;
///         let left = stock.checked_sub(1)?;
///         changes.set("stock:1001", left.to_string());
///         Some(left)
///     })
///     .await?;
/// # let _: Option<u64> = left;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Updates {
    keeper: Keeper,
    pool: Arc<UpdatePool>,
    attempts: u32,
}

impl Updates {
    /// Sets how many times an update is tried before it fails. Only a conflict causes another attempt.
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
    /// `decide` gets the values in the order of `keys`, with `None` for a missing key. If another client changes one of
    /// `keys` before the write, that is a *conflict*, and nothing is written. The update then pauses, with exponential
    /// backoff, and calls `decide` again with the new values. It returns the result of the last call to `decide`.
    ///
    /// The keys are read one after another, so `decide` may see a mix of values that never existed together. That
    /// attempt then has a conflict, even if it changes nothing, and its result is discarded. So `decide` should have no
    /// side effects, and must not panic on inconsistent values.
    ///
    /// `decide` may also write keys that are not in `keys`, but those keys are not checked for conflicts. If the server
    /// checks hash slots, all keys that are read or written must be in one slot.
    ///
    /// # Cancel safety
    /// A dropped future leaves no `WATCH` behind. The changes of its last attempt may or may not have been written.
    ///
    /// # Errors
    /// - [`Error::AttemptsExhausted`] if every attempt had a conflict.
    /// - [`Error::Invalid`] for more than 5,000 keys or 100,000 changes, which would stall the server. Nothing was
    ///   written.
    /// - [`Error::WrongKind`] if a key is not a string.
    /// - [`Error::Unreachable`], [`Error::Refused`] or [`Error::Tls`], whose [`effect`](Error::effect) says whether the
    ///   changes may have been written. A queued update fails without effect once no update has finished an attempt for
    ///   the URL's `connect-timeout` plus `response-timeout`, four seconds by default.
    /// - [`Error::Closed`] if the keeper has closed before `decide` is called. Nothing was written.
    pub async fn update<K: AsRef<[u8]>, T>(
        &self,
        keys: &[K],
        mut decide: impl FnMut(&[Option<Vec<u8>>], &mut Changes) -> T,
    ) -> Result<T, Error> {
        check_count("read", keys.len(), MAX_KEYS)?;
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        let core = &self.keeper.core;
        core.check_open()?;

        let slot = tokio::select! {
            biased;
            () = core.closes() => return Err(Error::Closed),
            slot = self.pool.slot() => slot?,
        };

        let mut decide_if_open = |values: &[Option<Vec<u8>>], changes: &mut Changes| {
            core.check_open()?;
            let decision = decide(values, changes);
            check_count("write", changes.len(), MAX_CHANGES)?;
            Ok(decision)
        };

        let mut backoff = Backoff::after_conflict();
        for attempt in 1..=self.attempts {
            if let Some(decision) = slot.attempt(&keys, &mut decide_if_open).await? {
                return Ok(decision);
            }

            if attempt < self.attempts {
                tokio::time::sleep(backoff.next()).await;
            }
        }

        Err(Error::AttemptsExhausted {
            name: keys.join(&b", "[..]).escape_ascii().to_string(),
            attempts: self.attempts,
            cause: BusyCause::InUse,
        })
    }
}

fn check_count(verb: &str, count: usize, max: usize) -> Result<(), Error> {
    if count > max {
        let detail = format!("one update can {verb} at most {max} keys, not {count}; split it, or use a mutex");
        return Err(Error::invalid(InvalidInput::Call, detail));
    }
    Ok(())
}
