//! Waiting, while keys and leases are removed and the history is compacted.

use lockkeeper::LossReason;
use tokio::time::timeout;

use super::*;
use crate::fixture::LONG_TIMEOUT;

/// Revokes the lease that is named in an entry's value.
fn revoke(server: &Ensemble, key: &str) {
    let value = etcdctl(server, &format!("get --print-value-only {key}"));
    let (lease, _) = value.split_once('-').unwrap();
    etcdctl(server, &format!("lease revoke {lease}"));
}

#[test(wire)]
async fn a_holder_learns_of_its_revoked_lease_and_gets_a_new_one() {
    let (server, root, [holder, other]) = shared().await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiter = enqueue(&other, "a").await;

    revoke(server, &stored_keys(server, &format!("{root}/a/"))[0]);
    assert!(waiter.await.unwrap().unwrap().token() > guard.token());
    assert_eq!(
        timeout(LONG_TIMEOUT, guard.lost()).await.unwrap(),
        LossReason::GoneOnServer
    );

    drop(holder.mutex("b").try_lock().await.unwrap());
}

#[test(stores)]
async fn a_waiter_whose_lease_is_revoked_goes_to_the_end_of_the_queue() {
    let (server, root, [holder, first, second]) = shared().await;
    let queue = || stored_keys(server, &format!("{root}/a/"));
    let guard = holder.mutex("a").lock().await.unwrap();
    let first = enqueue(&first, "a").await;
    let second = enqueue(&second, "a").await;

    revoke(server, &queue()[1]);
    wait_until("a new entry", LONG_TIMEOUT, async || queue().len() == 3).await;
    assert!(!first.is_finished());
    assert!(!second.is_finished());

    guard.unlock().await.unwrap();
    let token = second.await.unwrap().unwrap().token();
    assert!(first.await.unwrap().unwrap().token() > token);
}

#[test(stores)]
async fn a_waiter_that_is_removed_together_with_the_holder_needs_a_new_entry() {
    let (server, root, [holder, other]) = shared().await;
    let _guard = holder.mutex("a").lock().await.unwrap();
    let waiter = enqueue(&other, "a").await;

    etcdctl(server, &format!("del --prefix {root}/a/"));
    let guard = waiter.await.unwrap().unwrap();
    assert_eq!(other.inspect("a").await.unwrap().holders[0].owner, guard.owner());
}

#[test(stores)]
async fn waiters_survive_a_compaction_and_leave_no_watch() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relay = server.relay(0);
    let [holder] = keepers(&server.url()).await;
    let [other] = keepers(&server.url_of(&[relay.address()])).await;

    let a = holder.mutex("a").lock().await.unwrap();
    let b = holder.mutex("b").lock().await.unwrap();
    let for_a = enqueue(&other, "a").await;
    let for_b = enqueue(&other, "b").await;

    // Each holder and each waiter has a watch, and each keeper has one stream for all of its watches.
    wait_for_watches(&server, 4).await;
    assert_eq!(metric(&server, &["mvcc_watch_stream_total"]).await, 2);

    // The waiters miss a release, and the history of it is compacted. Each revision has 64 tokens.
    relay.hold();
    a.unlock().await.unwrap();
    let revision = holder.mutex("c").lock().await.unwrap().token().get() / 64;
    etcdctl(&server, &format!("compaction --physical {revision}"));
    relay.cut();
    relay.release();
    drop(for_a.await.unwrap().unwrap());
    wait_for_watches(&server, 2).await;

    b.unlock().await.unwrap();
    drop(for_b.await.unwrap().unwrap());
    wait_for_watches(&server, 0).await;
}
