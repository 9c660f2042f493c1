//! Remembers for a moment which mutexes are contended.
//!
//! The engine first tries cheap requests that work only on an uncontended mutex (`uncontended.rs`). On a contended one,
//! the general script has to follow, and the cheap request was a wasted round trip. So after any sign of contention,
//! the steps for that name go straight to the general scripts for a second.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;

/// How long a name counts as contended after a sign of contention.
///
/// A name that stays contended thus wastes only about one cheap request in this time.
const CONTENTION_TTL: Duration = Duration::from_secs(1);

/// The size of the table. Names are hashed into it, and a collision only sends a name to the general scripts.
const ENTRIES: u64 = 1_024;

/// For one server, the times until which steps skip the cheap requests.
pub(super) struct Contention {
    /// For each hash of a name, until when that name counts as contended.
    of_names: Vec<AtomicMoment>,
    /// The latest time in `of_names`. While no name is contended, it saves computing the hash.
    of_any_name: AtomicMoment,
    /// Until when all acquires skip the cheap script, whatever their name.
    of_all_acquires: AtomicMoment,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self {
            of_names: (0..ENTRIES).map(|_| AtomicMoment::default()).collect(),
            of_any_name: AtomicMoment::default(),
            of_all_acquires: AtomicMoment::default(),
        }
    }

    fn of(&self, name: &Name) -> &AtomicMoment {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name.stored());
        &self.of_names[usize::try_from(hash % ENTRIES).unwrap_or(0)]
    }

    /// Remembers that another client holds this name, or waits for it.
    pub(super) fn note(&self, name: &Name, now: Moment) {
        self.of_any_name.raise(now.plus(CONTENTION_TTL));
        self.of(name).raise(now.plus(CONTENTION_TTL));
    }

    /// Remembers that the cheap acquire script has declined for a reason that concerns all names.
    ///
    /// For example, that script uses the server's time as the fencing token. So it declines every request while the
    /// latest token is ahead of that time.
    pub(super) fn note_for_all_acquires(&self, now: Moment) {
        self.of_all_acquires.raise(now.plus(CONTENTION_TTL));
    }

    /// Whether an acquire of this name should skip the cheap script.
    pub(super) fn affects_acquire(&self, name: &Name, now: Moment) -> bool {
        now < self.of_all_acquires.get() || self.is_contended(name, now)
    }

    /// Whether another client has just held this name, or waited for it.
    pub(super) fn is_contended(&self, name: &Name, now: Moment) -> bool {
        now < self.of_any_name.get() && now < self.of(name).get()
    }

    #[cfg(test)]
    pub(super) fn forget(&self) {
        for until in self.of_names.iter().chain([&self.of_all_acquires]) {
            until.set(Moment::ZERO);
        }
    }
}
