//! Tests what breaks a barrier, and how a reset makes it usable again.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, Keeper, Lease};

use super::barrier::{State, assert_broken, barrier_handles, inspect, spawn_participant, wait_for_participants};
use super::capability::Capability;
use super::timing::assert_times_out;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::clock::SteeredClock;
use crate::fixture::{ms, soon, spawn, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

#[test(on = STORES)]
async fn an_action_that_fails_breaks_the_barrier(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "fails", 2).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    let failed = soon("the action", barriers[1].wait_with(async || Err("no paper".into()))).await;
    let failed: Box<dyn std::error::Error + Send + Sync> = failed.unwrap_err();
    assert_eq!(failed.to_string(), "no paper");

    assert_broken(&soon("the other", waiting).await.unwrap(), "fails");
    assert!(barriers[0].is_broken().await.unwrap());
}

#[test(on = STORES.shared_layer())]
async fn an_action_that_panics_breaks_the_barrier(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "panics", 2).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    let barrier = barriers[1].clone();
    let panicking = spawn(async move {
        let action = async || -> Result<(), Error> { panic!("an action of a test") };
        barrier.wait_with(action).await
    });

    assert!(soon("the panic", panicking).await.unwrap_err().is_panic());
    assert_broken(&soon("the other", waiting).await.unwrap(), "panics");
}

#[test(on = STORES)]
async fn an_action_is_cancelled_when_its_round_is_broken(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "cancelled", 2).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    let (on_start, started) = tokio::sync::oneshot::channel();
    let barrier = barriers[1].clone();
    let acting = spawn(async move {
        let action = async || -> Result<(), Error> {
            on_start.send(()).unwrap();
            std::future::pending().await
        };
        barrier.wait_with(action).await
    });
    soon("the action", started).await.unwrap();
    assert!(!waiting.is_finished());

    waiting.abort();
    assert_broken(&soon("the cancelled action", acting).await.unwrap(), "cancelled");
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_that_times_out_breaks_the_barrier_for_all(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "timed", 3).await;
    let waiting = spawn_participant(&barriers[0]);
    wait_for_participants(&barriers[0], 1).await;

    let timeout = ms(150);
    let name = assert_times_out(timeout, barriers[1].clone().max_wait(timeout).wait()).await;
    assert_eq!(name, "timed");

    assert_broken(&soon("the other", waiting).await.unwrap(), "timed");
    assert_broken(&soon("one that comes later", barriers[0].wait()).await, "timed");
}

#[test(on = STORES.core())]
async fn a_dropped_wait_breaks_the_barrier_for_all(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "dropped", 3).await;
    let stays = spawn_participant(&barriers[0]);
    let goes = spawn_participant(&barriers[1]);
    wait_for_participants(&barriers[0], 2).await;

    goes.abort();
    assert_broken(&soon("the one that stays", stays).await.unwrap(), "dropped");
    assert!(barriers[0].is_broken().await.unwrap());
    assert_eq!(barriers[0].waiting().await.unwrap(), 0);
}

/// On one thread, a dropped participant that kept polling would block its own leave request.
#[test]
async fn a_dropped_participant_leaves_at_once() {
    let keeper = Keeper::embedded();
    for round in 0..200 {
        let barrier = keeper.barrier(format!("gone:{round}"), 2);

        // The participant arrives, and is dropped at the end of this block.
        {
            let mut waiting = std::pin::pin!(barrier.wait());
            while !matches!(barrier.waiting().await, Ok(1)) {
                assert!(poll_immediate(waiting.as_mut()).await.is_none());
                tokio::task::yield_now().await;
            }
        }

        // The leave request runs in the background. Ten yields are plenty for that.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert!(barrier.is_broken().await.unwrap(), "round {round}");
    }
}

/// Embedded only. On Redis the keeper's thread continues the heartbeat until the process dies; see
/// `faults::redis::processes::barrier`.
#[test(multi_thread)]
async fn a_participant_whose_runtime_ended_breaks_the_barrier_with_its_lease() {
    // The lease starts to run only when the runtime has ended.
    let clock = SteeredClock::running();
    clock.stop();
    let keeper = Keeper::builder().clock(clock.clone()).embedded();
    let barrier = keeper.barrier("deaf", 3);
    let waiting = spawn_participant(&barrier);
    wait_for_participants(&barrier, 1).await;

    // The second participant belongs to a keeper on a runtime of its own.
    let doomed_runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let peer = {
        let _inside = doomed_runtime.enter();
        keeper.embedded_peer().unwrap()
    };

    let lease = Duration::from_millis(400);
    doomed_runtime.spawn(async move { peer.barrier("deaf", 3).lease(Lease::renewed(lease)).wait().await });
    wait_for_participants(&barrier, 2).await;

    doomed_runtime.shutdown_background();
    clock.go_on();
    assert_broken(&soon("the end of its lease", waiting).await.unwrap(), "deaf");
}

#[test(on = STORES)]
async fn a_broken_barrier_stays_so_until_it_is_reset(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "broken", 2).await;

    // A wait that times out breaks the barrier. With a zero timeout, its arrival is sure to reach the server first.
    let waited = barriers[0].clone().max_wait(Duration::ZERO).wait().await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));
    wait_for("a broken barrier", async || barriers[1].is_broken().await.unwrap()).await;
    for _ in 0..3 {
        assert_broken(&soon("an error", barriers[1].wait()).await, "broken");
    }

    barriers[1].reset().await.unwrap();
    assert!(!barriers[0].is_broken().await.unwrap());
    let waiting = spawn_participant(&barriers[0]);
    let met = soon("the other", barriers[1].wait()).await.unwrap();
    assert_eq!(soon("the first", waiting).await.unwrap().unwrap().round, met.round);
}

#[test(on = STORES.core())]
async fn a_reset_breaks_the_round_and_starts_a_new_one(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "reset", 3).await;
    let waiting = [spawn_participant(&barriers[0]), spawn_participant(&barriers[1])];
    wait_for_participants(&barriers[0], 2).await;

    barriers[1].reset().await.unwrap();
    for waiting in waiting {
        assert_broken(&soon("those who waited", waiting).await.unwrap(), "reset");
    }
    assert_eq!(inspect(&store, "reset").await, State::idle(3));

    let waiting = [spawn_participant(&barriers[0]), spawn_participant(&barriers[1])];
    soon("the third", barriers[0].wait()).await.unwrap();
    for waiting in waiting {
        soon("the others", waiting).await.unwrap().unwrap();
    }
}

#[test(on = STORES)]
async fn a_reset_of_an_idle_barrier_breaks_nothing(store: StoreUnderTest) {
    let barriers = barrier_handles(&store, 2, "idle", 2).await;
    barriers[0].reset().await.unwrap();
    let waiting = spawn_participant(&barriers[0]);
    let first = soon("a round", barriers[1].wait()).await.unwrap();
    soon("a round", waiting).await.unwrap().unwrap();

    barriers[0].reset().await.unwrap();
    let waiting = spawn_participant(&barriers[0]);
    let second = soon("a round", barriers[1].wait()).await.unwrap();
    soon("a round", waiting).await.unwrap().unwrap();
    assert!(second.round > first.round);
}

#[test(on = STORES)]
async fn closing_the_keeper_breaks_the_round_at_once(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let stays = spawn_participant(&second.barrier("closing", 3));
    let barrier = first.barrier("closing", 3);
    let goes = spawn_participant(&barrier);
    wait_for_participants(&barrier, 2).await;

    soon("the close", first.close()).await;
    let closed = soon("the one that goes", goes).await.unwrap();
    assert_matches!(closed, Err(Error::Closed));

    assert!(
        second.barrier("closing", 3).is_broken().await.unwrap(),
        "before `close` returned"
    );

    assert_broken(&soon("the one that stays", stays).await.unwrap(), "closing");
    assert_matches!(barrier.wait().await, Err(Error::Closed));
}
