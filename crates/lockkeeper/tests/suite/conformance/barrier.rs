//! Tests how participants meet at a barrier. `barrier_breaking` has the ways in which a round fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use lockkeeper::{Barrier, BarrierRound, Error, InvalidInput, Lease, ObjectKind};
use lockkeeper_testkit::assert_invalid;
use tokio::task::{JoinHandle, JoinSet};

use super::capability::Capability;
use super::timing::{assert_times_out, cancel, let_others_run};
use super::{StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{ALL_ROUNDS, ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

type Waiting = JoinHandle<Result<BarrierRound, Error>>;

pub(super) fn spawn_participant(barrier: &Barrier) -> Waiting {
    let barrier = barrier.clone();
    spawn(async move { barrier.wait().await })
}

/// Waits until exactly this many participants wait at the barrier.
pub(super) async fn wait_for_participants(barrier: &Barrier, waiting: u32) {
    wait_for(&format!("{waiting} parties"), async || {
        let found = barrier.waiting().await.unwrap();
        if found == waiting { Ok(()) } else { Err(found) }
    })
    .await;
}

/// What an inspection reports about a barrier.
#[derive(Debug, PartialEq)]
pub(super) struct State {
    parties: u32,
    waiting: usize,
    is_broken: bool,
}

impl State {
    /// A barrier that is not broken, and at which no participant waits.
    pub(super) const fn idle(parties: u32) -> Self {
        Self {
            parties,
            waiting: 0,
            is_broken: false,
        }
    }
}

pub(super) async fn inspect(store: &StoreUnderTest, name: &str) -> State {
    let found = store.keeper().await.inspect(name).await.unwrap();
    State {
        parties: found.parties().unwrap(),
        waiting: found.waiting.len(),
        is_broken: found.is_broken(),
    }
}

pub(super) fn assert_broken<T: std::fmt::Debug>(outcome: &Result<T, Error>, name: &str) {
    match outcome {
        Err(Error::BarrierBroken { name: reported, .. }) => assert_eq!(reported, name),
        other => panic!("{other:?}"),
    }
}

/// Handles to one barrier from `processes` separate keepers.
pub(super) async fn barrier_handles(
    store: &StoreUnderTest,
    processes: usize,
    name: &str,
    parties: u32,
) -> Vec<Barrier> {
    let mut barriers = Vec::new();
    for _ in 0..processes {
        barriers.push(store.keeper().await.barrier(name, parties));
    }
    barriers
}

/// Asserts that a third participant, which arrives while a round of two runs its action, ends up in the next round.
///
/// `meanwhile` gets the third participant's handle during the action, before that arrival.
async fn assert_late_arrival_joins_next_round(store: &StoreUnderTest, meanwhile: impl AsyncFnOnce(&Barrier)) {
    let barriers = barrier_handles(store, 3, "full", 2).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    // The second arrival completes the round. Its action lasts until the test ends it.
    let (on_start, started) = tokio::sync::oneshot::channel();
    let (end, ends) = tokio::sync::oneshot::channel::<()>();
    let barrier = barriers[1].clone();
    let acting = spawn(async move {
        let action = async || {
            on_start.send(()).unwrap();
            ends.await.unwrap();
            Ok::<(), Error>(())
        };
        barrier.wait_with(action).await
    });
    soon("the action", started).await.unwrap();

    meanwhile(&barriers[2]).await;
    let late = spawn_participant(&barriers[2]);
    let_others_run(&store.keeper().await).await;
    assert!(!waiting.is_finished());

    end.send(()).unwrap();
    let acted = soon("the acting participant", acting).await.unwrap().unwrap();
    assert_eq!(soon("the other", waiting).await.unwrap().unwrap().round, acted.round);

    let next = soon("the next round", barriers[0].wait()).await.unwrap();
    assert!(next.round > acted.round);
    assert_eq!(soon("the late arrival", late).await.unwrap().unwrap().round, next.round);
}

#[test(on = STORES.core())]
async fn participants_of_all_processes_meet(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 3, "meet", 6).await;

    let mut parties = JoinSet::new();
    for number in 0..6 {
        let barrier = barriers[number % 3].clone();
        parties.spawn(async move { barrier.wait().await });
    }
    let met = soon("all parties", parties.join_all()).await;
    let met: Vec<BarrierRound> = met.into_iter().map(Result::unwrap).collect();

    assert!(met.iter().all(|round| round.round == met[0].round), "{met:?}");

    let mut positions: Vec<u32> = met.iter().map(|round| round.index).collect();
    positions.sort_unstable();
    assert_eq!(positions, [0, 1, 2, 3, 4, 5]);

    // The last participant to arrive is the leader.
    let leaders: Vec<_> = met.iter().filter(|round| round.is_leader()).collect();
    assert_eq!(leaders.len(), 1, "{met:?}");
    assert_eq!(leaders[0].index, 5, "{met:?}");

    assert_eq!(inspect(&store, "meet").await, State::idle(6));
    let found = store.keeper().await.inspect("meet").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Barrier));
    assert!(found.holders.is_empty());
}

#[test(on = STORES)]
async fn inspection_reports_waiters_and_broken_rounds(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "looked at", 3).await;
    let keeper = store.keeper().await;
    let lease = Lease::renewed(Duration::from_mins(1));
    let first = spawn_participant(&barriers[0].clone().lease(lease));
    wait_for_participants(&barriers[1], 1).await;

    let found = keeper.inspect("looked at").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Barrier));
    assert_eq!(found.waiting.len(), 1);
    store.assert_ttl(found.waiting[0].time_left, lease.duration() / 2..=lease.duration());
    assert_eq!(found.parties(), Some(3));
    assert!(!found.is_broken());

    let second = spawn_participant(&barriers[1]);
    wait_for_participants(&barriers[1], 2).await;
    cancel(second).await;
    assert_broken(&soon("the first", first).await.unwrap(), "looked at");

    let found = keeper.inspect("looked at").await.unwrap();
    assert_eq!(found.parties(), Some(3));
    assert!(found.is_broken());
    assert_eq!(found.waiting, Vec::new());
}

#[test(on = STORES)]
async fn no_participant_continues_before_all_have_arrived(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "all", 3).await;
    let first = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[1], 1).await;
    let second = spawn_participant(&barriers[1]);
    wait_for_participants(&barriers[1], 2).await;

    assert!(!first.is_finished());
    assert!(!second.is_finished());
    assert_eq!(barriers[0].waiting().await.unwrap(), 2);

    let last = soon("the last", barriers[0].wait()).await.unwrap();
    assert!(last.is_leader());

    for (position, waiting) in [first, second].into_iter().enumerate() {
        let round = soon("the others", waiting).await.unwrap().unwrap();
        assert_eq!(round.round, last.round);
        assert_eq!(round.index as usize, position);
        assert!(!round.is_leader());
    }
}

#[test(on = STORES)]
async fn rounds_follow_each_other_and_rise(store: StoreUnderTest) {
    const PARTIES: u32 = 4;
    const ROUNDS: u64 = 25;
    let barriers = barrier_handles(&store, 2, "rounds", PARTIES).await;
    let arrivals = Arc::new(AtomicU64::new(0));

    let mut parties = JoinSet::new();
    for number in 0..PARTIES {
        let barrier = barriers[number as usize % 2].clone();
        let arrivals = Arc::clone(&arrivals);
        parties.spawn(async move {
            let mut last = 0;
            for round in 1..=ROUNDS {
                arrivals.fetch_add(1, Ordering::SeqCst);
                let met = barrier.wait().await.unwrap();
                assert!(met.round > last, "{last} then {met:?}");
                last = met.round;

                // All participants of this round have arrived, and none can be two rounds ahead.
                let count = arrivals.load(Ordering::SeqCst);
                let all = round * u64::from(PARTIES);
                assert!(
                    (all..all + u64::from(PARTIES)).contains(&count),
                    "{count} in round {round}"
                );
            }
        });
    }

    tokio::time::timeout(ALL_ROUNDS, parties.join_all()).await.unwrap();
}

#[test(on = STORES)]
async fn a_barrier_of_one_never_waits(store: StoreUnderTest) {
    let barrier = store.keeper().await.barrier("alone", 1);
    let first = soon("a round", barrier.wait()).await.unwrap();
    let second = soon("a round", barrier.wait()).await.unwrap();

    assert!(first.is_leader());
    assert!(second.is_leader());
    assert!(second.round > first.round);
}

#[test(on = STORES)]
async fn the_last_arrival_runs_the_action_before_the_barrier_opens(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "act", 3).await;
    let keeper = store.keeper().await;

    for _ in 0..3 {
        let acted = Arc::new(AtomicU32::new(0));
        let mut parties = JoinSet::new();
        for number in 0..3 {
            let barrier = barriers[number % 2].clone();
            let acted = Arc::clone(&acted);
            let keeper = keeper.clone();
            parties.spawn(async move {
                let action = async || {
                    assert_eq!(acted.load(Ordering::SeqCst), 0);
                    let_others_run(&keeper).await;
                    acted.fetch_add(1, Ordering::SeqCst);
                    Ok::<(), Error>(())
                };

                let round = barrier.wait_with(action).await.unwrap();
                (round, acted.load(Ordering::SeqCst))
            });
        }

        // Each participant has seen exactly one finished action when it continued.
        let met = soon("all parties", parties.join_all()).await;
        assert!(met.iter().all(|(_, acted)| *acted == 1), "{met:?}");
        assert_eq!(met.iter().filter(|(round, _)| round.is_leader()).count(), 1);
    }
}

#[test(on = STORES)]
async fn an_arrival_during_the_action_joins_the_next_round(store: StoreUnderTest) {
    assert_late_arrival_joins_next_round(&store, async |_| {}).await;
}

/// A late arrival does not open the round, run its action, or break it by leaving.
#[test(on = STORES.in_virtual_time())]
async fn an_attempt_during_the_action_changes_nothing(store: StoreUnderTest) {
    assert_late_arrival_joins_next_round(&store, async |late| {
        let attempt = late.clone().max_wait(Duration::ZERO);
        assert_times_out(Duration::ZERO, attempt.wait()).await;
        let twice = async || -> Result<(), Error> { panic!("a second action in one round") };
        assert_times_out(Duration::ZERO, attempt.wait_with(twice)).await;
    })
    .await;
}

#[test(on = STORES.in_virtual_time())]
async fn a_waiting_participant_outlives_its_lease(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "patient", 2).await;
    let lease = ms(200);
    let waiting = spawn_participant(&barriers[0].clone().lease(Lease::renewed(lease)));
    wait_for_participants(&barriers[1], 1).await;

    tokio::time::sleep(lease * 4).await;
    assert!(!waiting.is_finished());

    soon("the other", barriers[1].wait()).await.unwrap();
    soon("the first", waiting).await.unwrap().unwrap();
}

/// From redisson/redisson#4033.
#[test(on = STORES.in_virtual_time())]
async fn a_zero_timeout_is_one_attempt(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "zero", 2).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    // An attempt that completes the round succeeds.
    let met = soon("the last", barriers[1].clone().max_wait(Duration::ZERO).wait())
        .await
        .unwrap();
    assert!(met.is_leader());
    soon("the first", waiting).await.unwrap().unwrap();

    // An attempt that does not complete it times out, which breaks the barrier.
    assert_times_out(Duration::ZERO, barriers[1].clone().max_wait(Duration::ZERO).wait()).await;
    assert!(barriers[0].is_broken().await.unwrap());
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn another_number_of_participants_is_reported(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];
    let two = keepers[0].barrier("parties", 2);
    let three = keepers[1].barrier("parties", 3);
    let waiting = spawn_participant(&two);
    wait_for_participants(&two, 1).await;

    assert_invalid(soon("a rejection", three.wait()).await, "expects 2 participants, not 3");
    assert_eq!(inspect(&store, "parties").await.parties, 2);
    assert!(!waiting.is_finished(), "nobody else is bothered");

    soon("the second of two", two.wait()).await.unwrap();
    soon("the first of two", waiting).await.unwrap().unwrap();

    // A reset stores the number of the handle that makes it.
    three.reset().await.unwrap();
    assert_eq!(inspect(&store, "parties").await.parties, 3);
    assert_invalid(soon("a rejection", two.wait()).await, "expects 3 participants, not 2");
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn a_name_of_another_kind_is_reported(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let guard = keeper.mutex("lock").lock().await.unwrap();
    let barrier = keeper.barrier("lock", 2);

    for rejected in [
        soon("a rejection", barrier.wait()).await.map(drop),
        barrier.reset().await,
        barrier.waiting().await.map(drop),
    ] {
        match rejected {
            Err(Error::WrongKind {
                name, wanted, found, ..
            }) => {
                assert_eq!(&*name, "lock");
                assert_eq!(wanted, ObjectKind::Barrier);
                assert_eq!(found, store.kind_of_mutex());
            }
            other => panic!("{other:?}"),
        }
    }

    guard.unlock().await.unwrap();
}

/// From redisson/redisson#4023.
#[test(on = STORES)]
async fn other_kinds_reject_the_name_of_a_barrier(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let barrier = keeper.barrier("taken", 1);
    barrier.wait().await.unwrap();

    let plain = keeper.mutex("taken").layout(lockkeeper::Layout::Plain);
    let results = [
        keeper.mutex("taken").try_lock().await.map(drop),
        plain.try_lock().await.map(drop),
        keeper.fair_mutex("taken").try_lock().await.map(drop),
        keeper.redisson_fenced_mutex("taken").try_lock().await.map(drop),
        keeper.spin_mutex("taken").try_lock().await.map(drop),
        keeper.multi_lock(["free", "taken"]).try_lock().await.map(drop),
        keeper.force_unlock("taken").await.map(drop),
        keeper.latch("taken").count_down().await.map(drop),
    ];

    for rejected in results {
        match rejected {
            Err(Error::WrongKind { name, found, .. }) => {
                assert_eq!(name, "taken");
                assert_eq!(found, ObjectKind::Barrier);
            }
            Err(Error::Unsupported { .. }) if store.has_sessions() => {}
            other => panic!("{other:?}"),
        }
    }

    assert!(!barrier.is_broken().await.unwrap(), "nothing was changed");
}

#[test(on = STORES.shared_layer())]
async fn bad_arguments_are_rejected_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let before = keeper.round_trips();

    assert_invalid(keeper.barrier("x", 0).wait().await, "at least one participant");
    assert_invalid(
        keeper.barrier("x", 10_001).reset().await,
        "at most 10000 participants, not 10001",
    );
    assert_invalid_input(keeper.barrier("", 1).wait().await, InvalidInput::Name);

    // untimed: the lease is rejected
    let zero = Lease::renewed(Duration::ZERO);
    let hasty = keeper.barrier("x", 1).lease(zero).wait().await;
    assert_invalid(hasty, "lease: 0ns is too short");

    let fixed = keeper
        .barrier("x", 1)
        .lease(Lease::fixed(Duration::from_secs(30)))
        .wait()
        .await;
    assert_invalid(fixed, "lease: the barrier \"x\" needs Lease::renewed");

    assert_eq!(keeper.round_trips(), before);
}
