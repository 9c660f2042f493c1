//! Knows the schedules of a keeper's running job loops, to warn of two that share a name.
//!
//! Such jobs share their mark too, so a run of one counts for the other. It is no error, because a job that gets a new
//! schedule has two loops for a moment.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Mutex;

use super::lock;
use crate::base::name::Name;
use crate::base::schedule::Schedule;

#[derive(Debug, Default)]
pub(crate) struct JobLoops(Mutex<BTreeMap<Name, Vec<Schedule>>>);

impl JobLoops {
    /// Registers a loop until the returned value is dropped.
    pub(crate) fn register<'a>(
        &'a self,
        name: &'a Name,
        schedule: &'a Schedule,
    ) -> DropGuard<(), impl FnOnce(()) + use<'a>> {
        let mut loops = lock(&self.0);
        let schedules = loops.entry(name.clone()).or_default();
        let has_conflict = schedules.iter().any(|other| other != schedule);
        schedules.push(schedule.clone());
        drop(loops);

        if has_conflict {
            tracing::warn!(%name, "two loops repeat one job on different schedules; give each job its own name");
        }
        DropGuard::new((), move |()| self.remove(name, schedule))
    }

    fn remove(&self, name: &Name, schedule: &Schedule) {
        let mut loops = lock(&self.0);
        let Some(schedules) = loops.get_mut(name) else { return };
        if let Some(index) = schedules.iter().position(|other| other == schedule) {
            schedules.swap_remove(index);
        }
        if schedules.is_empty() {
            loops.remove(name);
        }
    }
}
