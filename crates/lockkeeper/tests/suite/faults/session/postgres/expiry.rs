//! Tests session expiry. PostgreSQL expires nothing by itself, so each keeper extends its own sessions and removes the
//! expired sessions of other keepers.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState};
use lockkeeper_testkit::{wait_until, with_parameters};
use tokio::time::timeout;

use super::{LONG_TIMEOUT, beating, is_busy, lock, namespace, quiet, wait_for_heartbeat};
use crate::fixture::{RelayedNamespace, hourly, runs, soon, succeeding};

/// Lets the time run out for the holder of "a".
const RUN_OUT: &str = "UPDATE lockkeeper.session SET expires_at = now()
    WHERE id = (SELECT session FROM lockkeeper.exclusive_holder('a'))";

/// Makes the keeper behind the relay a dead holder of "a".
async fn die(namespace: &RelayedNamespace) {
    namespace.relay.hold();
    namespace.sql(RUN_OUT).await;
}

#[test(wire, multi_thread)]
async fn a_late_heartbeat_revives_no_session() {
    let namespace = namespace().await;
    let _guard = lock(&quiet(&namespace.relayed_url()).await, "a").await;

    // The test sends a heartbeat by hand. It succeeds while the session lives, and gets "gone" afterwards.
    let session = namespace.sql("SELECT id FROM lockkeeper.session").await.remove(0);
    let heartbeat = format!("CALL lockkeeper.perform_v1(NULL, {session}, 'heartbeat', '{{}}', NULL)");
    assert_eq!(namespace.sql(&heartbeat).await, ["[0, []]"]);

    die(&namespace).await;
    assert_eq!(namespace.sql(&heartbeat).await, [r#""gone""#]);
    assert_eq!(namespace.sql("TABLE lockkeeper.holders").await, [""; 0]);
}

/// A heartbeat has extended the session, but not yet committed. Until it does, every read finds the session expired.
#[test(wire, multi_thread)]
async fn a_lock_stays_while_its_timely_heartbeat_is_committing() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.relayed_url()).await;
    let other = quiet(&namespace.url()).await;
    let _guard = lock(&holder, "a").await;

    // The test plays that heartbeat, in a transaction that it leaves open.
    let heartbeat = namespace.postgres().client().await;
    die(&namespace).await;
    let extend = namespace.localized(&RUN_OUT.replace("now()", "now() + '1h'"));
    heartbeat.sql(&format!("BEGIN; {extend}")).await;

    let commit_once_awaited = async {
        soon("the attempt to expire it", namespace.wait_for_blocked_backends(1)).await;
        heartbeat.sql("COMMIT").await
    };
    let (is_busy, _) = tokio::join!(is_busy(&other, "a"), commit_once_awaited);

    assert!(is_busy, "two holders");
    assert_eq!(namespace.sql("SELECT name FROM lockkeeper.holders").await, ["a"]);
}

/// The holder has more entries than one request removes.
#[test(stores, multi_thread)]
async fn one_attempt_gets_a_dead_holders_lock() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.relayed_url()).await;
    let other = quiet(&namespace.url()).await;
    let _others = join_all((0..250).map(async |number| lock(&holder, &format!("b{number}")).await)).await;
    let guard = lock(&holder, "a").await;

    die(&namespace).await;
    assert!(other.mutex("a").try_lock().await.unwrap().token() > guard.token());
    namespace.wait_for_cleanup("b").await;
}

/// The waiter finds the holder alive. On a slow machine it finds it dead at once, with the same result.
#[test(stores, multi_thread)]
async fn a_waiter_gets_a_dead_holders_lock() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.relayed_url()).await;
    let other = quiet(&namespace.url()).await;
    let _guard = lock(&holder, "a").await;

    namespace.relay.hold();
    namespace.sql(&RUN_OUT.replace("now()", "now() + '2s'")).await;
    drop(soon("the waiter", lock(&other, "a")).await);
}

/// The session has no entry, so no read of a name finds it.
#[test(timed, multi_thread)]
async fn a_heartbeat_removes_a_dead_session_that_blocks_no_caller() {
    let namespace = namespace().await;
    let _bystander = beating(&namespace.url(), "b", 6).await;

    // The session 7 has a timeout of a second, and has just expired.
    namespace
        .sql("INSERT INTO lockkeeper.session VALUES (7, '1s', now())")
        .await;
    let dead = "SELECT id FROM lockkeeper.session WHERE id = 7";
    soon("the removal", namespace.wait_for_rows(dead, &[])).await;
}

/// From cirello-io/pglock#18 and cirello-io/pglock#40.
#[test(timed, multi_thread)]
async fn a_hold_survives_failed_heartbeats_and_terminated_backends() {
    let namespace = namespace().await;
    let guard = beating(&namespace.url(), "a", 12).await;

    // A trigger fails the next six heartbeats. At their regular pace, six take the whole session timeout.
    namespace
        .sql(
            "CREATE SEQUENCE lockkeeper.attempts;
        CREATE FUNCTION lockkeeper.fail() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN ASSERT nextval(''lockkeeper.attempts'') > 6; RETURN NULL; END';
        CREATE TRIGGER fail BEFORE UPDATE ON lockkeeper.session EXECUTE FUNCTION lockkeeper.fail()",
        )
        .await;
    let has_seventh_attempt = "SELECT last_value > 6 FROM lockkeeper.attempts";
    soon("the retries", namespace.wait_for_rows(has_seventh_attempt, &["t"])).await;

    let terminate = namespace.backends("pg_terminate_backend(pid)", "true");
    let terminated = namespace.sql(&terminate).await;
    assert!(!terminated.is_empty());

    wait_for_heartbeat(&guard).await;
    assert_eq!(guard.state(), HoldState::Held);
    guard.unlock().await.unwrap();
}

/// From lukas-krecan/ShedLock#91.
#[test(stores, multi_thread)]
async fn clients_in_different_time_zones_agree() {
    let namespace = namespace().await;
    let in_zone = async |zone| {
        let options = format!("options=-cTimeZone%3D{zone}%20-cDateStyle%3DGerman");
        quiet(&with_parameters(&namespace.url(), &options)).await
    };

    let east = in_zone("EAST-12").await;
    let west = in_zone("WEST12").await;
    for (runner, other, name) in [(&east, &west, "a"), (&west, &east, "b")] {
        let is_held = async { is_busy(other, name).await && other.inspect(name).await.unwrap().is_held() };
        let was_held = hourly(runner, name).run(|_| succeeding(is_held)).await.unwrap();
        assert_eq!(was_held, Some(true));
        assert!(!runs(&hourly(other, name)).await.unwrap());
    }

    // The marks of both hourly jobs, and the counts of their tries, last for three hours.
    let lasts = "SELECT expires_at - now() BETWEEN '170 min' AND '180 min' FROM lockkeeper.entry WHERE role = 'mark'";
    assert_eq!(namespace.sql(lasts).await, ["t"; 4]);
}

/// From lukas-krecan/ShedLock#27.
#[test(stores, multi_thread)]
async fn holds_are_lost_with_their_rows_and_locking_goes_on() {
    let truncate = "TRUNCATE lockkeeper.session, lockkeeper.entry, lockkeeper.record, lockkeeper.counter";
    for is_dropped in [false, true] {
        let namespace = namespace().await;
        let keeper = quiet(&namespace.url()).await;
        let guard = lock(&keeper, "a").await;

        let drop_schema = format!("DROP SCHEMA {} CASCADE", namespace.root);
        let client = namespace.postgres().client().await;
        let removal = namespace.localized(truncate);
        // The statement may lose a deadlock with the holder's poll.
        let remove = async || client.try_sql(if is_dropped { &drop_schema } else { &removal }).await;
        wait_until("the removal", LONG_TIMEOUT, remove).await;

        timeout(LONG_TIMEOUT, guard.lost()).await.unwrap();
        assert!(lock(&keeper, "a").await.token() > guard.token());
        assert_matches!(guard.unlock().await, Err(Error::Lost { .. }));
    }
}
