//! A proxy leads to a promoted replica, and keeps its connections to the old master.

use lockkeeper::{HoldState, Keeper};
use lockkeeper_redis_model::Cut;
use tokio::time::{sleep, timeout};

use crate::fixture::{MASTER, Model, REPLICA, Setup, Warnings, cut, locking, ms, secs};

fn switch_to_replica(model: &Model) {
    model.promote(REPLICA);
    model.point_proxy(REPLICA);
}

async fn lock_once(keeper: &Keeper) {
    keeper.mutex("used").lock().await.unwrap().unlock().await.unwrap();
}

/// A waiter writes nothing, so it excuses no replica. The old master's copy of the lock expires with its lease.
#[test(paused)]
async fn a_waiter_follows_before_the_old_copy_expires() {
    let model = Model::new(Setup::Proxy, 1);
    let [holder, waiter] = [model.connect("").await.unwrap(), model.connect("").await.unwrap()];
    let guard = holder.mutex("a").lock().await.unwrap();
    let mut waiting = locking(&waiter.mutex("a").max_wait(secs(120)));
    model.wait_for_subscriber(MASTER, "a").await;

    switch_to_replica(&model);

    assert!(timeout(secs(60), &mut waiting).await.is_err(), "two holders");
    assert_eq!(guard.state(), HoldState::Held);
}

/// The old master grants the lock at once, but the new connection is faster than the wait for the replica.
#[test(paused)]
async fn an_idle_keeper_gets_no_guard_from_the_old_master() {
    let model = Model::new(Setup::Proxy, 1);
    let idle = model.connect("").await.unwrap();
    lock_once(&idle).await;

    switch_to_replica(&model);
    let _guard = model.connect("").await.unwrap().mutex("a").lock().await.unwrap();
    sleep(secs(5)).await;

    let second = idle.mutex("a").max_wait(secs(10)).lock().await;
    assert!(second.is_err(), "two holders");
}

/// With its only replica excused, a grant waits for an inquiry, but for no `WAIT`.
#[test(paused)]
async fn no_grant_of_the_old_master_counts_after_the_move() {
    for start in (2_000..5_000).step_by(50) {
        let model = Model::new(Setup::Proxy, 1);
        let warnings = Warnings::collect();
        let client = model.connect("").await.unwrap();
        lock_once(&client).await;
        model.set_latency(client.process, MASTER, ms(100));
        model.begin(cut(Cut::Drop, &[MASTER], &[REPLICA]));
        sleep(secs(5)).await;
        lock_once(&client).await;

        sleep(ms(start)).await;
        switch_to_replica(&model);
        let _guard = client.mutex("a").lock().await.unwrap();

        let has_moved = warnings.count("moving there") > 0;
        assert_eq!(model.has(REPLICA, "a"), has_moved, "{start}");
    }
}

/// The proxy passes the server's id on, so it first looks like a second address of the same master.
#[test(paused)]
async fn a_keeper_follows_another_listed_proxy_that_switches_first() {
    let model = Model::new(Setup::HostName, 1);
    model.point_name(&[MASTER]);
    model.add_proxy_to_name();
    let client = model.connect("").await.unwrap();
    lock_once(&client).await;
    sleep(secs(10)).await;

    switch_to_replica(&model);
    let _guard = client.mutex("a").max_wait(secs(30)).lock().await.unwrap();

    assert!(model.has(REPLICA, "a"));
}
