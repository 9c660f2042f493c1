//! Thousands of callers arrive at once at a slow etcd. `tests/simulation/bursts.rs` has the exact times.
//!
//! The last callers of such a burst wait for longer than a call may go without a reply. The server is answering the
//! others meanwhile, so no call may fail, and no other hold of the keeper may become doubtful.

use futures_util::future::join_all;
use lockkeeper::{HoldState, Unlocked};
use lockkeeper_testkit::Relay;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;
use crate::fixture::RelayedNamespace;

/// The number of callers.
const BURST: usize = 5_000;

/// How long a call may go without a reply.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// How often the relay holds all replies back, and for how long. Together the pauses outlast [`UNREACHABLE_AFTER`].
const PAUSES: usize = 25;
const PAUSE: Duration = Duration::from_millis(200);

/// Runs `burst` on a keeper whose replies are slow at first. Panics if another hold of that keeper becomes doubtful.
async fn run_with_slow_replies(namespace: &RelayedNamespace, burst: impl AsyncFnOnce(&Keeper)) {
    let builder = Keeper::builder().unreachable_after(UNREACHABLE_AFTER);
    let keeper = builder.connect(&namespace.relayed_url()).await.unwrap();
    let unrelated = keeper.mutex("unrelated").lock().await.unwrap();

    let slow_burst = async {
        tokio::join!(delay_replies(&namespace.relay, &keeper), burst(&keeper));
    };
    tokio::select! {
        () = wait_for_doubt(&unrelated) => panic!("the unrelated hold is {:?}", unrelated.state()),
        ended = timeout(LONG_TIMEOUT * 10, slow_burst) => ended.unwrap(),
    }

    assert_eq!(unrelated.unlock().await.unwrap(), Unlocked::Freed);
}

/// Lets the replies to `keeper` through only between [`PAUSES`] pauses.
async fn delay_replies(relay: &Relay, keeper: &Keeper) {
    for _ in 0..PAUSES {
        relay.hold_replies();
        sleep(PAUSE).await;
        let sent = keeper.round_trips();
        relay.release();

        // On a busy machine, the relay could miss a short gap. A new request shows that replies got through.
        let next_request = async {
            while keeper.round_trips() == sent {
                sleep(Duration::from_millis(1)).await;
            }
        };
        // There is no such request if all callers are already waiting or done.
        let _ = timeout(Duration::from_secs(1), next_request).await;
    }
}

/// Returns once the hold is doubtful or lost.
async fn wait_for_doubt(guard: &MutexGuard) {
    while guard.state() == HoldState::Held {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn are_all_queued(observer: &Keeper) -> bool {
    let found = observer.inspect("hot").await;
    found.is_ok_and(|found| found.waiting.len() == BURST)
}

#[test(long, multi_thread)]
async fn thousands_of_fair_waiters_are_all_served() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    let other = namespace.keeper().await;
    let guard = other.fair_mutex("hot").lock().await.unwrap();

    run_with_slow_replies(&namespace, async |keeper| {
        let mut waiters = JoinSet::new();
        for _ in 0..BURST {
            let mutex = keeper.fair_mutex("hot");
            waiters.spawn(async move { mutex.lock().await?.unlock().await });
        }

        // While the lock is held, the queue grows and no waiter gives up.
        while !are_all_queued(&other).await {
            sleep(Duration::from_secs(2)).await;
            let ended = waiters.try_join_next();
            assert!(ended.is_none(), "{ended:?}");
        }

        guard.unlock().await.unwrap();
        for turn in waiters.join_all().await {
            assert!(turn.is_ok(), "{turn:?}");
        }
    })
    .await;
}

#[test(long, multi_thread)]
async fn thousands_of_tries_on_free_names_all_succeed() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;

    run_with_slow_replies(&namespace, async |keeper| {
        let mut tries = JoinSet::new();
        for number in 0..BURST {
            let mutex = keeper.mutex(format!("row{number}"));
            tries.spawn(async move { mutex.try_lock().await });
        }

        let mut unlocks = Vec::new();
        for tried in tries.join_all().await {
            let guard = tried.unwrap();
            unlocks.push(tokio::spawn(guard.unlock()));
        }

        for joined in join_all(unlocks).await {
            let unlocked = joined.unwrap();
            assert!(unlocked.is_ok(), "{unlocked:?}");
        }
    })
    .await;

    namespace.wait_for_cleanup("row").await;
}
