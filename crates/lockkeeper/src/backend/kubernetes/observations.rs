//! Remembers when this process last saw each Lease change, which decides when its holder has expired.
//!
//! A Lease contains the time of its last renewal, but by the holder's wall clock. Comparing that with our own clock
//! would give two leaders as soon as the clocks differ. So a holder's time counts from the moment at which its latest
//! renewal *arrived here*. That is after the holder sent it, and the holder counts its deadline from the sending.
//!
//! The price is that a process which sees a Lease for the first time must wait for its whole duration.

use std::sync::Mutex;
use std::time::Duration;

use super::lease::LeaseObject;
use crate::base::clock::Moment;
use crate::base::lease::{DEFAULT_LEASE, MAX_LEASE};
use crate::base::lock;
use crate::base::random::HashMap;

/// How long the observation of an unused name is kept beyond the Lease's duration.
///
/// An observation must outlive the handle that made it. A caller may try again and again, each time with a new handle.
/// If each try started the wait anew, that caller would never see the Lease expire.
const KEEP_UNUSED: Duration = Duration::from_secs(60 * 60);

/// The latest version of a Lease that this process has seen.
#[derive(Clone, Debug)]
pub(super) struct ObservedLease {
    pub(super) lease: LeaseObject,
    /// When this process first saw the Lease's current field `spec`, which changes with each grant and renewal.
    changed_at: Moment,
    /// Until when the holder of a deleted Lease of the same name may still be working.
    reserved_until: Moment,
    last_seen: Moment,
}

impl ObservedLease {
    /// How long the holder has left. It is zero for a free Lease, and `None` for one that states no duration.
    pub(super) fn time_left(&self, now: Moment) -> Option<Duration> {
        match self.lease.holder() {
            Some(_) => Some(self.changed_at.plus(self.lease.duration()?).since(now)),
            None => Some(Duration::ZERO),
        }
    }

    /// How long a candidate must still wait before it takes the Lease. `None` if it must wait for a release.
    pub(super) fn busy_for(&self, now: Moment) -> Option<Duration> {
        Some(self.time_left(now)?.max(self.reserved_until.since(now)))
    }

    /// Adopts a newer state of the Lease. If its `uid` differs, the Lease was deleted and created again.
    fn replace(&mut self, lease: LeaseObject, now: Moment) {
        let was_deleted = !lease.has_same_uid(&self.lease);
        if was_deleted && self.lease.holder().is_some() {
            // The old holder may have renewed just before the deletion, and learns of it only at its next renewal. So
            // candidates must wait for its whole duration, even if the new Lease is free.
            let duration = self.lease.duration().unwrap_or(DEFAULT_LEASE).min(MAX_LEASE);
            self.reserved_until = self.reserved_until.max(now.plus(duration));
        }
        if was_deleted || !lease.has_same_spec(&self.lease) {
            self.changed_at = now;
        }
        self.lease = lease;
    }

    fn is_worth_keeping(&self, now: Moment) -> bool {
        let duration = self.lease.duration().unwrap_or_default();
        now < self.last_seen.max(self.reserved_until).plus(duration).plus(KEEP_UNUSED)
    }
}

/// The observations of one keeper, by name.
#[derive(Debug, Default)]
pub(super) struct LeaseObservations(Mutex<HashMap<String, ObservedLease>>);

impl LeaseObservations {
    pub(super) fn latest(&self, name: &str) -> Option<ObservedLease> {
        lock(&self.0).get(name).cloned()
    }

    /// The version of the [`latest`](Self::latest) observation.
    pub(super) fn version(&self, name: &str) -> Option<u64> {
        lock(&self.0).get(name).map(|observed| observed.lease.version)
    }

    /// Records a Lease that has arrived `now`. Returns the latest observation, and whether the holder has changed.
    ///
    /// Replies and watch events can overtake each other, so a lower version is normally ignored. But restoring etcd
    /// (the API server's database) from a backup lowers the versions for good. `version_at_send` tells the two cases
    /// apart. It is the [`version`](Self::version) from before the request, or `None` for a watch event. If it is still
    /// the latest, nothing has overtaken the reply, so even a lower version is accepted.
    pub(super) fn record(
        &self,
        name: &str,
        lease: LeaseObject,
        version_at_send: Option<u64>,
        now: Moment,
    ) -> (ObservedLease, bool) {
        let mut all = lock(&self.0);
        let Some(observed) = all.get_mut(name) else {
            // Forget the names that have long been unused. That visits all names, so it is done only at these sizes.
            if all.len().is_power_of_two() {
                all.retain(|_, observed| observed.is_worth_keeping(now));
            }
            let first = ObservedLease {
                lease,
                changed_at: now,
                reserved_until: Moment::ZERO,
                last_seen: now,
            };
            all.insert(name.to_owned(), first.clone());
            let has_new_holder = true;
            return (first, has_new_holder);
        };
        observed.last_seen = now;
        let is_newer = lease.version > observed.lease.version || version_at_send == Some(observed.lease.version);
        let has_new_holder = is_newer && lease.holder() != observed.lease.holder();
        if is_newer {
            observed.replace(lease, now);
        }
        (observed.clone(), has_new_holder)
    }
}
