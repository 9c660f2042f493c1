//! The *drain*: the first phase of closing, in which running jobs and carried work may finish.
//!
//! Such work registers here before it starts. Once `close` has been called, new work starts only in two cases:
//!
//! - Work that is itself draining starts it.
//! - It is carried, and work from before `close` still runs. That work may have spawned the caller and be waiting for
//!   it, which the keeper cannot see.
//!
//! Other work is rejected, or consumers that carry in a loop would never let the drain end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, SetOnce};

use super::hold::Hold;
use super::wait_queue::GuardInner;
use super::{Core, lock};
use crate::error::Error;

tokio::task_local! {
    /// The drains that wait for the code that is being polled.
    static WAITING_DRAINS: Vec<Arc<Drain>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkKind {
    JobRun,
    Carried,
}

/// The work for which one keeper waits when it closes.
#[derive(Debug, Default)]
pub(crate) struct Drain {
    begun: SetOnce<()>,
    state: Mutex<DrainState>,
    work_ended: Notify,
}

#[derive(Debug, Default)]
struct DrainState {
    last_serial: u64,
    last_serial_before_close: u64,
    running: BTreeMap<u64, (WorkKind, Arc<Hold>)>,
}

impl Drain {
    /// Restricts new work from now on. Returns true the first time.
    pub(crate) fn begin(&self) -> bool {
        self.begun.set(()).is_ok()
    }

    /// Waits until `close` is called.
    pub(crate) async fn begins(&self) {
        self.begun.wait().await;
    }

    pub(crate) fn check_not_begun(&self) -> Result<(), Error> {
        self.begun.get().map_or(Ok(()), |()| Err(Error::Closed))
    }

    /// Whether the caller is part of work that this drain waits for. A task that the work has spawned is not.
    pub(crate) fn waits_for_caller(self: &Arc<Self>) -> bool {
        WAITING_DRAINS.try_with(|drains| self.is_among(drains)).unwrap_or(false)
    }

    pub(crate) fn count(&self, wanted: WorkKind) -> usize {
        let state = lock(&self.state);
        state.running.values().filter(|(kind, _)| *kind == wanted).count()
    }

    /// The names of the locks whose work is still awaited.
    pub(crate) fn awaited_names(&self) -> BTreeSet<String> {
        let state = lock(&self.state);
        state.live_holds().map(|hold| hold.target().name.to_string()).collect()
    }

    fn is_among<'a>(self: &Arc<Self>, drains: impl IntoIterator<Item = &'a Arc<Self>>) -> bool {
        drains.into_iter().any(|drain| Arc::ptr_eq(drain, self))
    }

    fn admit(self: &Arc<Self>, kind: WorkKind, hold: &Arc<Hold>) -> Result<DrainEntry, Error> {
        // The check is made under the lock, so a closing keeper either finds this work or keeps it from starting.
        let mut state = lock(&self.state);
        let serial = state.last_serial + 1;
        match self.check_not_begun() {
            Ok(()) => state.last_serial_before_close = serial,
            Err(_) if self.waits_for_caller() => {}
            Err(_) if kind == WorkKind::Carried && state.has_work_from_before_close() => {}
            Err(closed) => return Err(closed),
        }

        state.last_serial = serial;
        state.running.insert(serial, (kind, Arc::clone(hold)));
        Ok(DrainEntry {
            drain: Arc::clone(self),
            serial,
        })
    }
}

impl DrainState {
    fn has_work_from_before_close(&self) -> bool {
        let mut earlier = self.running.range(..=self.last_serial_before_close);
        earlier.any(|(_, (_, hold))| hold.is_live())
    }

    fn live_holds(&self) -> impl Iterator<Item = &Arc<Hold>> {
        self.running
            .values()
            .map(|(_, hold)| hold)
            .filter(|hold| hold.is_live())
    }
}

impl Core {
    /// Waits until all registered work has ended, or has lost its lock.
    ///
    /// Work that blocks its thread never notices a loss, so this reads the deadlines itself.
    pub(crate) async fn drained(&self) {
        loop {
            let work_ended = self.drain.work_ended.notified();
            let Some(hold) = lock(&self.drain.state).live_holds().next().cloned() else {
                return;
            };

            if !hold.is_lost(self.now()) {
                tokio::select! {
                    biased;
                    () = work_ended => {}
                    () = hold.marked_lost() => {}
                    () = self.sleep_until(hold.deadline()) => {}
                }
            }
        }
    }
}

struct DrainEntry {
    drain: Arc<Drain>,
    serial: u64,
}

impl Drop for DrainEntry {
    fn drop(&mut self) {
        let _work = lock(&self.drain.state).running.remove(&self.serial);
        self.drain.work_ended.notify_waiters();
    }
}

/// Makes closing keepers wait until it is dropped. A set of locks can span several keepers, and has an entry in each.
#[must_use = "a closing keeper waits only while this exists"]
pub(crate) struct RunningWork(Vec<DrainEntry>);

impl RunningWork {
    /// Registers work that is about to start under `guards`. Fails if one of their keepers is closing.
    pub(crate) fn admit(kind: WorkKind, guards: &[Arc<GuardInner>]) -> Result<Self, Error> {
        let mut work = Self(Vec::new());
        for guard in guards {
            let drain = &guard.core().drain;
            if !drain.is_among(work.drains()) {
                work.0.push(drain.admit(kind, &guard.hold)?);
            }
        }
        Ok(work)
    }

    /// The scope for this work. It includes that of the caller, which usually waits for the work.
    pub(crate) fn scope(&self) -> WorkScope {
        let mut drains = WAITING_DRAINS.try_get().unwrap_or_default();
        drains.retain(|drain| !drain.is_among(self.drains()));
        drains.extend(self.drains().cloned());
        WorkScope(drains)
    }

    fn drains(&self) -> impl Iterator<Item = &Arc<Drain>> {
        self.0.iter().map(|entry| &entry.drain)
    }
}

/// Marks a future as part of some [`RunningWork`], for [`Drain::waits_for_caller`].
pub(crate) struct WorkScope(Vec<Arc<Drain>>);

impl WorkScope {
    pub(crate) fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        WAITING_DRAINS.scope(self.0, work)
    }
}
