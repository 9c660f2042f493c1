//! Listing the locks and synchronizers whose names match a pattern.

use std::collections::{HashSet, VecDeque};

use futures_util::future::{BoxFuture, join_all};

use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::{has_owner_shape, may_be_plain};
use crate::base::pattern::Pattern;
use crate::engine::{Cursor, Inspection, Layout};
use crate::error::Error;

/// The number of names that are inspected concurrently.
const MAX_CONCURRENT_INSPECTIONS: usize = 16;

/// The prefix of a fair mutex's queue key, which reveals the mutex even while it has no holder.
const FAIR_QUEUE_PREFIX: &str = "redisson_lock_queue:";

/// The prefixes of Redisson's other helper keys.
const HELPER_PREFIXES: [&str; 3] = [
    "redisson_lock_token:",
    "redisson_lock_timeout:",
    "redisson_unlock_latch:",
];

/// An async iterator over locks and synchronizers, created by [`Keeper::scan`].
#[derive(Debug)]
pub struct Scan {
    keeper: Keeper,
    pattern: Pattern,
    /// The remaining `SCAN` passes with their cursors, the current one first.
    passes: VecDeque<(Pattern, Cursor)>,
    names: VecDeque<Name>,
    found: VecDeque<Inspection>,
    seen: HashSet<Name>,
}

impl Keeper {
    /// Lists and inspects the objects whose names match a glob pattern.
    ///
    /// Patterns look like `order:*`, `h[ae]llo` or `*`. The scan uses `SCAN` in small steps, never `KEYS`, and changes
    /// nothing. It works on every deployment, covering all masters of a cluster and all nodes of a quorum (a minority
    /// may be down). Each name is returned once, in no particular order.
    ///
    /// # What it promises
    /// An object that exists throughout the scan is returned. An object that is created or removed meanwhile may be
    /// missed, and so may one whose cluster slot is migrating. After a failover the scan returns an error, because it
    /// might miss objects.
    ///
    /// # What it recognises
    /// On Redis, objects are recognised by their layout, regardless of which client created them:
    ///
    /// - A hash with an owner id `uuid:number`, as Redisson and Lockkeeper write it, is a mutex. With a `mode` field it
    ///   is a read-write lock.
    /// - The queue of a fair mutex counts even while the mutex has no holder.
    /// - A string with an expiry, at most 128 bytes and no whitespace is a mutex in the plain layout. Other software
    ///   stores such strings too, so choose a pattern that excludes them.
    /// - An integer without an expiry is a semaphore, a latch or an unrelated counter. See [`Inspection::kind`].
    /// - Elections and barriers have their own layouts.
    ///
    /// The scan skips helper keys (tokens, queues, idempotency keys) and invalid names. It does not read hashes that
    /// are too large to be locks. A free lock has no key, so it is not listed.
    ///
    /// The Redis user needs `+scan`, which reveals all key names regardless of the user's key patterns. See the guide's
    /// chapter on [security](crate::guide::security).
    ///
    /// On etcd and ZooKeeper, the scan covers the names directly below the URL's path. It also finds the locks of
    /// `etcdctl`, Go's `concurrency` package, Curator and kazoo there.
    ///
    /// Keys that start with `lockkeeper_` and contain a colon count as helper keys.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a pattern that is empty or too long.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkeeper::{Keeper, ObjectKind};
    ///
    /// let keeper = Keeper::embedded();
    /// let guard = keeper.mutex("order:7").lock().await?;
    /// let mut scan = keeper.scan("order:*")?;
    /// while let Some(found) = scan.next().await? {
    ///     assert_eq!((found.name.as_str(), found.kind), ("order:7", Some(ObjectKind::Mutex)));
    /// }
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn scan(&self, pattern: impl AsRef<str>) -> Result<Scan, Error> {
        let pattern = Pattern::new(pattern.as_ref())?;
        let mut passes = VecDeque::from([(pattern.clone(), Cursor::default())]);
        if !pattern.is_everything() && !self.core.engine.has_sessions() {
            passes.push_back((Pattern::new(&format!("{FAIR_QUEUE_PREFIX}*"))?, Cursor::default()));
        }
        Ok(Scan {
            keeper: self.clone(),
            pattern,
            passes,
            names: VecDeque::new(),
            found: VecDeque::new(),
            seen: HashSet::new(),
        })
    }
}

impl Scan {
    /// Returns the next object, or `None` at the end of the scan.
    ///
    /// # Cancelling
    /// Nothing is lost. The next call continues from the same position.
    ///
    /// # Errors
    /// [`Error::Unreachable`] and [`Error::Refused`]. After a retryable error, call again to continue. After a
    /// failover, start a new scan.
    pub async fn next(&mut self) -> Result<Option<Inspection>, Error> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Ok(Some(found));
            }
            if !self.names.is_empty() {
                self.inspect_batch().await?;
            } else if !self.passes.is_empty() {
                self.list_page().await?;
            } else {
                return Ok(None);
            }
        }
    }

    /// Inspects the next batch of listed names.
    fn inspect_batch(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let count = self.names.len().min(MAX_CONCURRENT_INSPECTIONS);
            let batch = self.names.iter().take(count);
            let found = join_all(batch.map(|name| self.keeper.inspect_name(name.clone()))).await;
            let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
            self.names.drain(..count);
            self.found.extend(found.into_iter().filter(is_recognised));
            Ok(())
        })
    }

    /// Lists the next page of keys.
    fn list_page(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some((pattern, cursor)) = self.passes.front() else {
                return Ok(());
            };
            let core = &self.keeper.core;
            core.check_open()?;
            let limit = core.settings.response_limit;
            let page = core.engine.list(cursor.clone(), pattern.as_str(), limit).await;
            let (keys, next) = page.map_err(|error| error.into_nameless_error("listing"))?;
            match next {
                Some(next) => self.passes[0].1 = next,
                None => drop(self.passes.pop_front()),
            }
            for key in keys {
                let Some(name) = name_of(&key) else { continue };
                if self.pattern.matches(name)
                    && let Ok(name) = Name::new(name)
                    && self.seen.insert(name.clone())
                {
                    self.names.push_back(name);
                }
            }
            Ok(())
        })
    }
}

/// The name of the object that `key` reveals. `None` for a helper key, whose object is found by its main key.
fn name_of(key: &str) -> Option<&str> {
    if let Some(name) = key.strip_prefix(FAIR_QUEUE_PREFIX) {
        let bare = name.strip_prefix('{').and_then(|name| name.strip_suffix('}'));
        return Some(bare.filter(|bare| !bare.contains(['{', '}'])).unwrap_or(name));
    }
    let is_ours = key == "lockkeeper_quarantine" || key.starts_with("lockkeeper_") && key.contains(':');
    let is_helper = is_ours || HELPER_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
    (!is_helper && !is_read_hold(key)).then_some(key)
}

/// Whether `key` belongs to one read hold: `{name}:uuid:number:rwlock_timeout:1`.
fn is_read_hold(key: &str) -> bool {
    let parts = key.rsplit_once(':');
    parts.is_some_and(|(start, number)| start.ends_with(":rwlock_timeout") && number.parse::<u64>().is_ok())
}

/// Whether the key is a lock or synchronizer, or is indistinguishable from one.
fn is_recognised(found: &Inspection) -> bool {
    let are_owners = || found.holders.iter().all(|holder| has_owner_shape(&holder.owner));
    match (found.kind, found.layout) {
        (Some(ObjectKind::Mutex), _) if found.cooldown.is_some() => true,
        (Some(ObjectKind::Mutex), Some(Layout::Plain)) => {
            let mut holders = found.holders.iter();
            holders.all(|holder| may_be_plain(&holder.owner, holder.time_left.is_some()))
        }
        // Only Redis has layouts. On etcd and ZooKeeper, the owner ids of other libraries have any shape.
        (Some(ObjectKind::Mutex | ObjectKind::RwLock), None) => true,
        (Some(ObjectKind::Mutex), _) => found.holders.len() == 1 && are_owners(),
        (Some(ObjectKind::RwLock), _) => are_owners() && found.holders.len() + found.waiting.len() > 0,
        (None | Some(ObjectKind::Other(_)), _) => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::name_of;

    #[test]
    fn helper_keys_are_skipped_and_fair_queues_yield_their_name() {
        for helper in [
            "lockkeeper_token:{x}",
            "lockkeeper_result:{x}:6f0a:1",
            "lockkeeper_number:order{7}",
            "redisson_lock_token:{x}",
            "redisson_lock_timeout:{x}",
            "redisson_unlock_latch:{x}:6f0a",
            "{x}:6f0a:1:rwlock_timeout:2",
            "lockkeeper_quarantine",
        ] {
            assert_eq!(name_of(helper), None, "{helper}");
        }
        assert_eq!(name_of("redisson_lock_queue:{x}"), Some("x"));
        assert_eq!(name_of("redisson_lock_queue:{orders}:42"), Some("{orders}:42"));
        for name in ["order:7", "lockkeeper_tests"] {
            assert_eq!(name_of(name), Some(name));
        }
    }
}
