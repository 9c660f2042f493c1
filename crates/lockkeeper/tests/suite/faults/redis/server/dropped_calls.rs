//! The reply to a dropped call never reaches another caller.

use std::pin::Pin;
use std::task::Poll;

use lockkeeper::Layout;
use lockkeeper_testkit::wait_until;
use tokio::time::timeout;

use crate::fixture::{ALL_ROUNDS, ProxiedRedis, SOON, soon};

/// Polls `future` at most `polls` times, and drops it if it is still pending.
async fn polled<F: Future + Unpin>(mut future: F, polls: u32) -> Option<F::Output> {
    for _ in 0..polls {
        let poll = std::future::poll_fn(|cx| Poll::Ready(Pin::new(&mut future).poll(cx))).await;
        if let Poll::Ready(output) = poll {
            return Some(output);
        }
        tokio::task::yield_now().await;
    }
    None
}

/// Dropped calls must not shift replies to other callers. Each reply is checked for data unique to its request.
#[test(wire, multi_thread)]
async fn dropped_calls_never_mix_replies_up() {
    const TASKS: u64 = 8;
    const ROUNDS: u32 = 60;
    let seed = lockkeeper_testkit::first_seed();
    note!("seed {seed}");
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..TASKS {
        let keeper = keeper.clone();
        let mut random = fastrand::Rng::with_seed(seed ^ (task + 1));
        tasks.spawn(async move {
            let mut compared = 0;
            for round in 0..ROUNDS {
                let name = format!("mixed{task}-{round}");
                let mutex = keeper.mutex(&name);
                drop(polled(Box::pin(mutex.try_lock()), random.u32(..6)).await);
                drop(polled(Box::pin(keeper.inspect(&name)), random.u32(..6)).await);

                // A dropped attempt may hold it for as long as its clean-up takes.
                let guard = mutex.lock().await.unwrap();
                let seen = keeper.inspect(&name).await.unwrap();
                assert_eq!(seen.holders[0].owner, guard.owner(), "{name}: somebody else's answer");
                // If a block of tokens was reserved, the record holds the block's last token.
                assert!(seen.token >= Some(guard.token()), "{name}: an old answer");
                compared += 1;

                if random.u32(..2) == 0 {
                    drop(polled(Box::pin(guard.unlock()), random.u32(..4)).await);
                } else {
                    guard.unlock().await.unwrap();
                }
            }
            compared
        });
    }

    let mut compared = 0;
    while let Some(done) = timeout(ALL_ROUNDS, tasks.join_next()).await.expect("all rounds") {
        compared += done.unwrap();
    }
    assert_eq!(compared, TASKS * u64::from(ROUNDS));

    let report = soon("all clean-up", keeper.close()).await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    wait_until("all locks free", SOON, async || {
        let keys = redis.server().keys().await;
        let left: Vec<_> = keys.into_iter().filter(|key| key.starts_with("mixed")).collect();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
    redis.assert_every_key_expires().await;
}
