//! Tracks unfinished work, so that other code can wait for it.
//!
//! - [`InFlightReleases`] has the keeper's unanswered releases. An attempt to acquire a name, or a query of it, first
//!   waits for those of that name.
//! - A [`TaskCount`] counts background tasks. A closing keeper waits until they have ended.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, SetOnce};

use super::{Core, lock};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::task::notified_until;
use crate::engine::Target;

/// The releases that await their first reply, by name. Later retries of a release are not tracked.
///
/// A release and the next attempt to acquire may use different connections, so the server may run them in either order.
/// A caller that drops a guard and calls `try_lock` could then find the lock busy with its own old hold. A direct
/// attempt therefore waits for all earlier releases of its name.
///
/// The releases are listed by name and not by target, because two kinds of hold can share a name. For example, a writer
/// must wait for the release of a read guard that was just dropped.
#[derive(Debug, Default)]
pub(super) struct InFlightReleases {
    next_serial: AtomicU64,
    /// The key is the name and a serial number, which gives the order in which the releases began.
    releases: Mutex<BTreeMap<(Name, u64), Arc<ReleaseEvents>>>,
}

#[derive(Debug)]
struct ReleaseEvents {
    /// When attempts stop waiting for this release.
    overdue: Option<Moment>,
    ended: SetOnce<()>,
}

impl InFlightReleases {
    /// Registers a release until the returned value is dropped.
    ///
    /// Attempts wait for the release only until `overdue`. An `unlock` sends its release from the caller's future. If
    /// the caller keeps that future but never polls it again, the registration stays, and would otherwise block the
    /// name forever.
    pub(super) fn begin(self: &Arc<Self>, target: &Arc<Target>, overdue: Option<Moment>) -> PendingRelease {
        let serial = self.next_serial.fetch_add(1, Ordering::AcqRel);
        let events = Arc::new(ReleaseEvents {
            overdue,
            ended: SetOnce::new(),
        });
        lock(&self.releases).insert((target.name.clone(), serial), Arc::clone(&events));

        PendingRelease {
            all: Arc::clone(self),
            target: Arc::clone(target),
            serial,
            events,
        }
    }

    /// Whether a release of this name is in flight.
    pub(super) fn includes(&self, name: &Name) -> bool {
        self.latest(name, u64::MAX).is_some()
    }

    /// The latest release of this name whose serial number is below `before`.
    fn latest(&self, name: &Name, before: u64) -> Option<(u64, Arc<ReleaseEvents>)> {
        let releases = lock(&self.releases);
        let ((_, serial), events) = releases.range((name.clone(), 0)..(name.clone(), before)).next_back()?;
        Some((*serial, Arc::clone(events)))
    }
}

impl Core {
    /// Lets the pending releases of a name go first, so that a query does not find the hold of a dropped guard.
    ///
    /// If a release is lost, the query still has half of its time.
    pub(crate) async fn let_releases_pass(&self, name: &Name) {
        if self.releases.includes(name) {
            let timeout = self.settings.response_timeout.min(self.settings.unreachable_after) / 2;
            Box::pin(self.timeout_at(self.now().plus(timeout), self.wait_for_releases(name))).await;
        }
    }

    /// Waits for the releases of a name that are pending now. It ignores those that begin later.
    pub(super) async fn wait_for_releases(&self, name: &Name) {
        let mut before = self.releases.next_serial.load(Ordering::Acquire);
        // Go from the newest release to the oldest. The newest usually ends last, so the others are gone by then, and
        // the caller is woken only once.
        while let Some((serial, release)) = self.releases.latest(name, before) {
            self.timeout_at(release.overdue, release.ended.wait()).await;
            before = serial;
        }
    }
}

/// The registration of one release in [`InFlightReleases`]. Dropping it wakes the attempts that wait for the release.
pub(super) struct PendingRelease {
    all: Arc<InFlightReleases>,
    target: Arc<Target>,
    serial: u64,
    events: Arc<ReleaseEvents>,
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        lock(&self.all.releases).remove(&(self.target.name.clone(), self.serial));
        let _ = self.events.ended.set(());
    }
}

/// Counts running background tasks.
#[derive(Debug, Default)]
pub(crate) struct TaskCount {
    count: Mutex<usize>,
    idle: Notify,
}

impl TaskCount {
    /// Counts a task until the returned value is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> DropGuard<(), impl FnOnce(()) + use<>> {
        *lock(&self.count) += 1;
        let tasks = Arc::clone(self);
        DropGuard::new((), move |()| {
            let mut count = lock(&tasks.count);
            *count -= 1;
            if *count == 0 {
                drop(count);
                tasks.idle.notify_waiters();
            }
        })
    }

    pub(crate) fn running(&self) -> usize {
        *lock(&self.count)
    }

    /// Waits until no task is running.
    pub(crate) async fn wait_until_idle(&self) {
        notified_until(&self.idle, || self.running() == 0).await;
    }
}
