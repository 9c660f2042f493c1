//! The order of one keeper's waiters, which decides who polls.
//!
//! A waiter polls in case its watch has missed an event. The polls of thousands would crowd out the hand-offs, so only
//! the first waiters of a name poll often. The others cannot be granted before they have moved up.
//!
//! Readers have no place, because any number of them can be granted at once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::backend::session::snapshot::{Entry, SHORT_QUEUE};
use crate::base::lock;
use crate::base::name::Name;

/// The name, position and key of a waiter's entry.
type PlaceKey = (Name, i64, String);

/// The places of all waiters of a keeper.
#[derive(Clone, Debug, Default)]
pub(in crate::backend::session) struct WaiterPlaces(Arc<Mutex<BTreeSet<PlaceKey>>>);

impl WaiterPlaces {
    pub(super) fn take(&self, name: &Name, entry: &Entry) -> WaiterPlace {
        let key = (name.clone(), entry.position, entry.key.clone());
        lock(&self.0).insert(key.clone());
        WaiterPlace { all: self.clone(), key }
    }
}

/// The place of one waiter. Dropping it moves the later ones up.
pub(super) struct WaiterPlace {
    all: WaiterPlaces,
    key: PlaceKey,
}

impl WaiterPlace {
    /// Whether a whole short queue of this keeper's waiters is ahead.
    pub(super) fn is_far_back(&self) -> bool {
        let all = lock(&self.all.0);
        let ahead = all.range(..&self.key).nth_back(SHORT_QUEUE - 1);
        ahead.is_some_and(|(name, ..)| *name == self.key.0)
    }
}

impl Drop for WaiterPlace {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.key);
    }
}
