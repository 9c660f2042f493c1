//! A thousand callers of one process wait for one name, and half of them cancel.

use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::RedisServer;
use tokio::task::JoinSet;

const CROWD: usize = 1000;

/// Queues a crowd behind the guard `held`, cancels every second caller and releases. All others must be served.
async fn assert_crowd_is_served<G, F>(what: &str, keeper: &Keeper, held: impl Sized, take: impl Fn(Keeper) -> F)
where
    F: Future<Output = Result<G, Error>> + Send + 'static,
    G: Send + 'static,
{
    let mut staying = JoinSet::new();
    let mut leaving = JoinSet::new();
    for number in 0..CROWD {
        let taking = take(keeper.clone());
        let set = if number % 2 == 0 { &mut staying } else { &mut leaving };
        set.spawn(async move { taking.await.map(drop) });
        if number % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }

    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(staying.try_join_next().is_none(), "a caller of {what} has not waited");

    leaving.abort_all();
    drop(held);

    let all = async {
        while let Some(taken) = staying.join_next().await {
            taken.unwrap().unwrap_or_else(|error| panic!("{what}: {error:?}"));
        }
    };
    let ended = tokio::time::timeout(Duration::from_mins(1), all).await;
    assert!(ended.is_ok(), "{} of {what} still wait", staying.len());
}

async fn assert_every_object_serves_a_crowd(keeper: Keeper) {
    // Makes each call once to hold its object, and then for a whole crowd.
    macro_rules! each {
        ($($what:literal: |$keeper:ident| $call:expr;)*) => {$({
            let call = |$keeper: Keeper| async move { $call.await };
            let held = call(keeper.clone()).await.unwrap();
            assert_crowd_is_served($what, &keeper, held, call).await;
        })*};
    }

    keeper.semaphore("permits").try_set_permits(1).await.unwrap();
    each! {
        "mutex": |keeper| keeper.mutex("mutex").lock();
        "fair": |keeper| keeper.fair_mutex("fair").lock();
        "fenced": |keeper| keeper.redisson_fenced_mutex("fenced").lock();
        "spin": |keeper| keeper.spin_mutex("spin").lock();
        "multi": |keeper| keeper.multi_lock(["m:1", "m:2"]).lock();
        "permits": |keeper| keeper.semaphore("permits").acquire();
        "write": |keeper| keeper.rwlock("rwlock").write();
        "election": |keeper| keeper.election("election").campaign();
    }

    // Readers wait only for a writer.
    let held = keeper.rwlock("rwlock").write().await.unwrap();
    assert_crowd_is_served("readers", &keeper, held, |keeper| async move {
        keeper.rwlock("rwlock").read().await
    })
    .await;

    assert_crowd_meets_at_a_barrier(&keeper).await;

    assert!(keeper.close().await.unconfirmed.is_empty());
}

/// No participant cancels here, because that would break the barrier.
async fn assert_crowd_meets_at_a_barrier(keeper: &Keeper) {
    let parties = u32::try_from(CROWD).unwrap();
    let barrier = keeper.barrier("meet", parties);

    let mut participants = JoinSet::new();
    for _ in 0..CROWD {
        let barrier = barrier.clone();
        participants.spawn(async move { barrier.wait().await.unwrap().index });
    }
    let met = tokio::time::timeout(Duration::from_mins(1), participants.join_all()).await;

    let mut indices = met.expect("all parties meet");
    indices.sort_unstable();
    assert!(indices.into_iter().eq(0..parties));
}

#[test(long, multi_thread)]
async fn nobody_of_a_thousand_is_forgotten_on_redis() {
    let server = RedisServer::start();
    // On a busy machine some callers wait long for a reply. That must not fail this test.
    let keeper = Keeper::builder().unreachable_after(Duration::from_mins(1));
    assert_every_object_serves_a_crowd(keeper.connect(&server.url()).await.unwrap()).await;
}

#[test(paused)]
async fn nobody_of_a_thousand_is_forgotten_on_the_embedded_engine() {
    assert_every_object_serves_a_crowd(Keeper::embedded()).await;
}
