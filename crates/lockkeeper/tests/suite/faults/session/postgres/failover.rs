//! Tests a primary that is cut off from its standby, and the promotion of that standby.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{HoldState, Keeper, Lease, Refusal};
use lockkeeper_testkit::{PostgresServer, Replication, free_address, wait_until, with_parameters};

use super::fence::{STALE, fenced};
use super::{
    HOUR, LONG_TIMEOUT, assert_refused, enqueue, is_busy, lock, mutex, quiet, try_connect, wait_for_heartbeat,
};
use crate::fixture::{soon, spawn};

/// The end of a query for the keepers' backends whose commit waits for the standby.
const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name LIKE 'lockkeeper%'";

async fn pair(replication: Replication) -> (PostgresServer, PostgresServer) {
    let primary = PostgresServer::start().await;
    let standby = primary.start_standby(replication).await;
    (primary, standby)
}

/// Waits until a keeper's commit waits for the standby, and cancels that. The server then reports success.
async fn cancel_next_wait_for_standby(primary: &PostgresServer) {
    let client = primary.client().await;
    let cancel = format!("SELECT pg_cancel_backend(pid) {WAITING}");
    wait_until("a commit", LONG_TIMEOUT, async || !client.sql(&cancel).await.is_empty()).await;
}

/// Cancels six such waits in a row, so that a keeper's retries are cancelled as well as its first commit.
async fn cancel_several_waits_for_standby(primary: &PostgresServer) {
    for _ in 0..6 {
        cancel_next_wait_for_standby(primary).await;
    }
}

/// A call's last attempt gets only the rest of its time, and may time out.
#[test(stores, multi_thread)]
async fn every_call_on_a_standby_reports_the_refusal() {
    let (_primary, standby) = pair(Replication::Asynchronous).await;

    let calls = (0..12).map(async |number| {
        let keeper = Keeper::builder().unreachable_after(Duration::from_millis(3_000 + 100 * number));
        keeper.connect_lazy(&standby.url()).unwrap().mutex("a").lock().await
    });

    for result in join_all(calls).await {
        assert_refused(result, Refusal::ReadOnly, "name the primary");
    }
}

#[test(stores, multi_thread)]
async fn a_keeper_finds_the_primary_and_follows_a_failover() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    assert_refused(try_connect(&standby.url()).await, Refusal::ReadOnly, "name the primary");

    let primary_is_down = PostgresServer::url_of(&[free_address(), standby.address()]);
    assert_refused(
        try_connect(&primary_is_down).await,
        Refusal::ReadOnly,
        "check that the primary is reachable",
    );

    let url = PostgresServer::url_of(&[free_address(), standby.address(), primary.address()]);
    let keeper = quiet(&url).await;
    let other = quiet(&format!("{url}?target_session_attrs=any")).await;
    let guard = lock(&keeper, "a").await;
    let waiter = enqueue(&other, "a").await;

    primary.kill();
    standby.promote().await;

    assert!(is_busy(&quiet(&url).await, "a").await, "two holders");
    let token = guard.token();
    wait_until("a renewal", LONG_TIMEOUT, async || guard.extend(HOUR).await).await;
    guard.unlock().await.unwrap();
    assert!(waiter.await.unwrap().unwrap().token() > token);
}

/// After a cancelled wait, the primary shows the caller's entry as the holder. Only a warning from the server says that
/// the standby lacks this entry.
#[test(stores, multi_thread)]
async fn a_cancelled_wait_for_the_standby_is_no_grant() {
    let (primary, standby) = pair(Replication::Synchronous).await;

    // These settings would hide that warning and skip the wait, unless the keeper overrides them.
    let hostile = "options=-cclient_min_messages%3Derror%20-csynchronous_commit%3Dlocal";
    let keeper = quiet(&with_parameters(&primary.url(), hostile)).await;

    // The standby receives nothing more, so `lock` must not return, however often the server reports a commit.
    standby.upstream().hold();
    tokio::select! {
        _ = lock(&keeper, "a") => panic!("the standby lacks this lock, so a failover would give two holders"),
        () = cancel_several_waits_for_standby(&primary) => {}
    }

    standby.promote().await;
    assert!(!is_busy(&quiet(&standby.url()).await, "a").await);
}

/// The primary already shows the new total, as after another caller's cancelled wait for the standby. So this call has
/// nothing to change, but must not report success either.
#[test(stores, multi_thread)]
async fn an_operation_that_changes_nothing_waits_for_the_standby() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let semaphore = quiet(&primary.url()).await.semaphore("pool");
    semaphore.set_permits(3).await.unwrap();

    standby.upstream().hold();
    let client = primary.client().await;
    client.sql("SET synchronous_commit = local").await;
    client
        .sql("UPDATE lockkeeper.record SET text = replace(text, '=3', '=1')")
        .await;
    assert_eq!(semaphore.total_permits().await.unwrap(), 1);

    tokio::select! {
        result = semaphore.set_permits(1) => panic!("{result:?}, although a failover would restore the higher total"),
        () = cancel_several_waits_for_standby(&primary) => {}
    }
}

/// A waiter is *confirmed* once the standby has its entry. It can then get the lock while the standby is cut off.
///
/// A latecomer's entry cannot be confirmed. Its commit waits for the standby, but delays neither release nor hand-off.
#[test(stores, multi_thread)]
async fn a_confirmed_waiter_needs_no_standby_and_stays_the_only_holder() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let url = PostgresServer::url_of(&[primary.address(), standby.address()]);
    let first = quiet(&url).await;
    let second = quiet(&url).await;
    let late = quiet(&primary.url()).await;

    let guard = lock(&first, "a").await;
    let waiter = enqueue(&second, "a").await;
    // This acquire waits for the standby, which then has the waiter's entry too.
    drop(lock(&second, "b").await);

    standby.upstream().hold();
    let latecomer = spawn(async move { mutex(&late, "a").lock().await });
    primary
        .wait_for_rows(&format!("SELECT count(*) > 0 {WAITING}"), &["t"])
        .await;

    soon("the release", guard.unlock()).await.unwrap();
    let guard = soon("the hand-off", waiter).await.unwrap().unwrap();
    assert!(!latecomer.is_finished());

    primary.kill();
    standby.promote().await;
    // The standby has missed the release, which the first keeper retries.
    let holders = "SELECT state, token FROM lockkeeper.holders WHERE name = 'a'";
    standby
        .wait_for_rows(holders, &[&format!("holding|{}", guard.token())])
        .await;
    assert!(is_busy(&first, "a").await, "two holders");
}

/// After a failover, the holder renews its session on the new primary. The old primary still runs, and there the
/// session's time runs out. No keeper may get the lock from the old primary.
#[test(stores, multi_thread)]
async fn a_deposed_primary_expires_no_session() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let relay = primary.relay();
    let holder = quiet(&PostgresServer::url_of(&[relay.address(), standby.address()])).await;
    let guard = lock(&holder, "a").await;

    // Two keepers know only the old primary. One waits for the lock, and the other will keep trying it.
    let stranded = quiet(&primary.url()).await;
    let reaper = quiet(&primary.url()).await;
    let waiter = enqueue(&stranded, "a").await;
    // This acquire waits for the standby, which then has the waiter's entry too.
    drop(lock(&stranded, "b").await);

    // The standby takes over, and the holder's session runs out on the old primary.
    standby.upstream().hold();
    relay.hold();
    standby.promote().await;
    let run_out = "SET synchronous_commit = local; UPDATE lockkeeper.session SET expires_at = now()
        WHERE id = (SELECT session FROM lockkeeper.exclusive_holder('a'))";
    primary.sql(run_out).await;

    // Neither keeper may get the lock. The reaper marks the holder's session as expired, in a commit that waits for the
    // standby. Cancelling that wait makes the mark visible on the old primary, but the holder's entry must stay.
    let reaper_acquires = wait_until("the end of the test", LONG_TIMEOUT, async || {
        reaper.mutex("a").try_lock().await.is_ok()
    });
    tokio::select! {
        result = waiter => panic!("two holders: {result:?}"),
        () = reaper_acquires => panic!("two holders"),
        () = cancel_several_waits_for_standby(&primary) => {}
    }

    let holders = "SELECT token FROM lockkeeper.exclusive_holder('a')";
    assert_eq!(primary.sql(holders).await, [guard.token().to_string()]);
    wait_until("a renewal", LONG_TIMEOUT, async || guard.extend(HOUR).await).await;
}

/// A backend that waits for the lost standby keeps its row locks. If it has locked the session's row, heartbeats fail
/// there with a lock timeout, which leaves their connection open.
#[test(timed, multi_thread)]
async fn heartbeats_leave_a_deposed_primary_on_which_their_session_is_locked() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let url = PostgresServer::url_of(&[primary.address(), standby.address()]);
    let keeper = try_connect(&url).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();
    wait_for_heartbeat(&guard).await;

    // A keeper runs this step after a lost reply. It locks the session's row, and then waits for the standby.
    let settle = "SELECT lockkeeper.settle(id, generation) FROM lockkeeper.session";
    let client = primary.client().await;
    standby.upstream().hold();
    let _stuck = spawn(async move { client.try_sql(settle).await });
    standby.promote().await;

    // The next heartbeat blocks on that row.
    let blocked = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    primary.wait_for_rows(blocked, &["1"]).await;

    // This call fails on a second connection, and so finds the new primary.
    drop(keeper.mutex("b").max_wait(LONG_TIMEOUT).lock().await.unwrap());

    tokio::select! {
        () = wait_for_heartbeat(&guard) => {}
        reason = guard.lost() => panic!("the heartbeats have stayed with the old primary: {reason:?}"),
    }
}

/// A backend that waits for the standby outlives its connection, so each retry could use up one of `max_connections`.
#[test(long, multi_thread)]
async fn retries_leave_few_backends_waiting_for_the_standby() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let keeper = quiet(&primary.url()).await;
    let client = primary.client().await;

    standby.upstream().hold();
    let before = keeper.round_trips();
    let locking = lock(&keeper, "a");
    let outage = async {
        wait_until("several retries", LONG_TIMEOUT, async || {
            keeper.round_trips() > before + 4
        })
        .await;
        assert_eq!(client.sql(&format!("SELECT count(*) {WAITING}")).await, ["1"]);
        standby.upstream().release();
    };
    let (_guard, ()) = tokio::join!(locking, outage);
}

#[test(stores, multi_thread)]
async fn an_asynchronous_failover_gives_a_second_holder_whom_fence_orders() {
    let (primary, standby) = pair(Replication::Asynchronous).await;
    let keeper = quiet(&primary.url()).await;
    primary.sql("CREATE TABLE stock AS SELECT 'nobody' AS buyer").await;
    standby.wait_until_caught_up_with(&primary).await;

    standby.upstream().hold();
    let first = lock(&keeper, "a").await;
    primary.kill();
    standby.promote().await;

    let successor = quiet(&standby.url()).await;
    let second = successor.mutex("a").try_lock().await.unwrap();
    assert_eq!(first.state(), HoldState::Held);
    assert_eq!(second.state(), HoldState::Held);
    assert!(second.token() > first.token());

    let client = standby.client().await;
    let buy = |buyer| format!("UPDATE stock SET buyer = '{buyer}'");
    let current = fenced(&client, "lockkeeper", second.token(), &buy("second")).await;
    assert_eq!(current, Ok(()));
    let late = fenced(&client, "lockkeeper", first.token(), &buy("first")).await;
    assert_eq!(late, Err(STALE.to_owned()));
    assert_eq!(client.sql("TABLE stock").await, ["second"]);
}

#[test(long, multi_thread)]
async fn the_heartbeats_of_each_session_leave_one_backend_waiting_for_the_standby() {
    let (primary, standby) = pair(Replication::Synchronous).await;
    let keeper = try_connect(&primary.url()).await.unwrap();

    // Each lease length has its own session, and so its own heartbeats.
    let mut guards = Vec::new();
    for seconds in 4..10 {
        let lease = Lease::renewed(Duration::from_secs(seconds));
        guards.push(mutex(&keeper, &seconds.to_string()).lease(lease).lock().await.unwrap());
    }

    // No heartbeat can commit now, so each is retried until its hold is lost.
    standby.upstream().hold();
    for guard in &guards {
        guard.lost().await;
    }

    let waiting = primary.sql(&format!("SELECT pid {WAITING}")).await;
    // All other calls of the keeper share one more.
    assert!(waiting.len() <= guards.len() + 1, "{waiting:?}");
}
