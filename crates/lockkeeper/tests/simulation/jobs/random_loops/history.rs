//! The oracle of the random simulation of loops.
//!
//! The work runs in tasks whose panics a loop would hide, so its faults are collected here.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{JOBS, Tenant};
use crate::fixture::secs;

pub(super) const CHECK_INTERVAL: Duration = secs(1);

/// Enough for all requests between two runs, and less than the shortest pause.
const PROMPTLY: Duration = secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Debug)]
struct Try {
    number: u32,
    end: Option<End>,
}

/// Work that is running, or the task that it has left with a view.
struct Running {
    replica: usize,
    tenant: usize,
    number: u32,
    /// Whether its view has outlasted the lock. Only its own loop then still waits for it.
    is_overdue: bool,
}

struct Replica {
    slots: Option<usize>,
    closing_since: Option<Instant>,
}

#[derive(Default)]
pub(super) struct History {
    /// The tries of the latest scheduled time, for each tenant.
    tries: [Vec<Try>; JOBS],
    running: Vec<Running>,
    replicas: BTreeMap<usize, Replica>,
    /// When a replica has counted a try of a tenant, whose work has not started yet.
    counted: BTreeMap<(usize, usize), Instant>,
    /// Since when each tenant's healthy job could have started.
    idle_since: [Option<Instant>; JOBS],
    pub(super) faults: Vec<String>,
}

impl History {
    pub(super) fn note_deployment(&mut self, replica: usize, slots: Option<usize>) {
        let closing_since = None;
        self.replicas.insert(replica, Replica { slots, closing_since });
    }

    pub(super) fn note_close(&mut self, replica: usize) {
        self.replicas.get_mut(&replica).unwrap().closing_since = Some(Instant::now());
    }

    pub(super) fn note_count(&mut self, replica: usize, tenant: usize) {
        self.counted.entry((replica, tenant)).or_insert_with(Instant::now);
    }

    /// Returns how many tries have failed before this one.
    pub(super) fn note_start(&mut self, replica: usize, tenant: Tenant, number: u32) -> u32 {
        let is_rival =
            |other: &Running| other.tenant == tenant.number && (!other.is_overdue || other.replica == replica);
        if self.running.iter().any(is_rival) {
            self.faults.push(format!("two workers of {tenant:?}"));
        }
        if !self.has_free_slot(replica) {
            self.faults.push(format!("replica {replica} has exceeded its limit"));
        }
        if let Some(since) = self.replicas[&replica].closing_since
            && !(tenant.is_at_most_once && since.elapsed() < PROMPTLY)
        {
            self.faults.push(format!("a closing replica has started {tenant:?}"));
        }

        self.counted.remove(&(replica, tenant.number));
        self.idle_since[tenant.number] = None;
        self.tries[tenant.number].push(Try { number, end: None });
        self.running.push(Running {
            replica,
            tenant: tenant.number,
            number,
            is_overdue: false,
        });
        self.count(tenant, End::Failed)
    }

    pub(super) fn note_end(&mut self, tenant: usize, end: End) {
        self.tries[tenant].last_mut().unwrap().end = Some(end);
    }

    pub(super) fn note_overdue(&mut self, tenant: usize, number: u32) {
        for running in &mut self.running {
            running.is_overdue |= (running.tenant, running.number) == (tenant, number);
        }
    }

    pub(super) fn note_stopped(&mut self, tenant: usize, number: u32) {
        (self.running).retain(|running| (running.tenant, running.number) != (tenant, number));
    }

    pub(super) fn forget_tries(&mut self) {
        self.tries = Default::default();
    }

    /// Finds work that has never failed and waits without a reason, and a try that was counted in vain.
    pub(super) fn check_progress(&mut self, tenants: &[Tenant]) {
        let is_open = |replica: &usize| self.replicas[replica].closing_since.is_none();
        let has_room = (self.replicas.keys()).any(|replica| is_open(replica) && self.has_free_slot(*replica));

        self.counted.retain(|(replica, _), _| is_open(replica));
        for (whose, _) in self.counted.extract_if(.., |_, since| since.elapsed() > PROMPTLY) {
            self.faults
                .push(format!("a try was counted, but not started: {whose:?}"));
        }

        for tenant in tenants {
            let is_returned = |made: &Try| made.end == Some(End::Cancelled) && !tenant.is_at_most_once;
            let is_owed = self.tries[tenant.number].iter().all(is_returned);
            let is_running = self.running.iter().any(|running| running.tenant == tenant.number);

            let idle_since = &mut self.idle_since[tenant.number];
            if !is_owed || is_running || !has_room {
                *idle_since = None;
            } else if idle_since.get_or_insert_with(Instant::now).elapsed() > PROMPTLY && self.faults.is_empty() {
                self.faults.push(format!("{tenant:?} is paused, but has never failed"));
            }
        }
    }

    /// Judges a scheduled time that has ended.
    pub(super) fn assert_right(&self, tenants: &[Tenant]) {
        assert_eq!(self.faults, [""; 0], "{:?}", self.tries);

        for &tenant in tenants {
            let tries = &self.tries[tenant.number];
            let successes = self.count(tenant, End::Succeeded);
            let (least, most) = tenant.tries();

            let is_right = if tenant.is_at_most_once {
                tries.len() == 1
            } else {
                (least..=most).contains(&(successes + self.count(tenant, End::Failed)))
            };
            let rise = tries.is_sorted_by(|one, next| one.number < next.number && one.end != Some(End::Succeeded));
            assert!(is_right && rise, "{tenant:?} had the tries {tries:?}");
        }
    }

    fn count(&self, tenant: Tenant, end: End) -> u32 {
        let tries = self.tries[tenant.number].iter();
        tries.map(|made| u32::from(made.end == Some(end))).sum()
    }

    fn has_free_slot(&self, replica: usize) -> bool {
        let own = self.running.iter().filter(|it| it.replica == replica && !it.is_overdue);
        self.replicas[&replica].slots.is_none_or(|slots| own.count() < slots)
    }
}
