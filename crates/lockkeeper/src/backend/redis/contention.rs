//! Remembers for a moment where the cheap requests for an uncontended mutex would be wasted.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;

/// How long a sign of contention counts. A busy name wastes at most one request in this time.
const CONTENTION_TTL: Duration = Duration::from_secs(1);

/// Names share this many entries by their hash. A collision only makes a name take the general scripts.
const ENTRIES: u64 = 1_024;

/// Until when the steps on one server go straight to the general scripts.
pub(super) struct Contention {
    of_names: Vec<AtomicMoment>,
    /// The latest of `of_names`, which saves the hash while no name is contended.
    of_any_name: AtomicMoment,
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

    /// Records that another client holds this name, or waits for it.
    pub(super) fn note(&self, name: &Name, now: Moment) {
        self.of_any_name.raise(now.plus(CONTENTION_TTL));
        self.of(name).raise(now.plus(CONTENTION_TTL));
    }

    /// Records that the small script declines every name, as it does while the mark is ahead of the server's clock.
    pub(super) fn note_for_all_acquires(&self, now: Moment) {
        self.of_all_acquires.raise(now.plus(CONTENTION_TTL));
    }

    pub(super) fn affects_acquire(&self, name: &Name, now: Moment) -> bool {
        now < self.of_all_acquires.get() || self.affects_release(name, now)
    }

    pub(super) fn affects_release(&self, name: &Name, now: Moment) -> bool {
        now < self.of_any_name.get() && now < self.of(name).get()
    }

    #[cfg(test)]
    pub(super) fn forget(&self) {
        let entries = self.of_names.iter().chain([&self.of_all_acquires]);
        entries.for_each(|until| until.set(Moment::ZERO));
    }
}
