//! Waiters and holders of a keeper that lists all sentinels, while the master or most sentinels fail.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease};
use lockkeeper_redis_model::Fault;

use super::SENTINELS;
use crate::fixture::{MASTER, Model, REPLICA, Setup, locking, ms, secs, soon};

#[test(paused)]
async fn waiters_retry_on_the_new_master() {
    let model = Model::new(Setup::Sentinel, 1);
    let holder = model.connect("").await.unwrap();
    let guard = holder.mutex("hot").lease(Lease::fixed(secs(120))).lock().await.unwrap();
    let waiter = locking(&model.connect("").await.unwrap().mutex("hot"));
    model.wait_for_subscriber(MASTER, "hot").await;

    model.fail_over(SENTINELS[0]);
    model.wait_for_subscriber(REPLICA, "hot").await;

    // Each keeper learns of the failover by itself. A release that came too early would go to the old master.
    let _probe = soon("the holder's move", holder.mutex("probe").lock()).await.unwrap();
    assert!(model.has(REPLICA, "probe"));
    assert!(!waiter.is_finished(), "it is still held");

    guard.unlock().await.unwrap();
    let (taken, _) = soon("the freed lock", waiter).await.unwrap().unwrap();
    taken.unlock().await.unwrap();
}

/// Finding the master needs a majority of the configured sentinels. A connected keeper works without them.
#[test(paused)]
async fn a_minority_leads_nobody_to_a_master() {
    let model = Model::new(Setup::Sentinel, 1);
    let before = model.connect("").await.unwrap();
    let known = before.mutex("known").lease(Lease::renewed(ms(1_500)));
    let guard = known.lock().await.unwrap();

    let frozen = model.begin(Fault::Frozen(SENTINELS[1]));
    model.crash(SENTINELS[2]);
    let error = soon("a result", model.connect("")).await.map(drop).unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(error.to_string().contains("majority"), "{error}");

    // The existing connection needs no sentinel.
    before.mutex("other").lock().await.unwrap().unlock().await.unwrap();
    assert_ne!(guard.remaining(), Duration::ZERO);

    model.end(frozen);
    let found = model.connect("").await.unwrap();
    assert_matches!(found.mutex("known").try_lock().await, Err(Error::Busy { .. }));
    assert_eq!(guard.state(), HoldState::Held);
}
