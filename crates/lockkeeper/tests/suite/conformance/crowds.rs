//! A thousand callers of one process wait for one name, and half of them cancel.

use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::RedisServer;
use tokio::task::JoinSet;

const CROWD: usize = 1000;

async fn crowd<G, F>(what: &str, keeper: &Keeper, held: G, take: impl Fn(Keeper) -> F)
where
    F: Future<Output = Result<G, Error>> + Send + 'static,
    G: Send + 'static,
{
    let mut stay = JoinSet::new();
    let mut go = JoinSet::new();
    for number in 0..CROWD {
        let taking = take(keeper.clone());
        let set = if number % 2 == 0 { &mut stay } else { &mut go };
        set.spawn(async move { taking.await.map(drop) });
        if number % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }

    tokio::time::sleep(Duration::from_millis(300)).await;
    go.abort_all();
    drop(held);

    let all = async {
        while let Some(taken) = stay.join_next().await {
            taken.unwrap().unwrap_or_else(|error| panic!("{what}: {error:?}"));
        }
    };
    let ended = tokio::time::timeout(Duration::from_secs(60), all).await;
    assert!(ended.is_ok(), "{} of {what} still wait", stay.len());
}

async fn crowds(keeper: Keeper) {
    macro_rules! each {
        ($($what:literal: |$keeper:ident| $call:expr;)*) => {$({
            let call = |$keeper: Keeper| async move { $call.await };
            let held = call(keeper.clone()).await.unwrap();
            crowd($what, &keeper, held, call).await;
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

    let held = keeper.rwlock("rwlock").write().await.unwrap();
    let held = held.downgrade().await.unwrap();
    crowd("readers", &keeper, held, |keeper| async move {
        keeper.rwlock("rwlock").read().await
    })
    .await;

    let met = keeper.barrier("meet", u32::try_from(CROWD).unwrap());
    let mut parties = JoinSet::new();
    for _ in 0..CROWD {
        let met = met.clone();
        parties.spawn(async move { met.wait().await.unwrap().index });
    }
    let all = tokio::time::timeout(Duration::from_secs(60), parties.join_all()).await;

    let mut all = all.expect("all parties meet");
    all.sort_unstable();
    assert!(
        all.iter()
            .enumerate()
            .all(|(position, index)| u32::try_from(position) == Ok(*index))
    );

    assert!(keeper.close().await.unconfirmed.is_empty());
}

#[test(long, multi_thread)]
async fn nobody_of_a_thousand_is_forgotten_on_redis() {
    let server = RedisServer::start();
    // On a busy machine some callers wait long for a reply. That must not fail this test.
    let keeper = Keeper::builder().unreachable_after(Duration::from_secs(60));
    crowds(keeper.connect(&server.url()).await.unwrap()).await;
}

#[test(paused)]
async fn nobody_of_a_thousand_is_forgotten_on_the_embedded_engine() {
    crowds(Keeper::embedded()).await;
}
