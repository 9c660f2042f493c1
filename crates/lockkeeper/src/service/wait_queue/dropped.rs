//! Collects the releases of guards that are dropped in quick succession.
//!
//! Waking the keeper's thread costs about as much as a request. So after a drop that thread wakes by its timer, and sends
//! the releases that have collected meanwhile. A caller that locks the same name again cannot wait for that, and sends
//! the release from its own future. That future may stop being polled, so the release stays here until it is answered.

use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::WaitQueue;
use super::revocation::Revocation;
use crate::base::clock::Moment;
use crate::base::limits::NO_REPLY_AFTER;
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::engine::{Lane, Release};
use crate::service::hold::Hold;
use crate::service::{Core, OnDrop, lock};

/// How often the keeper's thread sends the collected releases.
const COLLECTION_INTERVAL: Duration = Duration::from_millis(1);

/// The collected releases of one keeper. `None` while no task comes back for them.
#[derive(Debug, Default)]
pub(crate) struct DroppedGuards(Mutex<Option<HashMap<Name, CollectedRelease>>>);

#[derive(Debug)]
struct CollectedRelease {
    revocation: Revocation,
    /// When a caller has sent it.
    sent: Option<Moment>,
}

impl CollectedRelease {
    /// Leaves the release to the keeper's thread.
    fn start(self) {
        match self.sent {
            Some(_) => self.revocation.after_fault().start(),
            None => self.revocation.start(),
        }
    }
}

impl DroppedGuards {
    /// Returns the step that releases this name, unless a caller has sent it already.
    fn send(&self, name: &Name, now: Moment) -> Option<Release> {
        let mut collected = lock(&self.0);
        let release = collected
            .as_mut()?
            .get_mut(name)
            .filter(|release| release.sent.is_none())?;
        release.sent = Some(now);
        Some(release.revocation.release.clone())
    }

    /// Removes a release, unless the keeper's thread has taken it over.
    fn remove(&self, step: &Release) -> Option<CollectedRelease> {
        match lock(&self.0).as_mut()?.entry(step.target.name.clone()) {
            Entry::Occupied(entry) if entry.get().revocation.release.owner == step.owner => Some(entry.remove()),
            _ => None,
        }
    }

    /// Removes the releases for the keeper's thread. If the collection is empty, ends it and returns `None`.
    fn take_due(&self, now: Moment) -> Option<Vec<CollectedRelease>> {
        let mut collected = lock(&self.0);
        collected.take_if(|collected| collected.is_empty());
        let is_due = |release: &CollectedRelease| release.sent.is_none_or(|sent| now.since(sent) >= NO_REPLY_AFTER);
        let due = collected.as_mut()?.extract_if(|_, release| is_due(release));
        Some(due.map(|(_, release)| release).collect())
    }
}

async fn collect(core: Weak<Core>) {
    while let Some(due) = core.upgrade().and_then(|core| core.dropped.take_due(core.clock_now())) {
        due.into_iter().for_each(CollectedRelease::start);
        tokio::time::sleep(COLLECTION_INTERVAL).await;
    }
}

impl WaitQueue {
    /// Releases the hold of a dropped guard. Only a mutex that no other caller is known to want may be collected.
    pub(super) fn release_dropped(self: &Arc<Self>, hold: &Hold) {
        let mut revocation = Revocation::of_hold(self, hold).in_order();
        let is_uncontended = revocation.release.may_skip_general_script() && !lock(&self.state).is_attempting();
        if !is_uncontended || self.core.executor.is_eager {
            return revocation.start();
        }
        revocation.announce();
        let release = CollectedRelease { revocation, sent: None };
        let mut collected = lock(&self.core.dropped.0);
        if collected.is_none() {
            self.core.executor.spawn(collect(Arc::downgrade(&self.core)));
        }
        let earlier = collected
            .get_or_insert_default()
            .insert(self.target.name.clone(), release);
        drop(collected);
        earlier.into_iter().for_each(CollectedRelease::start);
    }

    /// Sends the collected release of this name, if there is one. After a failure, the keeper's thread repeats it.
    pub(super) async fn send_collected(&self) {
        let (core, name) = (&self.core, &self.target.name);
        let Some(step) = core.dropped.send(name, core.clock_now()) else {
            return;
        };
        let failed = OnDrop::new(|| core.dropped.remove(&step).into_iter().for_each(CollectedRelease::start));
        let limit = core.settings.response_limit;
        if let Ok(answer) = core
            .send::<Release>(Lane::Foreground, name, step.clone().into(), limit)
            .await
        {
            failed.disarm();
            if let Some(release) = core.dropped.remove(&step) {
                release.revocation.follow(&answer);
            }
        }
    }
}
