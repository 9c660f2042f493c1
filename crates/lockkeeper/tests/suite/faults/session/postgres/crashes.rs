//! One server that crashes and loses its unflushed commits, is restored from a backup, or has its clock set back.
//!
//! An acquire waits until its commit is flushed to disk, but a release does not. `restart` crashes the server first.

use std::time::Duration;

use lockkeeper::HoldState;
use lockkeeper_testkit::{Need, PostgresServer, Relay, needs, wait_until};
use tokio::time::{Instant, sleep_until, timeout};

use super::{LONG_TIMEOUT, beating, enqueue, is_busy, lock, mutex, namespace, quiet, wait_for_heartbeat};
use crate::fixture::{hourly, runs, spawn};

/// A server that flushes only on request, a relay in front of it, and the relay's URL.
async fn forgetful() -> (PostgresServer, Relay, String) {
    let builder = PostgresServer::builder().setting("synchronous_commit", "off");
    let server = builder.setting("autovacuum", "off").start().await;
    server.freeze_log_writer().await;
    let relay = server.relay();
    let url = PostgresServer::url_of(&[relay.address()]);
    (server, relay, url)
}

/// A later flush would cover an earlier write, so each has a crash of its own.
#[test(stores, multi_thread)]
async fn each_answered_write_but_a_release_survives_a_crash() {
    let (server, _relay, url) = forgetful().await;
    let keeper = quiet(&url).await;
    let other = quiet(&url).await;
    let crash = async || {
        server.restart().await;
        server.freeze_log_writer().await;
        // The first call after it may use a connection that has broken.
        for keeper in [&keeper, &other] {
            is_busy(keeper, "reconnect").await;
        }
    };

    let _guard = lock(&keeper, "mutex").await;
    crash().await;
    assert!(is_busy(&other, "mutex").await, "two holders");

    assert!(other.force_unlock("mutex").await.unwrap());
    crash().await;
    assert!(!is_busy(&other, "mutex").await);

    assert!(keeper.latch("latch").try_set_count(3).await.unwrap());
    crash().await;
    assert_eq!(server.sql("SELECT name FROM lockkeeper.record").await, ["latch"]);

    assert!(runs(&hourly(&keeper, "job")).await.unwrap());
    crash().await;
    let marks = "SELECT name FROM lockkeeper.entry WHERE role = 'mark' ORDER BY name";
    let of_tries = format!("job{}", ":lockkeeper_mark".repeat(3));
    assert_eq!(server.sql(marks).await, ["job:lockkeeper_mark", &of_tries]);
}

#[test(timed, multi_thread)]
async fn a_confirmed_heartbeat_survives_a_crash() {
    let (server, relay, url) = forgetful().await;
    let guard = beating(&url, "a", 12).await;
    let first = server.sql("SELECT expires_at FROM lockkeeper.session").await.remove(0);
    wait_for_heartbeat(&guard).await;

    relay.hold();
    server.restart().await;

    let is_extended = format!("SELECT expires_at > '{first}' FROM lockkeeper.session");
    assert_eq!(server.sql(&is_extended).await, ["t"]);
}

/// A writer that waited gets its token from the reader's release, which is not flushed. The counter must still keep it.
#[test(stores, multi_thread)]
async fn a_writers_token_survives_a_crash() {
    let (server, _relay, url) = forgetful().await;
    let keeper = quiet(&url).await;
    let other = quiet(&url).await;

    let reader = other.rwlock("a").read().await.unwrap();
    let lock = keeper.rwlock("a");
    let writer = spawn(async move { lock.max_wait(LONG_TIMEOUT).write().await });
    let is_queued = async || other.inspect("a").await.unwrap().waiting.len() == 1;
    wait_until("the writer", LONG_TIMEOUT, is_queued).await;

    // The writer's entry may be visible before it is flushed. This acquire flushes it for certain.
    other.mutex("b").lock().await.unwrap().unlock().await.unwrap();
    reader.unlock().await.unwrap();
    let writer = writer.await.unwrap().unwrap();

    server.restart().await;
    let last = "SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot('a')";
    let last: u64 = server.sql(last).await[0].parse().unwrap();
    assert!(last >= writer.token().get());
}

/// A crash undoes two releases. The session lives on, so only its keeper can remove those entries.
#[test(stores, multi_thread)]
async fn a_keeper_removes_its_entries_that_a_crash_has_restored() {
    let (server, relay, url) = forgetful().await;
    let keeper = quiet(&url).await;
    let _kept = lock(&keeper, "kept").await;
    for guard in [lock(&keeper, "again").await, lock(&keeper, "never again").await] {
        guard.unlock().await.unwrap();
    }

    relay.hold();
    server.restart().await;
    let names = server.sql("SELECT name FROM lockkeeper.holders").await;
    assert_eq!(names, ["again", "kept", "never again"]);
    relay.cut();
    relay.release();

    // The keeper removes the entry of a name that it uses again, and also of one that it does not.
    assert!(!is_busy(&keeper, "again").await);
    let other = quiet(&server.url()).await;
    drop(lock(&other, "never again").await);
    assert!(is_busy(&other, "kept").await, "two holders");
}

/// From cirello-io/pglock#18.
#[test(timed, multi_thread)]
async fn holds_survive_an_outage_only_within_their_session_timeout() {
    let (server, relay, url) = forgetful().await;
    let keeper = quiet(&server.url()).await;
    let other = quiet(&server.url()).await;

    let long = lock(&keeper, "long").await;
    let released = lock(&keeper, "released").await;
    let waiter = enqueue(&other, "long").await;
    let short = beating(&url, "short", 4).await;

    let queue = "SELECT state, token FROM lockkeeper.holders WHERE name = 'long'";
    let before = server.sql(queue).await;

    // The outage outlasts the short session, but not the long ones. One guard is dropped meanwhile.
    server.kill();
    // The short session must expire, so its keeper must not reach the server to end it.
    relay.hold();
    let session_end = Instant::now() + Duration::from_secs(4);
    timeout(LONG_TIMEOUT, short.lost()).await.unwrap();
    sleep_until(session_end).await;
    drop(released);
    server.restart().await;

    assert!(!is_busy(&other, "short").await);
    assert!(!matches!(long.state(), HoldState::Lost(_)));
    assert_eq!(server.sql(queue).await, before);
    long.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    drop(lock(&other, "released").await);
}

#[test(stores, multi_thread)]
async fn tokens_rise_and_holds_stay_when_the_clock_steps_back() {
    needs!(Need::CCompiler);
    let server = PostgresServer::builder().own_clock().start().await;
    let keeper = quiet(&server.url()).await;
    let other = quiet(&server.url()).await;
    let _held = lock(&keeper, "held").await;

    let token = async || {
        let guard = lock(&keeper, "a").await;
        let token = guard.token();
        guard.unlock().await.unwrap();
        token
    };

    let first = token().await;
    server.set_clock(-3_600_000);
    let second = token().await;
    server.restart().await;

    assert!(first < second, "a token has fallen");
    assert!(second < token().await, "a token has fallen");
    assert!(is_busy(&other, "held").await, "two holders");
}

/// A restore brings back an entry whose release the keeper has long forgotten. The keeper notices the restore because
/// the session's row has an older heartbeat number than it has seen confirmed.
#[test(long, multi_thread)]
async fn a_keeper_removes_its_entries_that_a_backup_has_restored() {
    let namespace = namespace().await;
    let keeper = lockkeeper::Keeper::connect(&namespace.url()).await.unwrap();
    let _kept = keeper.mutex("kept").lock().await.unwrap();
    let released = keeper.mutex("released").lock().await.unwrap();

    namespace
        .sql("CREATE TABLE lockkeeper.backup AS SELECT * FROM lockkeeper.entry WHERE name = 'released'")
        .await;
    released.unlock().await.unwrap();

    // Several heartbeats pass, and flush the release.
    namespace
        .wait_for_rows("SELECT max(heartbeat) >= 4 FROM lockkeeper.session", &["t"])
        .await;

    // The test restores the entry and the heartbeat number.
    namespace
        .sql("INSERT INTO lockkeeper.entry TABLE lockkeeper.backup; UPDATE lockkeeper.session SET heartbeat = 0")
        .await;
    namespace
        .wait_for_rows("SELECT name FROM lockkeeper.holders", &["kept"])
        .await;
}

/// A caller with a long lease waits in a session of 30 s, and moves its entry to the lease's session at the grant. The
/// test undoes that move, as a failover to a standby without the last commits would.
#[test(stores, multi_thread)]
async fn an_undone_move_does_not_block_the_name() {
    let namespace = namespace().await;
    let keeper = namespace.keeper().await;
    let other = namespace.keeper().await;
    let _keeps_the_session_open = keeper.mutex("b").lock().await.unwrap();

    let held = lock(&other, "a").await;
    let waiting = mutex(&keeper, "a");
    let waiter = spawn(async move { waiting.lock().await });

    // Saves the waiter's entry while it is in the short session.
    namespace
        .sql("CREATE TABLE lockkeeper.standby (LIKE lockkeeper.entry)")
        .await;
    let copy = "INSERT INTO lockkeeper.standby
        SELECT e.* FROM lockkeeper.entry e JOIN lockkeeper.session s ON s.id = e.session
        WHERE name = 'a' AND timeout = '30s' RETURNING id";
    wait_until("the waiter", LONG_TIMEOUT, async || {
        !namespace.sql(copy).await.is_empty()
    })
    .await;

    held.unlock().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();

    // The saved entry replaces the moved one. The release must remove it anyway, or the last lock would time out.
    namespace
        .sql("DELETE FROM lockkeeper.entry WHERE name = 'a'; INSERT INTO lockkeeper.entry TABLE lockkeeper.standby")
        .await;
    drop(guard);
    lock(&keeper, "a").await.unlock().await.unwrap();
}
