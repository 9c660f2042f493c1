use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::engine::{ObjectSpec, Target};

type Object = (&'static ObjectSpec, Arc<str>);

/// What a keeper has for each object, for as long as somebody uses it.
#[derive(Debug)]
pub(crate) struct Registry<T> {
    /// The one that all share.
    shared: Mutex<HashMap<Object, Weak<T>>>,
    /// Those of one user each, by their serial numbers.
    separate: Mutex<HashMap<u64, Weak<T>>>,
    last_serial: AtomicU64,
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self {
            shared: Mutex::default(),
            separate: Mutex::default(),
            last_serial: AtomicU64::new(0),
        }
    }
}

impl<T> Registry<T> {
    pub(super) fn get_or_make(
        &self,
        kind: &'static ObjectSpec,
        name: &Arc<str>,
        make: impl FnOnce() -> Arc<T>,
    ) -> Arc<T> {
        let mut shared = lock(&self.shared);
        let key = (kind, Arc::clone(name));
        if let Some(entry) = shared.get(&key).and_then(Weak::upgrade) {
            return entry;
        }
        let entry = make();
        shared.insert(key, Arc::downgrade(&entry));
        entry
    }

    pub(super) fn make(&self, make: impl FnOnce(u64) -> Arc<T>) -> Arc<T> {
        let serial = self.last_serial.fetch_add(1, Ordering::Relaxed) + 1;
        let entry = make(serial);
        lock(&self.separate).insert(serial, Arc::downgrade(&entry));
        entry
    }

    /// Forgets an entry that nobody uses any more. Its serial number is 0 if it was shared.
    pub(super) fn forget(&self, target: &Target, serial: u64) {
        if serial > 0 {
            lock(&self.separate).remove(&serial);
            return;
        }
        let mut shared = lock(&self.shared);
        let key = (target.spec, Arc::clone(target.name.text()));
        // A new one may have taken the place while the old one was going.
        if shared.get(&key).is_some_and(|entry| entry.strong_count() == 0) {
            shared.remove(&key);
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<T>> {
        let mut all: Vec<_> = lock(&self.shared).values().filter_map(Weak::upgrade).collect();
        all.extend(lock(&self.separate).values().filter_map(Weak::upgrade));
        all
    }
}

fn lock<T>(entries: &Mutex<T>) -> MutexGuard<'_, T> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}
