//! A proxy leads to a promoted replica, and keeps its connections to the old master.

use lockkeeper::{HoldState, Keeper};
use lockkeeper_redis_model::Cut;
use tokio::time::{sleep, timeout};

use crate::fixture::{MASTER, REPLICA, Setup, Site, Warnings, cut, locking, ms, secs};

fn switch_to_replica(site: &Site) {
    site.promote(REPLICA);
    site.point_proxy(REPLICA);
}

async fn lock_once(keeper: &Keeper) {
    keeper.mutex("used").lock().await.unwrap().unlock().await.unwrap();
}

/// A waiter writes nothing, so it excuses no replica. The old master's copy of the lock expires with its lease.
#[test(paused)]
async fn a_waiter_follows_before_the_old_copy_expires() {
    let site = Site::new(Setup::Proxy, 1);
    let [holder, waiter] = [site.connect("").await.unwrap(), site.connect("").await.unwrap()];
    let guard = holder.mutex("a").lock().await.unwrap();
    let mut waiting = locking(&waiter.mutex("a").max_wait(secs(120)));
    site.wait_for_subscriber(MASTER, "a").await;

    switch_to_replica(&site);

    assert!(timeout(secs(60), &mut waiting).await.is_err(), "two holders");
    assert_eq!(guard.state(), HoldState::Held);
}

/// The old master grants the lock at once, but the new connection is faster than the wait for the replica.
#[test(paused)]
async fn an_idle_keeper_gets_no_guard_from_the_old_master() {
    let site = Site::new(Setup::Proxy, 1);
    let idle = site.connect("").await.unwrap();
    lock_once(&idle).await;

    switch_to_replica(&site);
    let _guard = site.connect("").await.unwrap().mutex("a").lock().await.unwrap();
    sleep(secs(5)).await;

    let second = idle.mutex("a").max_wait(secs(10)).lock().await;
    assert!(second.is_err(), "two holders");
}

/// With its only replica excused, a grant waits for an inquiry, but for no `WAIT`.
#[test(paused)]
async fn no_grant_of_the_old_master_counts_after_the_move() {
    for start in (2_000..5_000).step_by(50) {
        let site = Site::new(Setup::Proxy, 1);
        let warnings = Warnings::collect();
        let client = site.connect("").await.unwrap();
        lock_once(&client).await;
        site.set_latency(client.process, MASTER, ms(100));
        site.begin(cut(Cut::Drop, &[MASTER], &[REPLICA]));
        sleep(secs(5)).await;
        lock_once(&client).await;

        sleep(ms(start)).await;
        switch_to_replica(&site);
        let _guard = client.mutex("a").lock().await.unwrap();

        let has_moved = warnings.count("moving there") > 0;
        assert_eq!(site.has(REPLICA, "a"), has_moved, "{start}");
    }
}
