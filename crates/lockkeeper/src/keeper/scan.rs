//! Lists the locks and synchronizers whose names match a pattern.
//!
//! A scan alternates between two phases. It asks the engine for a page of names, and then inspects those names in
//! batches. The inspection shows which of them are objects, and the scan skips all others.

use std::collections::VecDeque;

use futures_util::future::BoxFuture;

use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::{MARK_SUFFIX, Name};
use crate::base::pattern::Pattern;
use crate::base::random::HashSet;
use crate::base::task::join_all;
use crate::engine::{Cursor, Inspection, StepError, Waiters};
use crate::error::Error;

/// The number of names that are inspected concurrently.
const MAX_CONCURRENT_INSPECTIONS: usize = 16;

/// An async iterator over locks and synchronizers, created by [`Keeper::scan`].
#[derive(Debug)]
#[must_use = "a scan does nothing until `next` is called"]
pub struct Scan {
    keeper: Keeper,
    /// Matches stored names, so it starts with the keeper's prefix.
    pattern: Pattern,
    /// The position of the next page of names, or `None` after the last page.
    cursor: Option<Cursor>,
    /// The names that are listed, but not inspected yet.
    names: VecDeque<Name>,
    /// The objects that are inspected, but not returned yet.
    found: VecDeque<Inspection>,
    /// All names so far. The engine may list a name more than once.
    seen: HashSet<Name>,
}

impl Keeper {
    /// Lists and inspects the objects whose names match a glob pattern.
    ///
    /// Patterns look like `order:*`, `h[ae]llo` or `*`. The scan changes nothing. On Redis it uses `SCAN` with small
    /// pages, never `KEYS`. It works on every deployment, covering all masters of a cluster and all nodes of a quorum
    /// (a minority may be down). Each name is returned once, in no particular order.
    ///
    /// A keeper with a [prefix](crate::guide::connecting#lock-names) lists only the names under it. Neither the pattern
    /// nor the results contain the prefix.
    ///
    /// # What it promises
    /// An object that exists throughout the scan is returned. An object that is created or removed meanwhile may be
    /// missed, and so may one whose cluster slot is migrating. After a failover with Sentinel or in a cluster, the scan
    /// returns an error if it might miss objects. Behind a single address, it cannot notice a failover or a restart.
    ///
    /// # What it recognises
    /// On Redis, objects are recognised by their layout, regardless of which client created them:
    ///
    /// - A hash with an owner id `uuid:number`, as written by Redisson and Lockkeeper, is a mutex. With a `mode` field
    ///   it is a read-write lock.
    /// - A fair mutex with a queue is listed even while it has no holder.
    /// - A string with one of Lockkeeper's owner ids is a mutex in the plain layout.
    /// - An integer is a semaphore or a latch if its [kind is known](Inspection::kind).
    /// - Elections and barriers have their own layouts.
    ///
    /// Other strings are *foreign*: they may be another library's locks, or just the application's data. They are
    /// listed only [on request](Scan::include_foreign). The scan skips helper keys (tokens, queues, idempotency keys)
    /// and invalid names. It does not read hashes that are too large to be locks. A free lock has no key, so it is not
    /// listed. A job with a mark or failed tries is listed between its runs too.
    ///
    /// The Redis user needs `+scan`, which reveals all key names regardless of the user's key patterns. The scan fails
    /// if it matches a key that the user may not read. See the guide's chapter on [security](crate::guide::security).
    ///
    /// On etcd and ZooKeeper, the scan covers the names directly below the URL's path. It also finds locks created by
    /// `etcdctl`, Go's `concurrency` package, Curator and kazoo there. On PostgreSQL, it covers the names in
    /// Lockkeeper's schema, and does not list advisory locks. On Kubernetes, it finds the Leases in the namespace that
    /// have a holder, and needs the `list` verb.
    ///
    /// On Redis, keys that start with `lockkeeper_` and contain a colon count as helper keys.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a pattern that is empty or too long.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// use lockkeeper::{Keeper, ObjectKind};
    ///
    /// let keeper = Keeper::embedded();
    /// let guard = keeper.mutex("lock:order:7").lock().await?;
    /// let mut scan = keeper.scan("lock:order:*")?;
    /// while let Some(found) = scan.next().await? {
    ///     assert_eq!((found.name.as_str(), found.kind), ("lock:order:7", Some(ObjectKind::Mutex)));
    /// }
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn scan(&self, pattern: impl AsRef<str>) -> Result<Scan, Error> {
        let pattern = Pattern::new(pattern.as_ref())?.under(&self.core.settings.prefix);
        Ok(Scan {
            keeper: self.clone(),
            pattern,
            cursor: Some(Cursor::default()),
            names: VecDeque::new(),
            found: VecDeque::new(),
            seen: HashSet::default(),
        })
    }
}

impl Scan {
    /// Sets whether the scan also lists [foreign](Inspection::is_foreign) strings on Redis. By default it does not.
    ///
    /// The scan then reports a string as a mutex in the plain layout if it has an expiry, and looks like another
    /// library's owner id. Such an id has at most 128 bytes and no whitespace, or is 20 random bytes. An integer
    /// without an expiry is an [`ObjectKind::Number`]. Cache entries and counters look the same, so choose a pattern
    /// that excludes them. Call this before [`next`](Self::next).
    ///
    /// # Examples
    /// ```
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let with_those_of_rslock = keeper.scan("lock:*")?.include_foreign(true);
    /// # drop(with_those_of_rslock); Ok::<(), lockkeeper::Error>(())
    /// ```
    pub const fn include_foreign(mut self, is_wanted: bool) -> Self {
        self.pattern.includes_foreign = is_wanted;
        self
    }

    /// Returns the next object, or `None` at the end of the scan.
    ///
    /// # Cancel safety
    /// Nothing is lost. The next call continues from the same position.
    ///
    /// # Errors
    /// [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`], [`Error::Tls`] and [`Error::Closed`]. After a
    /// [retryable](Error::is_retryable) error, call again to continue. If that error reported a failover, the scan
    /// starts over on the new master, and skips the names that it has already listed.
    pub async fn next(&mut self) -> Result<Option<Inspection>, Error> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Ok(Some(found));
            }
            if !self.names.is_empty() {
                self.inspect_batch().await?;
            } else if let Some(cursor) = self.cursor.clone() {
                self.list_page(cursor).await?;
            } else {
                return Ok(None);
            }
        }
    }

    #[inline]
    fn inspect_batch(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let count = self.names.len().min(MAX_CONCURRENT_INSPECTIONS);
            let batch = self.names.iter().take(count);
            let found = join_all(batch.map(|name| self.keeper.inspect_name(name.clone(), Waiters::All))).await;
            let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;

            // Remove the names only after all inspections have succeeded. After an error or a cancellation, the next
            // call then inspects the same batch again.
            self.names.drain(..count);

            for found in found {
                let is_object = !matches!(found.kind, None | Some(ObjectKind::Other(_))) && !found.may_be_data;
                let is_wanted = self.pattern.includes_foreign || !found.is_foreign();
                if is_object && is_wanted {
                    self.found.push_back(found);
                }
            }
            Ok(())
        })
    }

    #[inline]
    fn list_page(&mut self, cursor: Cursor) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let core = &self.keeper.core;
            core.check_open()?;

            let timeout = core.settings.response_timeout;
            let page = core.engine.list(cursor, &self.pattern, timeout).await;
            if page.as_ref().is_err_and(|error| *error == StepError::master_replaced()) {
                self.cursor = Some(Cursor::default());
            }
            let (names, next) = page.map_err(|error| StepError::none(error.cause).into_nameless_error("listing"))?;
            self.cursor = next;

            for name in names {
                // A job that has never succeeded has nothing but the record of its tries.
                let name = name.trim_end_matches(MARK_SUFFIX);
                if self.pattern.matches(name)
                    && let Some(name) = name.strip_prefix(core.settings.prefix.as_str())
                    && let Ok(name) = core.name(name)
                    && self.seen.insert(name.clone())
                {
                    self.names.push_back(name);
                }
            }
            Ok(())
        })
    }
}
