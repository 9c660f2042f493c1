//! Knows the schedules of a keeper's running job loops, to warn of two that share a name.
//!
//! Such jobs share their mark too, so a run of one counts for the other. It is no error, because a job that gets a new
//! schedule has two loops for a moment.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::base::lock;
use crate::base::name::Name;
use crate::base::schedule::Schedule;

#[derive(Debug, Default)]
pub(super) struct JobLoops(Mutex<BTreeMap<Name, Vec<Schedule>>>);

impl JobLoops {
    /// Registers a loop until the returned value is dropped.
    pub(super) fn register<'a>(&'a self, name: &'a Name, schedule: &'a Schedule) -> Registration<'a> {
        let mut loops = lock(&self.0);
        let schedules = loops.entry(name.clone()).or_default();
        let has_conflict = schedules.iter().any(|other| other != schedule);
        schedules.push(schedule.clone());
        drop(loops);

        if has_conflict {
            tracing::warn!(%name, "two loops repeat one job on different schedules; give each job its own name");
        }
        Registration(self, name, schedule)
    }
}

pub(super) struct Registration<'a>(&'a JobLoops, &'a Name, &'a Schedule);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let Self(JobLoops(loops), name, schedule) = *self;
        let mut loops = lock(loops);
        let Some(schedules) = loops.get_mut(name) else { return };
        if let Some(index) = schedules.iter().position(|other| other == schedule) {
            schedules.swap_remove(index);
        }
        if schedules.is_empty() {
            loops.remove(name);
        }
    }
}
