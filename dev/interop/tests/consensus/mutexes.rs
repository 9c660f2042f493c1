//! Cases for the peers' mutexes.

use std::time::{Duration, Instant};

use lockkeeper::ObjectKind;
use lockkeeper_interop::consensus::Library;

use crate::stage::Side::{Ours, Theirs};
use crate::stage::{Stage, keep_waiting, served_in_order};

pub(crate) async fn a_killed_peer_frees_the_lock(stage: Stage) {
    let peer = stage.start_peer(Duration::from_secs(4));
    let token: u64 = peer.thread("holder").ask(stage.request("acquire")).await;
    let _queued = peer.thread("waiter").start(stage.request("acquire"));
    stage.has_waiters(1).await;
    let ours = stage.enqueue(Ours, 2).await;
    peer.kill();
    assert!(ours.granted().await.token > Some(token));
}

pub(crate) async fn a_forced_unlock_wakes_the_next_peer(stage: Stage) {
    let keeper = stage.keeper().await;
    let _stuck = stage.acquire(Theirs, 0).await;
    let (next, last) = (stage.enqueue(Theirs, 1).await, stage.enqueue(Ours, 2).await);
    let found = keeper.inspect(stage.name).await.unwrap();
    assert_eq!((found.kind, found.holders.len()), (Some(ObjectKind::Mutex), 1));
    assert!(keeper.force_unlock(stage.name).await.unwrap());
    served_in_order(next.granted().await, vec![last]).await;
}

pub(crate) async fn other_mutexes_exclude_the_peer(stage: Stage) {
    let keeper = stage.keeper().await;
    let fair = keeper.fair_mutex(stage.name);
    let multi = keeper.multi_mutex([stage.name, &format!("{}:other", stage.name)]);

    let guard = fair.lock().await.unwrap();
    let waiter = stage.enqueue(Theirs, 1).await;
    keep_waiting([&waiter]).await;
    guard.unlock().await.unwrap();
    let theirs = waiter.granted().await;
    assert!(fair.try_lock().await.unwrap_err().is_contention());
    assert!(multi.try_lock().await.unwrap_err().is_contention());
    theirs.release().await;

    let guard = multi.lock().await.unwrap();
    let waiter = stage.enqueue(Theirs, 1).await;
    keep_waiting([&waiter]).await;
    guard.unlock().await.unwrap();
    waiter.granted().await.release().await;
}

pub(crate) async fn a_cooldown_excludes_the_peer(stage: Stage) {
    let (keeper, period) = (stage.keeper().await, Duration::from_secs(2));
    let (start, mut waiter) = (Instant::now(), None);
    let job = keeper.job_lock(stage.name).at_least(period);
    let _ = job
        .run(async |_| waiter = Some(stage.enqueue(Theirs, 1).await))
        .await
        .unwrap();
    let theirs = waiter.expect("the job ran").granted().await;
    // The cooldown is counted in whole milliseconds.
    assert!(
        start.elapsed() >= period - Duration::from_millis(2),
        "{:?}",
        start.elapsed()
    );
    theirs.release().await;
}

pub(crate) async fn names_map_to_the_peers_paths(stage: Stage) {
    for (root, suffix) in [("", ""), ("/deep/root", ":größe"), ("", "/7")] {
        let name = format!("{}{suffix}", stage.name).leak();
        let stage = stage.at(root, name);
        let held = stage.acquire(Ours, 0).await;
        served_in_order(held, vec![stage.enqueue(Theirs, 1).await]).await;
    }
}

/// No node name suits both Curator and an unmodified kazoo, and Lockkeeper writes Curator's.
pub(crate) async fn an_unmodified_lock_is_respected_but_ignores_ours(stage: Stage) {
    let stage = stage.with("unmodified");
    let theirs = stage.acquire(Theirs, 0).await;
    served_in_order(theirs, vec![stage.enqueue(Ours, 1).await]).await;
    let _ours = stage.acquire(Ours, 0).await;
    assert_eq!(stage.ask(0, "try").await, "true");
}

pub(crate) async fn curator_shares_the_same_queue(kazoo: Stage) {
    let curator = Stage::new(Library::Curator, "mutex", kazoo.name).await;
    let held = kazoo.acquire(Theirs, 0).await;
    let waiters = vec![
        curator.enqueue(Theirs, 1).await,
        kazoo.enqueue(Theirs, 2).await,
        kazoo.enqueue(Ours, 3).await,
        curator.enqueue(Theirs, 4).await,
    ];
    served_in_order(held, waiters).await;
}
