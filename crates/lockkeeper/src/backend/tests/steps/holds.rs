//! The two rules for every hold with a lease, which `docs/protocol.md` states.
//!
//! Times are milliseconds. The clock stands still, so a retry runs in the same millisecond as its first request.

use std::assert_matches;
use std::sync::Arc;

use lockkeeper_testkit::RedisFeature;

use crate::backend::recipes::samples::target;
use crate::backend::tests::clocked_engine::{ClockedEngine, Side, renewal};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::engine::{
    Acquire, Acquired, Action, COUNTING_SEMAPHORE, JOB, LATCH, NewTtl, ObjectSpec, Operation, READER, Renew, Renewed,
    SEMAPHORE, Target, TypedStep, WRITER, all_specs,
};

const LEASE: u64 = 3_000;
const EXTENDED_LEASE: u64 = 60_000;

fn named(spec: &'static ObjectSpec, name: &str) -> Arc<Target> {
    target(spec, Name::new(name).unwrap())
}

/// One acquire for each way of getting a hold with a lease. Each has a name of its own, and will be granted.
fn acquires(engine: &ClockedEngine) -> Vec<Acquire> {
    let owner_of = |spec: &ObjectSpec| spec.owner_ids.next(&engine.owners, 1);

    let mut acquires = Vec::new();
    for spec in all_specs().filter(|spec| spec.kind.has_holders() && **spec != JOB) {
        let target = named(spec, &format!("hold{}", acquires.len()));
        acquires.push(Acquire {
            total_permits: (spec == &SEMAPHORE).then_some(1),
            ..Acquire::new(&target, &owner_of(spec), LEASE)
        });
    }

    let undeclared = named(&SEMAPHORE, "undeclared");
    let set_total = Operation::new(&undeclared, Action::SetPermits(2), &engine.owner());
    engine.reply(set_total).unwrap();
    acquires.push(Acquire::new(&undeclared, &engine.owners.next_permits(2), LEASE));

    for (name, from, to) in [("upgraded", &READER, &WRITER), ("downgraded", &WRITER, &READER)] {
        let first = Acquire::new(&named(from, name), &owner_of(from), LEASE);
        assert_granted(engine, &first);
        acquires.push(Acquire {
            from: Some(first.owner),
            ..Acquire::new(&named(to, name), &owner_of(to), LEASE)
        });
    }
    acquires
}

fn assert_granted(engine: &ClockedEngine, acquire: &Acquire) {
    let reply = engine.reply(acquire.clone());
    assert_matches!(reply, Ok(Acquired::Granted { .. }), "{acquire:?}");
}

fn check(acquire: &Acquire) -> Renew {
    Renew {
        ttl: NewTtl::Unchanged,
        ..renewal(&acquire.target, &acquire.owner, LEASE)
    }
}

fn time_left(engine: &ClockedEngine, target: &Target) -> Option<u64> {
    engine.inspect(target).holders[0].time_left.map(whole_milliseconds)
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn no_late_request_shortens_a_hold(side: Side) {
    let engine = ClockedEngine::on(side);
    for acquire in acquires(&engine) {
        let Acquire { target, owner, .. } = &acquire;
        let renew = |lease| assert_eq!(engine.renew(vec![renewal(target, owner, lease)]), [Renewed::Held]);
        assert_granted(&engine, &acquire);
        renew(EXTENDED_LEASE);
        let extended = engine.ttls();

        renew(LEASE);
        assert_granted(&engine, &acquire);

        assert_eq!(time_left(&engine, target), Some(EXTENDED_LEASE), "{acquire:?}");
        assert_eq!(engine.ttls(), extended, "{acquire:?}");
    }
}

/// Runs the step twice, and asserts that the server has something to replicate each time.
fn assert_writes<S: TypedStep + Clone + std::fmt::Debug>(engine: &ClockedEngine, step: &S) {
    for request in ["the first request", "the retry"] {
        let before = engine.changes();
        engine.reply(step.clone()).unwrap();
        assert!(engine.changes() > before, "{request} has changed nothing: {step:?}");
    }
}

/// From Redis 7.2 on, `WAIT` succeeds at once if its connection has written nothing.
#[test(wire)]
fn every_grant_and_renewal_changes_the_data() {
    let engine = ClockedEngine::on(Side::Redis);
    for acquire in acquires(&engine) {
        assert_writes(&engine, &acquire);
        assert_granted(&engine, &acquire);

        // The hold has exactly as much time left as this lease, then less, and then more.
        for lease in [LEASE, EXTENDED_LEASE, LEASE] {
            assert_writes(&engine, &vec![renewal(&acquire.target, &acquire.owner, lease)]);
        }
        assert_writes(&engine, &acquire);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_check_finds_a_hold_and_leaves_its_ttl(side: Side) {
    let engine = ClockedEngine::on(side);
    let acquires = acquires(&engine);
    for acquire in &acquires {
        assert_granted(&engine, acquire);
    }
    let checks: Vec<_> = acquires.iter().map(check).collect();

    engine.pass(LEASE - 1);
    let stored = engine.dump();
    assert_eq!(engine.renew(checks.clone()), vec![Renewed::Held; checks.len()]);
    assert_eq!(engine.dump(), stored);

    engine.pass(1);
    assert_eq!(engine.renew(checks.clone()), vec![Renewed::Gone; checks.len()]);
}

/// Fixed leases are checked after a failover, when the new master may have no replica yet.
#[test(wire)]
fn a_check_works_on_a_server_that_refuses_writes() {
    RedisFeature::MinReplicasInScripts.require();
    let engine = ClockedEngine::on(Side::Redis);
    let acquires = acquires(&engine);
    for acquire in &acquires {
        assert_granted(&engine, acquire);
    }

    engine.configure("min-replicas-to-write", "1");

    for acquire in &acquires {
        assert_eq!(engine.renew(vec![check(acquire)]), [Renewed::Held], "{acquire:?}");
        assert!(engine.reply(renewal(&acquire.target, &acquire.owner, LEASE)).is_err());
    }
}

#[test(wire)]
fn every_write_of_a_mark_changes_the_data() {
    let engine = ClockedEngine::on(Side::Redis);
    let job = named(&JOB, "job");
    let raise = |start_ms, ttl_ms| {
        Operation::new(
            &job,
            Action::RaiseMark {
                start_ms,
                ttl_ms,
                must_expire: false,
            },
            &engine.owner(),
        )
    };
    assert_writes(&engine, &raise(7_000, EXTENDED_LEASE));
    let stored = engine.dump();

    assert_writes(&engine, &raise(6_000, LEASE));

    assert_eq!(engine.dump(), stored, "a lower mark leaves the value and the TTL");
}

#[test(wire)]
fn every_release_of_permits_and_count_down_changes_the_data() {
    let engine = ClockedEngine::on(Side::Redis);
    let operation = |spec, name, action| Operation::new(&named(spec, name), action, &engine.owner());
    engine.reply(operation(&LATCH, "latch", Action::SetCount(1))).unwrap();

    // The second finds the latch open.
    assert_writes(&engine, &operation(&LATCH, "latch", Action::CountDown));
    assert_writes(&engine, &operation(&LATCH, "latch", Action::CountDown));
    for if_there in [true, false] {
        let release = Action::AddPermits { permits: 1, if_there };
        assert_writes(&engine, &operation(&COUNTING_SEMAPHORE, "seats", release));
    }
}
