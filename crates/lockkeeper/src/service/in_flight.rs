//! Tracks unfinished work, so that later calls and a closing keeper can wait for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, SetOnce};

use super::hold::AtomicMoment;
use super::{Core, OnDrop, lock};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Answer, Lane, NO_REPLY_AFTER, Release, Released, StepError, Target};

/// With this many releases pending, a direct attempt waits for one of them to end.
///
/// Each attempt can add one release. So the backlog stops growing, however fast callers abandon their calls.
const MAX_PENDING_RELEASES: usize = 4_096;

/// How many requests one [`CleanUpWindow`] has in flight.
const WINDOW_SIZE: usize = 256;

/// The releases that await their first reply, by name.
///
/// A release and the next attempt may use different connections, so the server may run them in either order. A direct
/// attempt therefore waits for all earlier releases of its name, whichever kind of object sent them. For example, a
/// writer waits for a reader that was just dropped.
#[derive(Debug, Default)]
pub(super) struct InFlightReleases {
    /// Lets attempts skip the map while it is empty.
    count: AtomicUsize,
    next_serial: AtomicU64,
    /// By name and serial number.
    releases: Mutex<BTreeMap<(Name, u64), Arc<ReleaseEvents>>>,
    /// Admits the attempts that wait because of [`MAX_PENDING_RELEASES`].
    room: Notify,
    /// Since when releases have been pending without any reply.
    pub(super) silent_since: AtomicMoment,
}

#[derive(Debug, Default)]
struct ReleaseEvents {
    awaited: SetOnce<()>,
    ended: SetOnce<()>,
}

impl InFlightReleases {
    /// Registers a release until the returned value is dropped.
    pub(super) fn begin(self: &Arc<Self>, target: &Arc<Target>, now: Moment) -> PendingRelease {
        let (serial, events) = (self.next_serial.fetch_add(1, Ordering::AcqRel), Arc::default());
        lock(&self.releases).insert((target.name.clone(), serial), Arc::clone(&events));
        if self.count.fetch_add(1, Ordering::AcqRel) == 0 {
            self.silent_since.set(now);
        }
        PendingRelease {
            all: Arc::clone(self),
            target: Arc::clone(target),
            serial,
            events,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Waits until a direct attempt on the target may be sent.
    pub(super) async fn admit(&self, target: &Target) {
        let room = self.room.notified();
        if self.count.load(Ordering::Acquire) >= MAX_PENDING_RELEASES {
            room.await;
        }
        self.settled(target).await;
    }

    /// Waits for the releases of the target's name that are pending now.
    pub(super) async fn settled(&self, target: &Target) {
        let before = self.next_serial.load(Ordering::Acquire);
        // The latest usually ends last. So a caller keeps no list, and is woken seldom.
        while let Some(release) = self.latest(&target.name, before) {
            let _ = release.awaited.set(());
            release.ended.wait().await;
        }
    }

    fn latest(&self, name: &Name, before: u64) -> Option<Arc<ReleaseEvents>> {
        let releases = lock(&self.releases);
        let (_, events) = releases.range((name.clone(), 0)..(name.clone(), before)).next_back()?;
        Some(Arc::clone(events))
    }
}

/// One of the [`InFlightReleases`]. Dropping it ends the release.
pub(super) struct PendingRelease {
    all: Arc<InFlightReleases>,
    target: Arc<Target>,
    serial: u64,
    events: Arc<ReleaseEvents>,
}

impl PendingRelease {
    /// Waits until a caller waits for this release.
    pub(super) async fn awaited(&self) {
        self.events.awaited.wait().await;
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        lock(&self.all.releases).remove(&(self.target.name.clone(), self.serial));
        let _ = self.events.ended.set(());
        match self.all.count.fetch_sub(1, Ordering::AcqRel) {
            ..MAX_PENDING_RELEASES => {}
            MAX_PENDING_RELEASES => self.all.room.notify_waiters(),
            _ => self.all.room.notify_one(),
        }
    }
}

/// Limits the clean-up requests in flight.
///
/// Sent all at once, a burst would delay the renewals and acquires on its connection. Its own requests would time out
/// too, and each retry would lengthen the delay.
#[derive(Debug)]
pub(super) struct CleanUpWindow(Semaphore);

impl CleanUpWindow {
    pub(super) const fn new() -> Self {
        Self(Semaphore::const_new(WINDOW_SIZE))
    }

    /// Makes a request when the window has room, or as soon as it is `urgent`.
    pub(super) async fn run<'a, T>(
        &self,
        core: &Core,
        urgent: impl Future<Output = ()>,
        request: impl FnOnce() -> BoxFuture<'a, T>,
    ) -> T {
        // Unlike `acquire`, this never yields for tokio's budget.
        let slot = match self.0.try_acquire() {
            Ok(slot) => Some(slot),
            Err(_) => tokio::select! {
                biased;
                slot = self.0.acquire() => slot.ok(),
                () = urgent => None,
            },
        };
        let mut request = request();
        if let Some(reply) = core
            .timeout_at(core.clock_now().plus(NO_REPLY_AFTER), &mut request)
            .await
        {
            return reply;
        }
        // The requests to a silent shard must not keep those to other shards waiting.
        drop(slot);
        request.await
    }
}

/// Counts running background tasks.
#[derive(Debug, Default)]
pub(crate) struct TaskCount {
    count: Mutex<usize>,
    idle: Notify,
    /// Like `idle`, for threads that wait without a runtime.
    idle_blocking: Condvar,
    /// Whether a thread has ever waited there. Notifying a `Condvar` is a system call even without waiters.
    has_blocked: AtomicBool,
}

impl TaskCount {
    /// Counts a task until the returned value is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> OnDrop<impl FnOnce() + use<>> {
        *lock(&self.count) += 1;
        let tasks = Arc::clone(self);
        OnDrop::new(move || {
            let mut count = lock(&tasks.count);
            *count -= 1;
            if *count == 0 {
                drop(count);
                tasks.idle.notify_waiters();
                if tasks.has_blocked.load(Ordering::Acquire) {
                    tasks.idle_blocking.notify_all();
                }
            }
        })
    }

    pub(crate) fn running(&self) -> usize {
        *lock(&self.count)
    }

    /// Blocks the thread until no task is running, at most for `limit`.
    pub(crate) fn wait_blocking(&self, limit: Duration) {
        let count = lock(&self.count);
        self.has_blocked.store(true, Ordering::Release);
        drop(self.idle_blocking.wait_timeout_while(count, limit, |count| *count > 0));
    }

    /// Waits until no task is running.
    pub(crate) async fn settled(&self) {
        loop {
            let idle = self.idle.notified();
            if *lock(&self.count) == 0 {
                return;
            }
            idle.await;
        }
    }
}

impl Core {
    /// Sends a release, and notes that the server has replied.
    pub(super) async fn send_release(
        &self,
        lane: Lane,
        step: Release,
        limit: Duration,
    ) -> Result<Answer<Released>, StepError> {
        let answer = self.engine.ask(lane, step, limit).await?;
        self.releases.silent_since.set(self.clock_now());
        Ok(answer)
    }
}
