//! Remembers when this process last saw each Lease change, to decide when the Lease's holder has expired.
//!
//! A Lease contains the time of its last renewal, but by the holder's wall clock. Comparing that with our own clock
//! could give two leaders if the clocks differ. So this process counts the Lease's duration on its own clock, from the
//! moment at which the latest renewal *arrived here*. The holder counts its deadline from when it *sent* that renewal,
//! which is earlier. So the holder has stopped before this process takes over.
//!
//! The price is that a process which sees a held Lease for the first time must wait for its whole duration, even if the
//! holder crashed long ago.
//!
//! An *observation* is what this process remembers of one Lease: its latest state, and when that was seen.

use std::sync::Mutex;
use std::time::Duration;

use super::lease::LeaseObject;
use crate::base::clock::Moment;
use crate::base::lease::{DEFAULT_LEASE, MAX_LEASE};
use crate::base::lock;
use crate::base::random::HashMap;

/// How long an observation is kept after its Lease was last seen, in addition to the Lease's duration.
///
/// An observation must outlive the handle that made it. A caller may try again and again, each time with a new handle.
/// If each try started the wait anew, that caller would never see the Lease expire.
const KEEP_UNUSED: Duration = Duration::from_hours(1);

/// The observation of one Lease: the latest version that this process has seen, and when.
#[derive(Clone, Debug)]
pub(super) struct ObservedLease {
    pub(super) lease: LeaseObject,
    /// When this process first saw the current content of the Lease. The content is Kubernetes' field `spec`, which
    /// changes with each grant and renewal.
    changed_at: Moment,
    /// Until when candidates must wait because an earlier Lease of this name was deleted while it was held. Its holder
    /// may be working until then.
    reserved_until: Option<Moment>,
    /// When a reply or a watch event last delivered the Lease, changed or not. This only decides when to forget it.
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
        let reserved_for = self.reserved_until.map_or(Duration::ZERO, |until| until.since(now));
        Some(self.time_left(now)?.max(reserved_for))
    }

    /// Adopts a newer state of the Lease. If its `uid` differs, the Lease was deleted and created again.
    ///
    /// A Lease with neither holder nor duration counts as deleted too. `kubectl replace` leaves such a Lease without
    /// the holder's knowledge, whereas a release by Lockkeeper or client-go states a duration.
    fn replace(&mut self, lease: LeaseObject, now: Moment) {
        let is_blank = lease.holder().is_none() && lease.duration().is_none();
        let was_deleted = is_blank || !lease.has_same_uid(&self.lease);
        if was_deleted && self.lease.holder().is_some() {
            // The old holder may have renewed just before the deletion, and learns of it only at its next renewal. So
            // candidates must wait for its whole duration, even if the new Lease is free.
            let duration = self.lease.duration().unwrap_or(DEFAULT_LEASE).min(MAX_LEASE);
            self.reserved_until = self.reserved_until.max(Some(now.plus(duration)));
        }

        if was_deleted || !lease.has_same_spec(&self.lease) {
            self.changed_at = now;
        }
        self.lease = lease;
    }

    fn is_worth_keeping(&self, now: Moment) -> bool {
        let duration = self.lease.duration().unwrap_or_default();
        let last_needed = self
            .reserved_until
            .map_or(self.last_seen, |until| until.max(self.last_seen));
        now < last_needed.plus(duration).plus(KEEP_UNUSED)
    }
}

/// How a Lease has reached this process.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseSource {
    Reply {
        /// The version that this keeper knew when it sent the request.
        version_at_send: Option<u64>,
    },
    WatchEvent,
}

pub(super) struct RememberedLease {
    pub(super) latest: ObservedLease,
    pub(super) has_new_holder: bool,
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

    /// Remembers a Lease that has arrived `now`.
    ///
    /// A Lease can arrive with a lower version than the remembered one, for two reasons:
    ///
    /// - A newer reply or watch event has overtaken it. It must then be ignored.
    /// - The API server's database, etcd, was restored from a backup, which lowers the versions for good. The Lease
    ///   must then be accepted.
    ///
    /// `version_at_send` tells the two apart. If that is still the remembered one, nothing has overtaken the reply, so
    /// it is accepted. A watch event has no request, so it counts only with a higher version.
    pub(super) fn remember(&self, name: &str, lease: LeaseObject, source: LeaseSource, now: Moment) -> RememberedLease {
        let mut all = lock(&self.0);
        let Some(observed) = all.get_mut(name) else {
            // A new name is added, so forget those that have long been unused. That visits all names, so to keep the
            // cost low it is done only when their number is a power of two.
            if all.len().is_power_of_two() {
                all.retain(|_, observed| observed.is_worth_keeping(now));
            }

            let first = ObservedLease {
                lease,
                changed_at: now,
                reserved_until: None,
                last_seen: now,
            };
            all.insert(name.to_owned(), first.clone());
            return RememberedLease {
                latest: first,
                has_new_holder: true,
            };
        };

        observed.last_seen = now;
        let is_newer = match source {
            LeaseSource::Reply { version_at_send } if version_at_send == Some(observed.lease.version) => true,
            _ => lease.version > observed.lease.version,
        };
        let has_new_holder = is_newer && lease.holder() != observed.lease.holder();
        if is_newer {
            observed.replace(lease, now);
        }

        RememberedLease {
            latest: observed.clone(),
            has_new_holder,
        }
    }
}
