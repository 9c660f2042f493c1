//! A database that is slow, silent, behind a load balancer, without its standby, or whose clock steps back.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockkeeper::{HoldState, Keeper, LatchEnd, Lease, MutexGuard, Refusal};
use lockkeeper_testkit::{Need, Pgpool, PostgresServer, Relay, Replication, StatementRelay};
use tokio::time::{sleep, timeout};

use super::roles::{Database, HELD, OWNER, READER, SUPERUSER, look_at, url_for};
use super::{
    LONG_TIMEOUT, RelayedNamespace, assert_refused, beating, enqueue, lock, namespace, quiet, try_connect,
    wait_for_heartbeat,
};
use crate::fixture::{HOUR, soon, spawn, wait_for};

/// Whether the keeper's open connections are closed during the test, so that it must reconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Kept,
    Cut,
}

/// A server, a relay before it that can delay each statement, and the network that leads to that relay.
async fn slow_namespace() -> (RelayedNamespace, StatementRelay, Relay) {
    let namespace = namespace().await;
    let pooler = StatementRelay::start(namespace.postgres().address()).await;
    let network = Relay::start(pooler.address());
    (namespace, pooler, network)
}

/// The delay is longer than the default response timeout, and shorter than a tenth of the default lease.
#[test(long = [Link::Kept, Link::Cut], multi_thread)]
async fn a_hold_survives_when_every_statement_is_slow(link: Link) {
    let (namespace, pooler, network) = slow_namespace().await;
    let keeper = Keeper::connect(&namespace.url_of(&[network.address()])).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();

    pooler.delay_each_by(Duration::from_millis(2_650));
    if link == Link::Cut {
        network.cut();
    }

    // The hold outlasts one and a half default leases.
    let loss = timeout(Duration::from_secs(45), guard.lost()).await;
    assert!(loss.is_err(), "{loss:?}");
    let _second = keeper.mutex("b").max_wait(LONG_TIMEOUT).lock().await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);

    drop(guard);
    namespace.wait_for_cleanup("a").await;
}

/// What a keeper has when its pooler becomes slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Warmth {
    /// It has not connected yet.
    Nothing,
    /// It has connected, but has locked nothing.
    Connection,
    /// It has locked before, so its session is open.
    Session,
    /// Its session is open, but its connections were closed.
    SessionWithoutConnection,
}

#[test(
    timed = [Warmth::Session],
    long = [Warmth::Nothing, Warmth::Connection, Warmth::SessionWithoutConnection],
    multi_thread
)]
async fn a_free_name_is_locked_when_every_statement_is_slow(warmth: Warmth) {
    /// Longer than the default response timeout, and shorter than a tenth of the default lease.
    const DELAY: Duration = Duration::from_millis(2_650);

    let (namespace, pooler, network) = slow_namespace().await;
    let _installer = quiet(&namespace.url()).await;

    let url = namespace.url_of(&[network.address()]);
    let keeper = if warmth == Warmth::Nothing {
        pooler.delay_each_by(DELAY);
        Keeper::connect_lazy(&url).unwrap()
    } else {
        Keeper::connect(&url).await.unwrap()
    };
    if matches!(warmth, Warmth::Session | Warmth::SessionWithoutConnection) {
        keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();
    }

    pooler.delay_each_by(DELAY);
    if warmth == Warmth::SessionWithoutConnection {
        network.cut();
        sleep(Duration::from_millis(300)).await;
    }

    let started = Instant::now();
    let guard = keeper
        .mutex("b")
        .max_wait(Duration::from_secs(20))
        .lock()
        .await
        .unwrap();
    note!("{warmth:?}: locked after {:?}", started.elapsed());
    guard.unlock().await.unwrap();
}

/// The standby lacks even the schema, so a read that is sent there would find every lock free.
#[test(stores = [OWNER], long = [SUPERUSER], multi_thread)]
async fn every_keeper_behind_a_load_balancer_uses_the_primary(user: &'static str) {
    let database = Database::start().await;
    let standby = database.server.start_standby(Replication::Asynchronous).await;
    let balancer = Pgpool::start(&database.server, &standby).await;
    standby.upstream().hold();

    let url = url_for(user, balancer.address());
    let guard = lock(&quiet(&url).await, "a").await;

    // The balancer chooses a server at random for each connection.
    for _ in 0..10 {
        let keeper = quiet(&url).await;
        keeper.mutex("b").try_lock().await.unwrap().unlock().await.unwrap();
        let _report = keeper.close().await;
    }

    let waiter = enqueue(&quiet(&url).await, "a").await;
    guard.unlock().await.unwrap();
    drop(soon("the waiter", waiter).await.unwrap().unwrap());
}

#[test(stores = [OWNER], long = [SUPERUSER], multi_thread)]
async fn looking_behind_a_load_balancer_never_reads_the_standby(installer: &'static str) {
    let database = Database::start().await;
    let holder = database.keeper(installer).await;
    drop(lock(&holder, "b").await);

    // The standby stops replicating before "a" is locked, so a read from it would find "a" free.
    let standby = database.server.start_standby(Replication::Asynchronous).await;
    let balancer = Pgpool::start(&database.server, &standby).await;
    standby.upstream().hold();
    let _guard = lock(&holder, "a").await;

    // Each new keeper inspects and scans "a". Both must find it held, whichever server the balancer prefers.
    for _ in 0..10 {
        let seen = look_at(&url_for(OWNER, balancer.address())).await;
        assert_eq!(seen.map(Result::unwrap), HELD);
    }

    // A role that may only read is refused, rather than shown the standby's data.
    for seen in look_at(&url_for(READER, balancer.address())).await {
        assert_refused(seen, Refusal::Unsupported, "the primary's own address");
    }
    assert!(!balancer.log().contains("segmentation fault"), "{}", balancer.log());
}

/// A backend that waits for the standby outlives its client, so a cron job could use up `max_connections`.
#[test(long, multi_thread)]
async fn short_lived_keepers_leave_few_backends_while_the_standby_is_away() {
    let database = Database::start().await;
    let standby = database.server.start_standby(Replication::Synchronous).await;
    let installer = database.keeper(OWNER).await;
    lock(&installer, "a").await.unlock().await.unwrap();
    let _report = installer.close().await;
    drop(installer);
    database.wait_for_no_clients().await;

    // Twenty keepers try to lock, five at a time, while no commit can finish.
    standby.upstream().hold();
    for _ in 0..4 {
        // Dropping the relay closes the connections, as the end of a process does.
        let relay = database.server.relay();
        let url = url_for(OWNER, relay.address());
        let run = async |_| {
            let attempt = async { try_connect(&url).await?.mutex("a").try_lock().await };
            let result = timeout(Duration::from_secs(3), attempt).await;
            assert!(!matches!(result, Ok(Ok(_))), "a failover would give two holders");
        };
        join_all((0..5).map(run)).await;
    }

    let backends = format!("SELECT wait_event FROM pg_stat_activity WHERE usename = '{OWNER}'");
    wait_for("at most four backends", async || {
        let events = database.admin.sql(&backends).await;
        if events.len() <= 4 { Ok(()) } else { Err(events) }
    })
    .await;

    standby.upstream().release();
    drop(database.lock_as(OWNER, "b").await.unwrap());
}

const LEASE: Duration = Duration::from_secs(9);

async fn holder_behind(relay: &Relay) -> MutexGuard {
    let keeper = try_connect(&url_for(SUPERUSER, relay.address())).await.unwrap();
    keeper.mutex("a").lease(Lease::renewed(LEASE)).lock().await.unwrap()
}

#[test(long, multi_thread)]
async fn a_live_holder_keeps_its_lock_after_the_clock_steps_back() {
    needs!(Need::CCompiler);
    let server = PostgresServer::builder().own_clock().start().await;
    let relay = server.relay();
    let guard = holder_behind(&relay).await;

    server.set_clock(-3_600_000);
    let waiter = enqueue(&quiet(&server.url()).await, "a").await;
    sleep(3 * LEASE).await;
    assert!(!waiter.is_finished(), "two holders");

    guard.unlock().await.unwrap();
    drop(soon("the waiter", waiter).await.unwrap().unwrap());
}

#[test(long, multi_thread)]
async fn a_waiter_for_any_of_many_names_wakes_promptly() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;
    let names: Vec<_> = (0..1_024).map(|number| format!("slot{number}")).collect();
    let mut guards = join_all(names.iter().map(|name| lock(&holder, name))).await;

    // The waiter gets four seconds to settle. Then a name is released, from a different part of the set each time.
    let mut delays = Vec::new();
    for index in [0, 300, 500, 700, 1_000] {
        let any = other.any_mutex(&names).max_wait(LONG_TIMEOUT);
        let waiter = spawn(async move { any.lock().await });
        sleep(Duration::from_secs(4)).await;

        guards.remove(index).unlock().await.unwrap();
        let released = Instant::now();
        guards.push(waiter.await.unwrap().unwrap());
        delays.push(released.elapsed());
    }

    delays.sort();
    note!("the waiter woke after {delays:?}");
    let median = delays[2];
    assert!(median < Duration::from_millis(300), "{delays:?}");
}

#[test(timed, multi_thread)]
async fn a_short_hold_survives_a_new_connection_that_is_never_answered() {
    let namespace = namespace().await;
    let session_seconds = 2;
    let guard = beating(&namespace.url_of(&[namespace.relay.address()]), "a", session_seconds).await;
    wait_for_heartbeat(&guard).await;

    namespace.relay.swallow_connections(1);
    namespace.relay.cut();

    let loss = timeout(Duration::from_secs(3), guard.lost()).await;
    assert!(loss.is_err(), "{loss:?}");
}

/// The next 15 connections are refused. With the backoff of other calls, 15 attempts would outlast the 4 s session.
#[test(timed, multi_thread)]
async fn a_heartbeat_reconnects_at_its_own_pace_during_a_restart() {
    let namespace = namespace().await;
    let session_seconds = 4;
    let guard = beating(&namespace.url_of(&[namespace.relay.address()]), "a", session_seconds).await;
    wait_for_heartbeat(&guard).await;

    namespace.relay.refuse_connections(15);
    namespace.relay.cut();

    let loss = timeout(Duration::from_secs(5), guard.lost()).await;
    assert!(loss.is_err(), "{loss:?}");
}

#[test(timed = [3_u64], long = [11_u64], multi_thread)]
async fn a_heartbeat_adds_few_logins_to_a_server_that_answers_none(seconds: u64) {
    let namespace = namespace().await;
    let keeper = Keeper::connect(&namespace.url_of(&[namespace.relay.address()]))
        .await
        .unwrap();

    // The session's timeout is `seconds`. After the extension, only heartbeats move the hold's deadline.
    let lease = Lease::fixed(Duration::from_secs(seconds));
    let guard = keeper.mutex("a").lease(lease).lock().await.unwrap();
    guard.extend(HOUR).await.unwrap();
    wait_for_heartbeat(&guard).await;

    // No new connection is answered, so the keeper tries to log in until the hold is lost.
    let before = namespace.relay.accepted();
    namespace.relay.swallow_connections(100);
    namespace.relay.cut();
    guard.lost().await;

    let logins = namespace.relay.accepted() - before;
    // The pool and the heartbeat each start one about every two seconds.
    assert!(logins as u64 <= seconds + 1, "{logins}");
}

#[test(long, multi_thread)]
async fn the_heartbeats_of_other_leases_cost_no_hold_on_a_slow_server() {
    let (namespace, pooler, network) = slow_namespace().await;
    let keeper = try_connect(&namespace.url_of(&[network.address()])).await.unwrap();

    // Each lease length has its own session, and so its own heartbeats.
    let mut guards = Vec::new();
    for seconds in 6..12 {
        let lease = Lease::renewed(Duration::from_secs(seconds));
        guards.push(keeper.mutex(seconds.to_string()).lease(lease).lock().await.unwrap());
    }

    // The delay grows in steps, so that the keeper can open its connections.
    for delay in [850, 1_100] {
        pooler.delay_each_by(Duration::from_millis(delay));
        sleep(Duration::from_secs(15)).await;
        assert!(
            guards.iter().all(|guard| !guard.remaining().is_zero()),
            "{delay} ms: {guards:?}"
        );
    }
}

#[test(long = [Link::Kept, Link::Cut], multi_thread)]
async fn a_silent_connection_is_replaced_in_time_after_a_slow_reply(link: Link) {
    let (namespace, pooler, network) = slow_namespace().await;
    let keeper = quiet(&namespace.url_of(&[network.address()])).await;

    // Two slow replies make the keeper's timeouts grow.
    pooler.delay_each_by(Duration::from_millis(1_800));
    let _first = lock(&keeper, "a").await;
    pooler.delay_each_by(Duration::from_secs(3));
    let _second = lock(&keeper, "b").await;

    pooler.delay_each_by(Duration::ZERO);
    if link == Link::Cut {
        network.cut();
        sleep(Duration::from_millis(300)).await;
    }

    // The request that adds the entry of "c" silences its connection.
    network.jam_connections_with("add_v1");
    let mutex = keeper.mutex("c").lease(Lease::renewed(HOUR));
    let third = spawn(async move { mutex.lock().await });
    sleep(Duration::from_secs(3)).await;
    assert!(!third.is_finished(), "no connection was jammed");

    // No further connection is jammed. The keeper must replace the silent one in time.
    network.jam_connections_with("no request has this text");
    drop(soon("the third lock", third).await.unwrap().unwrap());
}

/// The keeper gives up on a statement after twice the response timeout, which makes 4 s.
///
/// So with statements of 3 s the wait must succeed. With 5 s it may report an unreachable server, but it must end.
#[test(long = [3_u64, 5], multi_thread)]
async fn the_wait_at_an_open_latch_ends_when_every_statement_is_slow(seconds: u64) {
    let (namespace, pooler, network) = slow_namespace().await;
    let keeper = try_connect(&namespace.url_of(&[network.address()])).await.unwrap();
    let _guard = keeper.mutex("a").lock().await.unwrap();

    pooler.delay_each_by(Duration::from_secs(seconds));
    let end = timeout(Duration::from_secs(45), keeper.latch("l").wait()).await;
    match end.expect("the wait has no end") {
        Ok(end) => assert_eq!(end, LatchEnd::Open),
        Err(error) => assert!(seconds > 4 && error.is_unreachable(), "{error}"),
    }
}

#[test(long, multi_thread)]
async fn the_first_call_on_a_new_connection_to_a_slow_server_does_not_time_out() {
    let (namespace, pooler, network) = slow_namespace().await;
    let keeper = quiet(&namespace.url_of(&[network.address()])).await;

    pooler.delay_each_by(Duration::from_millis(1_100));
    let _first = lock(&keeper, "a").await;

    pooler.delay_each_by(Duration::from_millis(1_300));
    network.cut();
    sleep(Duration::from_millis(300)).await;
    let _second = lock(&keeper, "b").await;

    // After a write without a reply, the keeper would have raised its session's generation.
    assert_eq!(namespace.sql("SELECT generation FROM lockkeeper.session").await, ["0"]);
}
