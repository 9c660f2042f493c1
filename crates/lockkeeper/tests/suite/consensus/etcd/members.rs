//! Leaving a member that has gone silent, and the lease that a former leader knows.

use std::collections::BTreeSet;

use lockkeeper_testkit::free_address;

use super::*;

#[tokio::test]
async fn a_short_session_moves_past_silent_and_dead_members() {
    let (server, root, [other]) = shared().await;
    let (first, silent) = (server.relay(0), server.relay(0));
    silent.hold();
    let url = server.url_of(&[first.address(), silent.address(), free_address(), server.address(0)]);
    let [keeper] = keepers(&format!("{url}{root}?session-timeout=4s")).await;
    let (held, wanted) = (
        keeper.mutex("a").lock().await.unwrap(),
        other.mutex("b").lock().await.unwrap(),
    );
    let waiter = enqueue(&keeper, "b").await;
    first.hold();
    wanted.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    let lost = tokio::time::timeout(Duration::from_secs(4), held.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    held.unlock().await.unwrap();
}

#[tokio::test]
async fn a_transaction_that_arrives_after_its_retry_has_no_effect() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relay = server.relay(0);
    let [keeper] = keepers(&(server.url_of(&[relay.address(), server.address(0)]) + "?session-timeout=1h")).await;
    let transactions = async || metric(&server, &["grpc_server_handled_total", "\"Txn\""]).await;
    relay.hold_requests();
    let mutex = keeper.mutex("a").wait(PATIENCE);
    let locking = tokio::spawn(async move { mutex.lock().await });
    wait_until("the transaction", PATIENCE, async || relay.held_bytes() > 150).await;
    relay.strand();
    locking.await.unwrap().unwrap().unlock().await.unwrap();
    let before = transactions().await;
    relay.release();
    wait_until("the late transaction", PATIENCE, async || transactions().await > before).await;
    drop(keeper.mutex("a").try_lock().await.unwrap());
}

#[tokio::test]
async fn after_an_election_all_entries_move_to_a_new_lease() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let [keeper, other] = keepers(&(server.url() + "?session-timeout=24s")).await;
    let leadership = keeper.election("leader").candidate("me").campaign().await.unwrap();
    let mut guards = Vec::new();
    for set in ["m", "n"] {
        let names = (0..100).map(|number| format!("{set}{number}"));
        guards.push(keeper.multi_mutex(names).lock().await.unwrap());
    }
    let (held, waiter) = (other.mutex("a").lock().await.unwrap(), enqueue(&keeper, "a").await);
    let leases = || {
        let listed = etcdctl(&server, "lease list");
        listed.lines().skip(1).map(str::to_owned).collect::<Vec<_>>()
    };
    let entries =
        || ["a/", "leader/", "m", "n"].map(|prefix| stored_keys(&server, prefix).into_iter().collect::<BTreeSet<_>>());
    let (old_leases, before) = (leases(), entries());
    assert!(old_leases.len() >= 2);

    // A restart begins a new term.
    server.restart(0).await;
    let are_replaced = async || leases().iter().all(|lease| !old_leases.contains(lease));
    wait_until("new leases", PATIENCE, are_replaced).await;
    assert_eq!(entries(), before);
    let leader = other.election("leader").leader().await.unwrap().unwrap();
    assert_eq!((&*leader.candidate, leader.term), ("me", leadership.term()));
    held.unlock().await.unwrap();
    waiter.await.unwrap().unwrap().unlock().await.unwrap();
    for guard in guards {
        guard.unlock().await.unwrap();
    }
    keeper.close().await;
    assert_eq!(stored_keys(&server, "lockkeeper_process").len(), 1);
}
