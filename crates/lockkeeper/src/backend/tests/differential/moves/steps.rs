//! Generates our steps.

use std::sync::Arc;

use super::{
    Foreign, KINDS, LARGEST_BLOCK, LONGEST_LEASE, Move, Moves, NAMES, Owner, QUEUE_NAMES, RWLOCK_KINDS, RWLOCK_NAMES,
    Step,
};
use crate::backend::recipes::samples;
use crate::engine::{
    Acquire, Action, BARRIER, BarrierAction, COUNTING_SEMAPHORE, EntryRequest, FAIR_MUTEX, ForceRelease, Freshness,
    IfBusy, InFlightRequests, Inspect, JOB, LATCH, MUTEX, NewTtl, Operation, PLAIN_MUTEX, READER, Release, Renew,
    RenewalKind, SEMAPHORE, Target, all_specs,
};

impl Moves {
    /// An upgrade or downgrade, usually by the current holder.
    pub(super) fn convert(&mut self) -> Step {
        let (index, target) = self.side();
        // In `targets`, a lock's writer follows its reader.
        let other = if target.spec == &READER { index + 1 } else { index - 1 };
        let likely = self.granted.get(&other).filter(|_| self.random.u32(0..4) > 0).cloned();

        // `from` has the old hold, and `owner` asks for the new one.
        let caller = self.owner();
        let (from, owner) = if target.spec == &READER {
            (likely.unwrap_or_else(|| caller.writing()), caller)
        } else {
            (likely.unwrap_or_else(|| caller.clone()), caller.writing())
        };

        let conversion = Step::Acquire(Acquire {
            from: Some(from),
            ..Acquire::new(&target, &owner, self.lease())
        });
        if target.spec == &READER || self.random.u32(0..3) > 0 {
            return conversion;
        }

        // By chance alone, an upgrade would seldom meet a second reader. So one acquires first.
        self.planned.push(Move::Step(conversion));
        let readers = Arc::clone(&self.targets[other]);
        let reader = self.owner();
        Step::Acquire(Acquire::new(&readers, &reader, self.lease()))
    }

    /// A detach, an extension or a resume of a mutex, usually of its current hold.
    pub(super) fn transfer(&mut self) -> Step {
        let (target, from) = loop {
            let (target, from) = self.target_and_owner();
            if [&MUTEX, &PLAIN_MUTEX].contains(&target.spec) {
                break (target, from);
            }
        };
        let owner = match (from.is_detached(), self.random.bool()) {
            (true, true) => from.clone(),
            (true, false) => Owner::from_text(&format!("{}0", self.owner().as_str())),
            (false, _) => self.owner().detached(),
        };

        let transfer = Step::Acquire(Acquire {
            note: (!from.is_detached() && self.random.bool()).then(|| "a nöte".into()),
            from: Some(from.clone()),
            ..Acquire::new(&target, &owner, self.lease())
        });
        if from.is_detached() || self.random.bool() {
            return transfer;
        }

        // By chance alone, a transfer would seldom find its hold, or be retried.
        let inspection = Step::Inspect(Inspect::of(target.name.clone()));
        self.planned
            .extend([inspection, transfer.clone(), transfer].map(Move::Step));
        Step::Acquire(Acquire::new(&target, &from, self.lease()))
    }

    pub(super) fn lease(&mut self) -> u64 {
        self.random.u64(1_000..=LONGEST_LEASE)
    }

    pub(super) fn acquire(&mut self) -> Step {
        let (target, owner) = self.target_and_owner();
        let acquire = Acquire {
            if_busy: IfBusy {
                entry: self.random.bool().then(|| EntryRequest {
                    grace_ms: self.random.u64(1..=8_000),
                }),
                yields: self.random.bool(),
                polls_for_ms: [None, None, None, Some(3_000)][self.random.usize(0..4)],
            },
            permits: self.random.u32(1..4),
            total_permits: (target.spec == &SEMAPHORE && self.random.u32(0..3) == 0).then(|| self.random.u32(0..7)),
            block: if self.random.bool() {
                1
            } else {
                self.random.u32(1..=LARGEST_BLOCK)
            },
            candidate: self
                .random
                .bool()
                .then(|| format!("node {}", self.random.u32(0..3)).into()),
            ..Acquire::new(&target, &owner, self.lease())
        };
        self.finish_acquire(acquire)
    }

    /// The contended mutex on which the next steps work.
    pub(super) fn queue_target(&self) -> Arc<Target> {
        let place = NAMES.len() * KINDS.len() + RWLOCK_NAMES.len() * RWLOCK_KINDS.len();
        Arc::clone(&self.targets[place + self.queue])
    }

    /// A step of one of a few owners that enqueue for a mutex, release it, or leave its queue.
    pub(super) fn queue_step(&mut self) -> Step {
        // Several steps in a row use one name, so that its queue grows before its lock expires.
        if self.random.u32(0..20) == 0 {
            self.queue = self.random.usize(0..QUEUE_NAMES.len());
        }

        let target = self.queue_target();
        let owner = self.owners[self.random.usize(0..3)].clone();

        // Of twelve steps, one leaves the queue, five release, four wait, and two try.
        let what = self.random.u32(0..12);

        let leaving = self.queue_entries.get(&target.name).filter(|_| what == 0).cloned();
        if let Some((owner, queue_entry)) = leaving {
            return Step::Release(Release {
                queue_entry: Some(queue_entry),
                ..Release::new(&target, &owner)
            });
        }

        if what < 6 {
            return Step::Release(Release {
                is_uncontended: self.random.bool(),
                ..Release::new(&target, &owner)
            });
        }

        let acquire = Acquire {
            if_busy: IfBusy {
                entry: (what < 10).then(|| EntryRequest {
                    grace_ms: [2_000, 2_000, 12_000][self.random.usize(0..3)],
                }),
                yields: self.random.u32(0..4) > 0,
                polls_for_ms: [None, Some(3_000), Some(100_000)][self.random.usize(0..3)],
            },
            block: self.random.u32(1..3),
            ..Acquire::new(&target, &owner, 30_000)
        };
        self.finish_acquire(acquire)
    }

    /// Gives the step a role in the ticket queue, or records the queue entry that it may create.
    fn finish_acquire(&mut self, mut acquire: Acquire) -> Step {
        if acquire.queue_entry().is_none() && acquire.target.spec != &FAIR_MUTEX {
            acquire.ticket_role = self.ticket_role(&acquire.target);
        }
        if let Some(queue_entry) = acquire.queue_entry() {
            let name = acquire.target.name.clone();
            self.queue_entries.insert(name, (acquire.owner.clone(), queue_entry));
        }
        Step::Acquire(acquire)
    }

    pub(super) fn release(&mut self) -> Step {
        let (target, owner) = self.target_and_owner();
        match self
            .queue_entries
            .get(&target.name)
            .filter(|_| self.random.bool())
            .cloned()
        {
            Some((owner, queue_entry)) if target.hands_off_remotely() => Step::Release(Release {
                queue_entry: Some(queue_entry),
                ..Release::new(&target, &owner)
            }),
            _ => Step::Release(Release {
                is_uncontended: self.random.bool() && !owner.is_detached(),
                ..Release::new(&target, &owner)
            }),
        }
    }

    /// A step on a job's mark, the latest scheduled time whose run has succeeded. Or other data in its place.
    pub(super) fn mark(&mut self) -> Move {
        // One of the first two `NAMES`.
        let name = self.targets[self.random.usize(0..2) * KINDS.len()].name.clone();
        let target = Arc::new(Target::new(&JOB, name));
        let action = match self.random.u32(0..12) {
            0 => return Move::Step(Step::ForceRelease(ForceRelease(target))),
            1 => {
                let texts = ["", "0", "007", "-1", "1e3", "99999999999999", "100000000000000"];
                return Move::Write {
                    key: target.mark_key(),
                    value: Foreign::Text(texts[self.random.usize(..texts.len())].to_owned()),
                    life: Some(self.lease()),
                };
            }
            2..7 => Action::ReadMark(Freshness::Current),
            _ => Action::RaiseMark {
                start_ms: self.random.i64(0..6) * 1_000_000_000_000,
                ttl_ms: self.lease() * 10,
                must_expire: self.random.bool(),
            },
        };

        Move::Step(Step::Operate(Operation::new(&target, action, &self.owner())))
    }

    /// An operation. There are few idempotency keys, so that some operations are retries.
    pub(super) fn operate(&mut self) -> Step {
        if self.random.u32(0..3) > 0 {
            return self.change_permits();
        }
        if self.random.u32(0..3) == 0 {
            return self.sample();
        }

        let name = self.target().1.name.clone();
        let action = match self.random.u32(0..8) {
            0 | 1 => Action::SetCount(self.random.u64(0..4)),
            2 | 3 => Action::CountDown,
            4 => Action::Count,
            5 | 6 => Action::AwaitLatch {
                since: [None, Some(1), Some(u64::MAX >> 11)][self.random.usize(0..3)],
            },
            _ => Action::RemoveLatch,
        };
        let idempotency_key = match self.random.u32(0..4) {
            0 => self.owner(),
            _ => Owner::from_text(&format!("mark:{}", self.random.u64(..))),
        };

        Step::Operate(Operation::new(
            &Arc::new(Target::new(&LATCH, name)),
            action,
            &idempotency_key,
        ))
    }

    /// One of an object's sample operations, on the name that all objects share. Or the write-back of a token.
    fn sample(&mut self) -> Step {
        let (target, owner) = self.target_and_owner();
        if [&MUTEX, &PLAIN_MUTEX].contains(&target.spec) {
            let token = [7, 4_000_000_000_000_000_u64][self.random.usize(0..2)];
            // The token is up to, or just beyond, the one second ahead at which it still raises the high-water mark.
            let granted_at_us = token.saturating_sub([0, 1_000_000, 1_000_001][self.random.usize(0..3)]);
            return Step::Operate(Operation::new(
                &target,
                Action::RaiseToken { token, granted_at_us },
                &owner,
            ));
        }

        let specs: Vec<_> = all_specs()
            .filter(|spec| !samples::operations(spec).is_empty())
            .collect();
        let spec = specs[self.random.usize(0..specs.len())];
        let operations = samples::operations(spec);
        let action = operations[self.random.usize(0..operations.len())];
        let idempotency_key = Owner::from_text(&format!("mark:{}", self.random.u64(0..1_000)));
        let target = Arc::new(Target::new(spec, self.shared.clone()));
        Step::Operate(Operation::new(&target, action, &idempotency_key))
    }

    /// A barrier operation, usually by a recent participant, and sometimes on another object's name.
    pub(super) fn barrier(&mut self) -> Move {
        let number = self.random.usize(0..self.barriers.len());
        let mut target = Arc::clone(&self.barriers[number]);
        match self.random.u32(0..60) {
            0 => return Move::Remove(target.name.as_str().to_owned()),
            1 => return Move::Remove(target.barrier_parties_key()),
            2 | 3 => {
                let name = target.name.clone();
                return Move::Step(Step::Inspect(Inspect::of(name)));
            }
            _ => {}
        }

        let action = self.barrier_action(number);
        let is_arrival_or_reset = matches!(action, BarrierAction::Arrive { .. } | BarrierAction::Reset { .. });
        if !is_arrival_or_reset && self.random.u32(0..10) == 0 {
            target = Arc::new(Target::new(&BARRIER, self.target().1.name.clone()));
        }

        let idempotency_key = self.barrier_caller(action);
        Move::Step(Step::Operate(Operation::new(
            &target,
            Action::Barrier(action),
            &idempotency_key,
        )))
    }

    /// An action for the barrier at this index of `barriers`.
    fn barrier_action(&mut self, index: usize) -> BarrierAction {
        // The barrier at index 0 has one participant, and so on. One step in twenty states a wrong number.
        let extra = u64::from(self.random.u32(0..20) == 0);
        let parties = index as u64 + 1 + extra;

        // Most leases are long. An expired one breaks the barrier, which then never fills.
        let lease_ms = if self.random.u32(0..10) == 0 {
            [1, 200][self.random.usize(0..2)]
        } else {
            [30_000, 45_000, 60_000][self.random.usize(0..3)]
        };

        match self.random.u32(0..40) {
            0..22 => BarrierAction::Arrive {
                parties,
                lease_ms,
                acts: self.random.bool(),
            },
            22..27 => BarrierAction::Heartbeat { lease_ms },
            27..32 => BarrierAction::Open { lease_ms },
            32..34 => BarrierAction::Leave { lease_ms },
            34..38 => BarrierAction::Reset { parties },
            _ => BarrierAction::Query,
        }
    }

    /// The idempotency key for an action: that of a reset, or the id of a new or a recent participant.
    fn barrier_caller(&mut self, action: BarrierAction) -> Owner {
        let is_newcomer = matches!(action, BarrierAction::Arrive { .. }) && self.random.u32(0..4) > 0;
        if matches!(action, BarrierAction::Reset { .. }) {
            // Not a participant's id. Some resets are retries.
            Owner::from_text(&format!("reset:{}", self.random.u64(0..1_000)))
        } else if is_newcomer || self.parties.is_empty() {
            let idempotency_key = Owner::from_text(&format!("party:{}", self.random.u64(..)));
            self.parties.push_back(idempotency_key.clone());
            if self.parties.len() > 8 {
                self.parties.pop_front();
            }
            idempotency_key
        } else {
            self.parties[self.random.usize(0..self.parties.len())].clone()
        }
    }

    /// An operation on a semaphore.
    pub(super) fn change_permits(&mut self) -> Step {
        let target = loop {
            let target = self.target().1;
            if [&SEMAPHORE, &COUNTING_SEMAPHORE].contains(&target.spec) {
                break target;
            }
        };

        let action = match self.random.u32(0..12) {
            0..3 => Action::TrySetPermits {
                permits: self.random.u64(0..9),
                life_ms: self.life(),
            },
            3 | 4 if target.spec == &SEMAPHORE => Action::SetPermits(self.random.u64(0..9)),
            5 if target.spec == &SEMAPHORE => Action::DeclarePermits(self.random.u32(1..9)),
            3..7 => Action::AddPermits {
                permits: self.random.i64(-3..6),
                if_there: self.random.bool(),
            },
            7 => Action::DrainPermits,
            8 => Action::RemovePermits,
            _ => Action::CountPermits,
        };

        let idempotency_key = match self.random.u32(0..4) {
            0 => self.owner(),
            _ => Owner::from_text(&format!("mark:{}", self.random.u64(..))),
        };
        Step::Operate(Operation::new(&target, action, &idempotency_key))
    }

    /// A batch without duplicate holds, because the engines may renew in different orders.
    pub(super) fn renewals(&mut self) -> Vec<Renew> {
        let mut entries: Vec<Renew> = Vec::new();
        for _ in 0..self.random.usize(1..=6) {
            let (target, owner) = loop {
                let (target, owner) = self.target_and_owner();
                if target.spec != &COUNTING_SEMAPHORE {
                    break (target, owner);
                }
            };
            if entries
                .iter()
                .any(|entry| entry.target.name == target.name && entry.owner == owner)
            {
                continue;
            }

            let lease_ms = self.lease();
            let only_checks = self.random.u8(..4) == 0;
            entries.push(Renew {
                kind: RenewalKind::Scheduled,
                target,
                owner,
                ttl: if only_checks {
                    NewTtl::Unchanged
                } else {
                    NewTtl::AtLeast(lease_ms)
                },
                longest_ms: lease_ms,
                requests: Arc::new(InFlightRequests::new()),
            });
        }

        entries
    }
}
