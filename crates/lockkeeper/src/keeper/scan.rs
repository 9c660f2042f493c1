//! Every lock and synchronizer that matches a pattern.

use std::collections::{HashSet, VecDeque};

use futures_util::future::{BoxFuture, join_all};

use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::{has_owner_shape, may_be_plain};
use crate::base::pattern::Pattern;
use crate::engine::{Cursor, Inspection, Layout};
use crate::error::Error;

/// How many names are asked about at the same time.
const MAX_CONCURRENT_INSPECTIONS: usize = 16;

/// What the keys begin with that tell of a fair mutex while nobody holds it.
const FAIR_QUEUE_PREFIX: &str = "redisson_lock_queue:";

/// What Redisson's other keys begin with that belong to an object and are none themselves.
const HELPER_PREFIXES: [&str; 3] = [
    "redisson_lock_token:",
    "redisson_lock_timeout:",
    "redisson_unlock_latch:",
];

/// Locks and synchronizers, one after the other; made by [`Keeper::scan`].
#[derive(Debug)]
pub struct Scan {
    keeper: Keeper,
    pattern: Pattern,
    /// Which patterns are still to be walked through, the present one first, and how far that one is.
    passes: VecDeque<(Pattern, Cursor)>,
    names: VecDeque<Name>,
    found: VecDeque<Inspection>,
    seen: HashSet<Name>,
}

impl Keeper {
    /// Every lock and synchronizer whose name matches a glob pattern (`order:*`, `h[ae]llo`, `*`), with what the server knows of it.
    ///
    /// It walks through the keys in small steps (`SCAN`, never `KEYS`): of one server, of the master that sentinels name, of every
    /// master of a cluster, of the nodes of a quorum (a minority may be away), or of the embedded engine. Names come in no order, each once. Nothing is changed.
    ///
    /// **What that promises:** whatever is there all the time is met. What comes or goes meanwhile may be met or missed. If the master is
    /// replaced, or the masters of a cluster, the walk ends with an error, since it might miss something; while slots of a cluster
    /// move, what moves may be missed.
    ///
    /// **What is recognised**, by its layout, whoever made it:
    ///
    /// - a hash with an owner text `uuid:number`, as Redisson and Lockkeeper write it: a mutex, or a read-write lock by its mode;
    /// - a line of a fair mutex, though nobody holds that;
    /// - a text that ends, of at most 128 bytes without spaces: a plain mutex. Other software keeps such texts too, so have a pattern that
    ///   leaves them out;
    /// - a whole number that stays: a semaphore or a latch, or some other counter; see [`Inspection::kind`];
    /// - elections and barriers.
    ///
    /// Keys that belong to an object and are none themselves (tokens, lines, answers) are left out, and so are names that Lockkeeper
    /// would refuse. A hash that is larger than any lock is other software's data, and is not read. A lock that is free has no key, and so is
    /// not there.
    ///
    /// The user on the server needs `+scan`, which tells the names of all keys whatever the user's patterns are; see the guide's
    /// chapter on [security](crate::guide::security).
    ///
    /// Keys that begin with `lockkeeper_` and have a colon are Lockkeeper's own, and are left out.
    ///
    /// # Errors
    /// [`Error::Name`] for a pattern that is empty or too long.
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
        if !pattern.is_everything() {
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
    /// The next one, or `None` at the end.
    ///
    /// # Cancelling
    /// Dropping the future loses nothing: the next call goes on where this one was.
    ///
    /// # Errors
    /// [`Error::Unreachable`] and [`Error::Refused`]. After one that is retryable, calling again goes on, unless the masters were
    /// replaced: then a new scan is needed.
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

    /// Asks about the names that were met.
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

    /// Takes one step through the keys.
    fn list_page(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some((pattern, cursor)) = self.passes.front() else {
                return Ok(());
            };
            let core = &self.keeper.core;
            core.check_open()?;
            core.engine.settle();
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

/// Which object a key tells of; `None` if it is a helper, which tells of one that has a key of its own.
fn name_of(key: &str) -> Option<&str> {
    if let Some(name) = key.strip_prefix(FAIR_QUEUE_PREFIX) {
        let bare = name.strip_prefix('{').and_then(|name| name.strip_suffix('}'));
        return Some(bare.filter(|bare| !bare.contains(['{', '}'])).unwrap_or(name));
    }
    let is_ours = key == "lockkeeper_quarantine" || key.starts_with("lockkeeper_") && key.contains(':');
    let is_helper = is_ours || HELPER_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
    (!is_helper && !is_read_hold(key)).then_some(key)
}

/// Whether it is the key of one read hold: `{name}:uuid:number:rwlock_timeout:1`.
fn is_read_hold(key: &str) -> bool {
    let parts = key.rsplit_once(':');
    parts.is_some_and(|(start, number)| start.ends_with(":rwlock_timeout") && number.parse::<u64>().is_ok())
}

/// Whether a key is of a layout that only a lock or a synchronizer has, or one that cannot be told from it.
fn is_recognised(found: &Inspection) -> bool {
    let are_owners = || found.holders.iter().all(|holder| has_owner_shape(&holder.owner));
    match (found.kind, found.layout) {
        (Some(ObjectKind::Mutex), _) if found.cooldown.is_some() => true,
        (Some(ObjectKind::Mutex), Some(Layout::Plain)) => {
            let mut holders = found.holders.iter();
            holders.all(|holder| may_be_plain(&holder.owner, holder.time_left.is_some()))
        }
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
