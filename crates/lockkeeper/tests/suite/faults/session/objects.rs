//! How the drivers write records: with lost replies, late requests, and many entries or competitors.

use futures_util::future::join_all;
use lockkeeper::{Keeper, LatchEnd};
use lockkeeper_testkit::wait_until;
use tokio::time::timeout;

use super::{ETCD, LONG_TIMEOUT, ZOOKEEPER, wait_for_waiters};
use crate::fixture::{LASTING, RelayedNamespace, SessionStore};

/// Part of each request that writes a record for an operation.
fn write_marker(store: SessionStore) -> &'static str {
    match store {
        SessionStore::Consensus(_) => "process-",
        SessionStore::Postgres => r#""role":"process""#,
    }
}

/// The start of the names of *receipts*: small entries from which a keeper learns a write's result after a lost reply.
const RECEIPTS: &str = "lockkeeper_result";

/// A keeper that uses the relay, and whose next write is the one that a test means.
async fn warm_relayed(namespace: &RelayedNamespace) -> Keeper {
    let keeper = namespace.relayed(LASTING).await;
    // On ZooKeeper the first write under a name may fail, and only teach the client which nodes exist.
    keeper.latch("first").try_set_count(1).await.unwrap();
    keeper.latch("first").remove().await.unwrap();
    namespace.wait_for_cleanup(RECEIPTS).await;
    keeper
}

/// The record is deleted and created again before the retry, so it cannot say what happened.
#[test(multi_thread, wire = SessionStore::ALL)]
async fn a_count_down_whose_reply_is_lost_counts_once(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let latch = warm_relayed(&namespace).await.latch("l");
    let other = namespace.keeper().await.latch("l");
    other.try_set_count(2).await.unwrap();

    namespace.relay.hold_replies_from(write_marker(store));
    let recreate_and_lose_reply = async {
        wait_until("the write", LONG_TIMEOUT, async || matches!(other.count().await, Ok(1))).await;
        assert_eq!(other.count_down().await.unwrap(), 0);
        assert!(other.try_set_count(2).await.unwrap());
        namespace.lose_replies();
    };
    let (remaining, ()) = tokio::join!(latch.count_down(), recreate_and_lose_reply);

    // The retry reports the first attempt's result, and leaves the new latch alone.
    assert_eq!(remaining.unwrap(), 1);

    assert_eq!(other.count().await.unwrap(), 2);
    namespace.wait_for_cleanup(RECEIPTS).await;
}

/// The late request expects no record, and finds none again.
#[test(multi_thread, wire = SessionStore::ALL)]
async fn a_change_that_arrives_after_its_retry_has_no_effect(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let semaphore = warm_relayed(&namespace).await.semaphore("s");

    // The first request is held back, and its connection closed. The retry adds the permits.
    namespace.relay.hold_requests_from(write_marker(store));
    let strand_request = async {
        wait_until("the request", LONG_TIMEOUT, async || namespace.relay.held_bytes() > 0).await;
        namespace.relay.strand();
    };
    let (added, ()) = tokio::join!(semaphore.add_permits(3), strand_request);
    added.unwrap();

    assert_eq!(semaphore.total_permits().await.unwrap(), 3);
    assert!(semaphore.remove().await.unwrap());

    // Now the first request arrives. The repeated reads give it time to take effect.
    namespace.relay.release();
    for _ in 0..20 {
        assert_eq!(semaphore.total_permits().await.unwrap(), 0);
    }
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_cancelled_wait_leaves_the_latch(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keeper = namespace.keeper().await;
    let latch = keeper.latch("l");
    latch.try_set_count(1).await.unwrap();

    tokio::select! {
        biased;
        end = latch.wait() => panic!("{end:?}"),
        () = wait_for_waiters(&keeper, "l", 1) => {}
    }
    wait_for_waiters(&keeper, "l", 0).await;
}

/// Each process has more participants than fit into one transaction.
#[test(multi_thread, stores = [ETCD], long = [ZOOKEEPER, SessionStore::Postgres])]
async fn a_large_barrier_opens_and_ends_with_its_keepers(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keepers = namespace.keepers(2).await;

    let wait = async |keeper: &Keeper| keeper.barrier("b", 300).wait().await.unwrap();
    let mut met = join_all(keepers.iter().cycle().take(300).map(wait)).await;
    met.sort_by_key(|seat| seat.index);
    assert!(met.iter().map(|seat| seat.index).eq(0..300));
    assert!(met.iter().all(|seat| seat.round == met[0].round));

    join_all(keepers.iter().map(Keeper::close)).await;
    namespace.wait_for_cleanup("b").await;
    let next = namespace.keeper().await.barrier("b", 1).wait().await.unwrap();
    assert!(next.round > met[0].round);
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn competing_count_downs_all_succeed_and_leave_nothing(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keepers = namespace.keepers(8).await;
    let latch = keepers[0].latch("done");
    latch.try_set_count(1_200).await.unwrap();

    // 400 callers count down three times each. Every remaining count must be reported exactly once.
    let callers = keepers.iter().cycle().take(400).map(async |keeper| {
        let count_down = async || keeper.latch("done").count_down().await.unwrap();
        [count_down().await, count_down().await, count_down().await]
    });
    let (end, counts) = tokio::join!(timeout(LONG_TIMEOUT, latch.wait()), join_all(callers));

    let mut counts = counts.concat();
    counts.sort_unstable();
    assert_eq!(end.unwrap().unwrap(), LatchEnd::Open);
    assert_eq!(counts, (0..1_200).collect::<Vec<_>>());

    namespace.wait_for_cleanup("done").await;
    namespace.wait_for_cleanup(RECEIPTS).await;
}
