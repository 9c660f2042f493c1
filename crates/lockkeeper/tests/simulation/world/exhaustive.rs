//! Injects faults systematically instead of at random. Three clients follow a fixed script, which is run again with a
//! fault at each of its calls.

use std::time::Duration;

use lockkeeper::simulation::Fault;
use lockkeeper_testkit::is_thorough;

use super::plan::{CLOCK_STEPS, LATE_REQUEST, Mishap, PARTITION, Plan, SLOW_REPLY};
use super::scenario::{LEASE, Object, Scenario, Store, ms};
use super::soak::{Extent, survive};
use super::turn::{End, Turn, Wait};

/// Each caller takes four turns, with a mix of unlocks, drops and a cancelled wait.
fn mixed_turns(store: Store, object: Object) -> Scenario {
    let script = |client: usize, caller, number| {
        let client = u64::try_from(client).unwrap();
        let unlocks = Turn::working(ms(5 * client));
        let drops = Turn {
            end: End::Drop,
            ..unlocks
        };
        let wait = Wait::Cancelled(ms(7 * (client + 1)));
        let cancels = Turn {
            wait,
            work: Duration::ZERO,
            ..drops
        };

        // The last hold outlasts its lease, so it needs renewals.
        let renews = Turn {
            work: LEASE * 2,
            ..drops
        };

        // The second caller of a client starts one turn later in the list.
        let turns = [unlocks, cancels, drops, unlocks, renews];
        turns[caller..caller + 4].get(number).copied()
    };

    Scenario {
        script: Some(script),
        ..Scenario::new(store, object)
    }
}

/// One client holds a mutex for longer than a lease, and another waits for it.
pub(crate) fn long_hold(store: Store) -> Scenario {
    let script = |client, _, number| {
        // The first client starts at once and works for two leases. The second starts later and works briefly.
        let (pause, work) = [(Duration::ZERO, LEASE * 2), (ms(20), ms(1))][client];
        (number == 0).then_some(Turn {
            pause,
            ..Turn::working(work)
        })
    };

    Scenario {
        clients: 2,
        callers_per_client: 1,
        script: Some(script),
        ..Scenario::new(store, Object::Mutex)
    }
}

/// The clients start one after another and make many short holds, which they hand off locally.
fn bursts() -> Scenario {
    let script = |client: usize, _, number| {
        let start = ms(45 * u64::try_from(client).unwrap());
        let pause = if number == 0 { start } else { Duration::ZERO };
        (number < 20).then_some(Turn {
            pause,
            ..Turn::working(ms(1))
        })
    };

    Scenario {
        script: Some(script),
        handoff_time: Some(ms(8)),
        ..Scenario::new(Store::Redis, Object::Mutex)
    }
}

/// The worst case for a deadline: a slow reply to a renewal, followed by a partition.
pub(crate) fn partitions_after_slow_replies(calls: usize) -> impl Iterator<Item = Plan> {
    pairs(calls).map(|(slow, cut)| Plan::at([(slow, SLOW_REPLY), (cut, PARTITION)]))
}

/// Each call with each of the next three.
fn pairs(calls: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..calls).flat_map(|first| (1..4).map(move |next| (first, first + next)))
}

fn clock_step(call: usize) -> Mishap {
    Mishap::ClockBack(CLOCK_STEPS[call % CLOCK_STEPS.len()])
}

/// Runs the scenario without a fault to count its calls, and then under the `plans` for that count.
/// Asserts that no run has a violation.
fn assert_survives_all<P: Iterator<Item = Plan>>(extent: Extent, scenario: &Scenario, plans: impl FnOnce(usize) -> P) {
    let seed = lockkeeper_testkit::first_seed();
    let calls = survive(seed, || scenario.clone()).calls;
    assert!(calls > 10, "the scenario has only {calls} calls");

    for plan in extent.of(seed, plans(calls)) {
        survive(seed, || Scenario {
            plan: plan.clone(),
            ..scenario.clone()
        });
    }
}

fn single_faults(calls: usize) -> impl Iterator<Item = Plan> {
    (0..calls).flat_map(|call| {
        let mishaps = [
            Mishap::Call(Fault::Lose),
            Mishap::Call(Fault::LoseReply),
            SLOW_REPLY,
            LATE_REQUEST,
            Mishap::Call(Fault::Repeat(Duration::ZERO)),
            PARTITION,
            Mishap::Call(Fault::Crash),
            clock_step(call),
        ];
        mishaps.map(|mishap| Plan::at([(call, mishap)]))
    })
}

#[test(model = [Extent::Sample], long = [Extent::Whole])]
fn a_mutex_survives_every_single_fault(extent: Extent) {
    assert_survives_all(extent, &mixed_turns(Store::Redis, Object::Mutex), single_faults);
}

fn detaching_subjects(extent: Extent) -> [(Store, Extent); 4] {
    [Store::Redis, Store::Quorum, Store::Etcd, Store::Postgres].map(|store| (store, extent))
}

#[test(model = detaching_subjects(Extent::Sample), long = detaching_subjects(Extent::Whole))]
fn a_detached_hold_survives_every_single_fault((store, extent): (Store, Extent)) {
    const DETACHES: Turn = Turn {
        end: End::Detach,
        ..Turn::working(ms(1))
    };
    let scenario = Scenario {
        clients: 2,
        callers_per_client: 1,
        script: Some(|_, _, number| (number < 2).then_some(DETACHES)),
        ..Scenario::new(store, Object::Mutex)
    };
    assert_survives_all(extent, &scenario, single_faults);
}

#[test(long)]
fn a_mutex_in_a_session_survives_single_faults() {
    assert_survives_all(Extent::Sample, &mixed_turns(Store::Etcd, Object::Mutex), single_faults);
}

#[test(model = [Extent::Sample], long = [Extent::Whole])]
fn local_handoffs_survive_every_single_fault(extent: Extent) {
    assert_survives_all(extent, &bursts(), single_faults);
}

#[test(model = [Extent::Sample], long = [Extent::Whole])]
fn local_handoffs_survive_a_crash_or_partition_before_a_clock_step(extent: Extent) {
    // The first mishap strikes one of the first 24 calls, and the clock steps back up to three calls later.
    let plans = |(first, step)| {
        let mishaps = [Mishap::Call(Fault::Crash), PARTITION, clock_step(first)];
        mishaps.map(|mishap| Plan::at([(first, mishap), (step, clock_step(step))]))
    };
    assert_survives_all(extent, &bursts(), |_| pairs(24).flat_map(plans));
}

#[test(model = [Extent::Sample], long = [Extent::Whole])]
fn a_deadline_survives_a_partition_after_a_slow_reply(extent: Extent) {
    let scenario = mixed_turns(Store::Redis, Object::RedissonFencedMutex);
    assert_survives_all(extent, &scenario, partitions_after_slow_replies);
}

#[test(model = Store::ALL)]
fn a_long_hold_survives_a_partition_after_a_slow_reply(store: Store) {
    assert_survives_all(Extent::Sample, &long_hold(store), partitions_after_slow_replies);
}

#[test(model = [Store::Redis, Store::Quorum])]
fn a_long_hold_survives_a_suspend_before_each_reply(store: Store) {
    // One suspend ends before the hold's deadline. The other ends after it, but before the deadline that the reply
    // to a renewal would set.
    let plans = |call| [LEASE / 3, LEASE * 3 / 4].map(|length| Plan::at([(call, Mishap::Suspend(length))]));
    let extent = if is_thorough() { Extent::Whole } else { Extent::Sample };
    assert_survives_all(extent, &long_hold(store), |calls| (0..calls).flat_map(plans));
}
