//! Thousands of callers arrive at once at a slow etcd. `tests/simulation/bursts.rs` has the exact times.

use futures_util::future::join_all;
use lockkeeper::{HoldState, Unlocked};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::fixture::RelayedNamespace;

const BURST: usize = 5_000;

/// Runs a burst on a keeper whose other hold must never be doubtful.
///
/// The replies first come in waves, so the last callers wait for longer than a call may go without a reply.
async fn on_a_slow_server(namespace: &RelayedNamespace, burst: impl AsyncFnOnce(&Keeper)) {
    let builder = Keeper::builder().unreachable_after(Duration::from_secs(3));
    let keeper = builder.connect(&namespace.relayed_url()).await.unwrap();
    let unrelated = keeper.mutex("unrelated").lock().await.unwrap();
    let waves = async {
        for _ in 0..25 {
            namespace.relay.hold_replies();
            sleep(Duration::from_millis(200)).await;
            let sent = keeper.round_trips();
            namespace.relay.release();
            // On a busy machine, the relay could miss a pause of a fixed length. New requests show that it has not.
            let has_reacted = async {
                while keeper.round_trips() == sent {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let _ = timeout(Duration::from_secs(1), has_reacted).await;
        }
    };
    let is_in_doubt = async {
        while unrelated.state() == HoldState::Held {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = is_in_doubt => panic!("the unrelated hold is {:?}", unrelated.state()),
        ended = timeout(LONG_TIMEOUT * 10, async { tokio::join!(waves, burst(&keeper)) }) => drop(ended.unwrap()),
    }
    assert_eq!(unrelated.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(long, multi_thread)]
async fn thousands_of_fair_waiters_are_all_served() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    let other = namespace.keeper().await;
    let guard = other.fair_mutex("hot").lock().await.unwrap();
    on_a_slow_server(&namespace, async |keeper| {
        let mutexes = (0..BURST).map(|_| keeper.fair_mutex("hot"));
        let mut waiters = JoinSet::from_iter(mutexes.map(async |mutex| mutex.lock().await?.unlock().await));
        while !(other.inspect("hot").await).is_ok_and(|state| state.waiting.len() == BURST) {
            sleep(Duration::from_secs(2)).await;
            let ended = waiters.try_join_next();
            assert!(ended.is_none(), "{ended:?}");
        }
        guard.unlock().await.unwrap();
        let failure = waiters.join_all().await.into_iter().find_map(Result::err);
        assert!(failure.is_none(), "{failure:?}");
    })
    .await;
}

#[test(long, multi_thread)]
async fn thousands_of_tries_on_free_names_all_succeed() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    on_a_slow_server(&namespace, async |keeper| {
        let mutexes = (0..BURST).map(|number| keeper.mutex(format!("row{number}")));
        let tries = JoinSet::from_iter(mutexes.map(async |mutex| mutex.try_lock().await));
        let guards = tries.join_all().await.into_iter().map(Result::unwrap);
        let unlocks = join_all(guards.map(|guard| tokio::spawn(guard.unlock()))).await;
        let failure = unlocks.into_iter().find_map(|unlock| unlock.unwrap().err());
        assert!(failure.is_none(), "{failure:?}");
    })
    .await;
    namespace.wait_for_cleanup("row").await;
}
