//! How many requests the fair mutex's waiters send.

use std::time::Duration;

use lockkeeper::Keeper;

use crate::fixture::proxied_redis::{locking, taking_a_turn};
use crate::fixture::soon;

#[test(paused)]
async fn idle_waiters_share_one_poll_and_keep_their_order() {
    let keeper = Keeper::embedded();
    let guard = keeper.fair_mutex("f").lock().await.unwrap();

    let mut callers = Vec::new();
    for _ in 0..200 {
        callers.push(locking(&keeper.fair_mutex("f")));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    // The waiter that polls is cancelled, so the next one takes over.
    callers.remove(0).abort();

    // About one request a second, for all waiters together.
    let before = keeper.round_trips();
    tokio::time::sleep(Duration::from_secs(100)).await;
    let idle = keeper.round_trips();
    assert!((90..115).contains(&(idle - before)), "{} requests", idle - before);

    guard.unlock().await.unwrap();
    for caller in callers {
        let turn = tokio::time::timeout(Duration::from_millis(1), caller).await;
        let (guard, _) = turn.unwrap().unwrap().unwrap();
        guard.unlock().await.unwrap();
    }

    let requests = keeper.round_trips() - idle;
    // Each turn costs a release. After so long a sleep, each waiter also confirms its hand-off with a request.
    assert!((390..420).contains(&requests), "{requests} requests for 200 turns");
}

#[test(paused)]
async fn a_handoff_after_a_short_wait_needs_no_request() {
    let keeper = Keeper::embedded();
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    let callers: Vec<_> = (0..200).map(|_| taking_a_turn(&keeper.fair_mutex("f"))).collect();
    tokio::time::sleep(Duration::from_secs(5)).await;

    let before = keeper.round_trips();
    guard.unlock().await.unwrap();
    for caller in callers {
        soon("a turn", caller).await.unwrap().unwrap();
    }

    let requests = keeper.round_trips() - before;

    // Each turn costs only its release.
    assert!(requests < 220, "{requests} requests for 200 turns");
}
