//! Tests failures of etcd's members. A keeper leaves a member that has gone silent, and moves its entries to a new etcd
//! lease after a leader election.

use std::assert_matches;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use lockkeeper::HoldState;
use lockkeeper_testkit::free_address;
use tokio::time::Instant;

use super::*;
use crate::faults::session::enqueue_for;
use crate::fixture::LONG_TIMEOUT;
use crate::fixture::maintenance::{Contest, Procedure};

#[test(timed)]
async fn a_short_session_moves_past_silent_and_dead_members() {
    let (server, root, [other]) = shared().await;

    // The URL has four members: the one in use, a silent one, a dead one, and a working one.
    let first = server.relay(0);
    let silent = server.relay(0);
    silent.hold();
    let url = server.url_of(&[first.address(), silent.address(), free_address(), server.address(0)]);
    let [keeper] = keepers(&format!("{url}{root}")).await;

    let lease = Lease::renewed(Duration::from_secs(4));
    let held = keeper.mutex("a").lease(lease).lock().await.unwrap();
    let wanted = other.mutex("b").lock().await.unwrap();
    let waiter = enqueue_for(&keeper, "b", lease).await;

    // The member in use falls silent too. The waiter must still be woken, and the hold must outlast its lease.
    first.hold();
    wanted.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());

    let lost = tokio::time::timeout(Duration::from_secs(4), held.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    held.unlock().await.unwrap();
}

#[test(stores)]
async fn a_transaction_that_arrives_after_its_retry_has_no_effect() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relay = server.relay(0);
    let [keeper] = keepers(&server.url_of(&[relay.address(), server.address(0)])).await;
    let transactions = async || metric(&server, &["grpc_server_handled_total", "\"Txn\""]).await;

    // No heartbeat is due during the test.
    let lease = Lease::renewed(Duration::from_hours(1));
    open_session(&keeper, lease).await.unlock().await.unwrap();

    // The acquire is held back, and its connection closed. The retry locks and unlocks.
    relay.hold_requests();
    let mutex = keeper.mutex("a").lease(lease).max_wait(LONG_TIMEOUT);
    let locking = tokio::spawn(async move { mutex.lock().await });
    let least_transaction_bytes = 150;
    wait_until("the transaction", LONG_TIMEOUT, async || {
        relay.held_bytes() > least_transaction_bytes
    })
    .await;
    relay.strand();
    locking.await.unwrap().unwrap().unlock().await.unwrap();

    // Now the first request arrives. It must leave the lock free.
    let before = transactions().await;
    relay.release();
    wait_until("the late transaction", LONG_TIMEOUT, async || {
        transactions().await > before
    })
    .await;
    drop(keeper.mutex("a").try_lock().await.unwrap());
}

/// Restarts the only member, which causes a leader election. Waits until keepers have given up all earlier etcd leases.
async fn replace_all_leases(server: &Ensemble, while_down: impl FnOnce()) {
    let leases = || {
        let listed = etcdctl(server, "lease list");
        listed.lines().skip(1).map(str::to_owned).collect::<Vec<_>>()
    };

    let old_leases = leases();
    assert!(!old_leases.is_empty());

    server.kill(0);
    while_down();
    server.restart(0).await;

    let are_replaced = async || leases().iter().all(|lease| !old_leases.contains(lease));
    wait_until("new leases", LONG_TIMEOUT, are_replaced).await;
}

#[test(timed)]
async fn after_an_election_all_entries_move_to_a_new_lease() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let [keeper, other] = keepers(&server.url()).await;

    let leadership = keeper.election("leader").candidate("me").campaign().await.unwrap();
    let mut guards = Vec::new();
    for set in ["m", "n"] {
        let names = (0..100).map(|number| format!("{set}{number}"));
        guards.push(keeper.multi_lock(names).lock().await.unwrap());
    }
    let held = other.mutex("a").lock().await.unwrap();
    let waiter = enqueue(&keeper, "a").await;

    let keys_under = |prefix| stored_keys(&server, prefix).into_iter().collect::<BTreeSet<_>>();
    let entries = || ["a/", "leader/", "m", "n"].map(keys_under);
    let before = entries();
    replace_all_leases(&server, || ()).await;

    // The old leases have ended, but no entry has ended with them.
    assert_eq!(entries(), before);
    let leader = other.election("leader").leader().await.unwrap().unwrap();
    assert_eq!(&*leader.candidate, "me");
    assert_eq!(leader.term, Some(leadership.token()));

    held.unlock().await.unwrap();
    waiter.await.unwrap().unwrap().unlock().await.unwrap();
    for guard in guards {
        guard.unlock().await.unwrap();
    }

    drop(leadership);
    keeper.close().await;
    // Only the other keeper's process record remains.
    assert_eq!(stored_keys(&server, "lockkeeper_process").len(), 1);
}

fn is_lost(guard: &MutexGuard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}

/// Waits until the hold is lost, or its deadline has moved by more than a second.
async fn wait_for_heartbeat_or_loss(guard: &MutexGuard) {
    let deadline = || Instant::now() + guard.remaining();
    let later = deadline() + Duration::from_secs(1);
    wait_until("the next heartbeat", LONG_TIMEOUT, async || {
        is_lost(guard) || deadline() > later
    })
    .await;
}

/// Asserts that a new hold of `keeper` survives its next heartbeat.
async fn assert_session_works(keeper: &Keeper, lost_reply: u64, replies: u64) {
    let mutex = keeper.mutex(lost_reply.to_string()).max_wait(LONG_TIMEOUT);
    let guard = mutex.lock().await.unwrap();
    wait_for_heartbeat_or_loss(&guard).await;
    assert!(!is_lost(&guard), "reply {lost_reply} of {replies}");
}

/// A move takes several requests, and the reply to any of them may be lost.
///
/// A first election, with one keeper, counts the replies of a move. In a second one there is a keeper for each of those
/// replies, and the nth keeper loses its nth reply.
#[test(long, multi_thread)]
async fn a_session_moves_to_its_new_lease_whichever_reply_is_lost() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relayed = async || {
        let relay = server.lossy_relay(0).await;
        let [keeper] = keepers(&server.url_of(&[relay.address()])).await;
        // The barrier of one party opens at once. Its record then keeps the session open, without further requests.
        keeper.barrier(relay.address().to_string(), 1).wait().await.unwrap();
        (keeper, relay)
    };

    // Losing reply 0 only restarts the count.
    let (keeper, relay) = relayed().await;
    replace_all_leases(&server, || relay.lose_reply(0)).await;
    let replies = relay.replies();
    keeper.close().await;

    // These keepers hold nothing yet, because a hold would add replies at times of its own.
    let keepers_and_relays = join_all((0..replies).map(|_| relayed())).await;
    let records = stored_keys(&server, "lockkeeper_process");
    let lose_replies = || {
        for (lost_reply, (_, relay)) in (1..).zip(&keepers_and_relays) {
            relay.lose_reply(lost_reply);
        }
    };
    replace_all_leases(&server, lose_replies).await;

    let numbered = (1..).zip(&keepers_and_relays);
    join_all(numbered.map(|(lost_reply, (keeper, _))| assert_session_works(keeper, lost_reply, replies))).await;

    // No process record was lost or added.
    assert_eq!(stored_keys(&server, "lockkeeper_process"), records);
}

/// A lease that ends during the move takes its keys along, so the session must end too, and with it the new lease.
#[test(long, multi_thread)]
async fn a_session_that_ends_during_the_move_leaves_no_lease() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relay = server.relay(0);
    let [keeper] = keepers(&server.url_of(&[relay.address()])).await;
    let _session = open_session(&keeper, Lease::default()).await;
    let listed = etcdctl(&server, "lease list");

    // The request that moves the keys to the new lease contains the key of the process record.
    relay.hold_replies_from("lockkeeper_process");
    server.restart(0).await;
    wait_until("the move", LONG_TIMEOUT, async || relay.held_bytes() > 0).await;

    // The old lease ends before the keeper gets that reply.
    etcdctl(&server, &format!("lease revoke {}", listed.lines().nth(1).unwrap()));
    relay.release();
    let has_no_lease = async || etcdctl(&server, "lease list").starts_with("found 0 ");
    wait_until("the new lease's end", Duration::from_secs(20), has_no_lease).await;
    drop(keeper);
}

#[test(stores)]
async fn the_grpc_proxy_is_refused_and_skipped() {
    let (server, root, []) = shared().await;
    let (proxy, _process) = server.grpc_proxy(0).await;
    let url = |members: &[_]| format!("{}{root}", server.url_of(members));

    let error = Keeper::connect(&with_parameters(&url(&[proxy]), LASTING))
        .await
        .unwrap_err();
    assert_matches!(error, Error::Refused { .. });
    assert!(error.to_string().contains("gRPC proxy"), "{error}");

    let [keeper] = keepers(&url(&[proxy, server.address(0)])).await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    guard.unlock().await.unwrap();
}

/// The relay stands for a host name that follows its member.
#[test(long, multi_thread)]
async fn the_only_member_can_be_replaced_as_the_guide_says() {
    let mut cluster = Ensemble::builder(Store::Etcd).durable().start().await;
    let name = cluster.relay(0);
    let contest = Contest::start(&(cluster.url_of(&[name.address()]) + "/locks")).await;
    etcdctl(&cluster, "put orders 7");
    let members = etcdctl(&cluster, "member list");
    let old_id = members.split(',').next().unwrap();

    let mut procedure = Procedure::named("Replacing sentinels or members");
    procedure.then("Add the new server");
    let new = cluster.add_etcd_member().await;

    procedure.then("Point the old server's host name at the new one");
    name.set_upstream(cluster.address(new));

    // etcd refuses until the members have been connected for five seconds.
    procedure.then("Remove an old member");
    let removed = async || {
        cluster
            .etcdctl()
            .args(["member", "remove", old_id])
            .output()
            .unwrap()
            .status
            .success()
    };
    wait_until("the removal", LONG_TIMEOUT, removed).await;
    let leads = async || {
        cluster
            .ask(new, "GET /metrics HTTP/1.0\r\n\r\n")
            .await
            .contains("\netcd_server_is_leader 1")
    };
    wait_until("the new member's election", LONG_TIMEOUT, leads).await;
    cluster.kill(0);

    cluster.restart(new).await;
    contest.assert_served_in_turn().await;
    assert_eq!(etcdctl(&cluster, "get orders --print-value-only").trim(), "7");
}
