//! Commits that compete, arrive late or are cut short.
//!
//! Each commit carries its session's *generation*. A keeper raises that number after an unanswered commit, so that the
//! server refuses the commit if it arrives later.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{PostgresServer, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;

use super::{Duration, LONG_TIMEOUT, Lease, enqueue, is_busy, lock, mutex, namespace, quiet, try_connect};
use crate::fixture::{soon, spawn};

/// Part of each request that adds the entry of a mutex.
const ADDITION: &str = ".add_v1(";

/// Changes of one name take turns on a row of the table `counter`. Otherwise both calls would find the count 5.
#[test(stores, multi_thread)]
async fn a_condition_is_checked_only_after_the_change_before_it() {
    let namespace = namespace().await;
    let latches = join_all([(); 2].map(async |()| quiet(&namespace.url()).await.latch("l"))).await;
    latches[0].try_set_count(5).await.unwrap();

    let stall = namespace.stall_writes("counter").await;
    let end_stall = async {
        namespace.wait_for_blocked_backends(2).await;
        drop(stall);
    };
    let (one, two, ()) = tokio::join!(latches[0].count_down(), latches[1].count_down(), end_stall);

    assert_eq!(one.unwrap() + two.unwrap(), 4 + 3);
    assert_eq!(latches[0].count().await.unwrap(), 3);
}

/// The message `Sync`, which ends a request.
const SYNC: &[u8] = b"S\0\0\0\x04";

/// Forwards traffic up to an addition, which loses its closing [`SYNC`]. Then all connections stay open and silent.
async fn relay_until_addition(listener: TcpListener, server: SocketAddr, is_silent: &AtomicBool) {
    let serve = async |mut client: TcpStream| {
        let mut server = TcpStream::connect(server).await.unwrap();
        let (from_client, mut to_client) = client.split();
        let (mut from_server, to_server) = server.split();

        let requests = forward_requests(from_client, to_server, is_silent);
        let _ = tokio::join!(requests, copy(&mut from_server, &mut to_client));
        std::future::pending::<()>().await;
    };

    let accept = async |listener: TcpListener| Some((listener.accept().await.ok()?.0, listener));
    let clients = futures_util::stream::unfold(listener, accept);
    futures_util::StreamExt::for_each_concurrent(clients, None, serve).await;
}

async fn forward_requests(mut from_client: ReadHalf<'_>, mut to_server: WriteHalf<'_>, is_silent: &AtomicBool) {
    let mut bytes = Vec::new();
    while from_client.read_buf(&mut bytes).await.is_ok_and(|count| count > 0) {
        if is_silent.load(Ordering::SeqCst) {
            break;
        }

        // An addition stays in `bytes` until all of it has arrived.
        if !String::from_utf8_lossy(&bytes).contains(ADDITION) {
            to_server.write_all(&std::mem::take(&mut bytes)).await.unwrap();
        } else if let Some(without_sync) = bytes.strip_suffix(SYNC) {
            is_silent.store(true, Ordering::SeqCst);
            to_server.write_all(without_sync).await.unwrap();
        }
    }
}

/// The server commits a procedure without the `Sync`. A function would wait for it, and block the name meanwhile.
///
/// From liquibase/liquibase#872.
#[test(long, multi_thread)]
async fn a_link_that_falls_silent_within_a_request_costs_one_session_timeout() {
    let namespace = namespace().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = namespace.url_of(&[listener.local_addr().unwrap()]);
    let is_silent = AtomicBool::new(false);

    let test = async {
        let other = quiet(&namespace.url()).await;
        let vanishing = try_connect(&url).await.unwrap();
        let _call = spawn(async move {
            let mutex = vanishing.mutex("a").lease(Lease::renewed(Duration::from_secs(4)));
            mutex.lock().await
        });

        // The entry is committed. Another keeper gets the lock once the silent keeper's session has expired.
        let entries = "SELECT count(*) FROM lockkeeper.entry WHERE name = 'a'";
        soon("the commit", namespace.wait_for_rows(entries, &["1"])).await;
        assert!(is_silent.load(Ordering::SeqCst));
        drop(lock(&other, "a").await);
    };

    let relay = relay_until_addition(listener, namespace.postgres().address(), &is_silent);
    tokio::select! {
        () = relay => panic!("the relay has failed"),
        () = test => {}
    }
}

/// From transact-rs/sqlx#4198.
#[test(stores, multi_thread)]
async fn a_cancelled_acquire_that_arrives_late_is_refused() {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.relayed_url()).await;

    // The call is dropped while its request is held back.
    namespace.relay.hold_requests_from(ADDITION);
    tokio::select! {
        _ = lock(&keeper, "a") => panic!("the request was not held"),
        () = wait_until("the request", LONG_TIMEOUT, async || namespace.relay.held_bytes() > 0) => {}
    }

    // The connection closes on the keeper's side only, and the keeper raises its generation.
    let stranded = namespace.sql("SELECT now()").await.remove(0);
    namespace.relay.strand();
    let has_settled = "SELECT bool_or(generation > 0) FROM lockkeeper.session";
    namespace.wait_for_rows(has_settled, &["t"]).await;
    assert!(!is_busy(&keeper, "a").await);

    // The request arrives. It has run once an old connection is idle after a new statement.
    namespace.relay.release();
    let is_late = format!("state = 'idle' AND backend_start < '{stranded}' AND query_start > '{stranded}'");
    namespace
        .wait_for_rows(&namespace.backends("count(*) > 0", &is_late), &["t"])
        .await;
    assert_eq!(namespace.postgres_names("a").await, [""; 0]);
}

/// A keeper that looked for the entry now would not find it, and never remove it.
#[test(stores, multi_thread)]
async fn a_cancelled_acquire_that_still_runs_is_awaited_and_undone() {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.relayed_url()).await;

    let stall = namespace.stall_writes("entry").await;
    tokio::select! {
        _ = lock(&keeper, "a") => panic!("the request was not stalled"),
        () = namespace.wait_for_blocked_backends(1) => {}
    }

    namespace.relay.cut();
    // The keeper cannot end the generation while a commit of that generation runs.
    let generations = "SELECT max(generation) FROM lockkeeper.session";
    let before = keeper.round_trips();
    wait_until("several attempts", LONG_TIMEOUT, async || {
        keeper.round_trips() > before + 1
    })
    .await;
    assert_eq!(namespace.sql(generations).await, ["0"]);

    drop(stall);
    drop(lock(&quiet(&namespace.url()).await, "a").await);
}

/// A standby that has missed these tokens starts at its clock, so their lead must grow slowly.
#[test(stores, multi_thread)]
async fn tokens_that_lead_the_clock_come_in_small_blocks() {
    let namespace = namespace().await;
    let keepers = [quiet(&namespace.url()).await, quiet(&namespace.url()).await];
    lock(&keepers[0], "a").await.unlock().await.unwrap();

    // Tokens are times in microseconds, so this puts them an hour ahead of the clock.
    namespace
        .sql("UPDATE lockkeeper.counter SET last = last + 3600e6")
        .await;

    let tokens = Mutex::new(Vec::new());
    join_all(keepers.iter().cycle().take(100).map(async |keeper| {
        let guard = lock(keeper, "a").await;
        tokens.lock().unwrap().push(guard.token().get());
        guard.unlock().await.unwrap();
    }))
    .await;

    // A full block has 1,024 tokens, so each step must be smaller. The tokens must also rise: a keeper that took a
    // block for larger than it is would reach the tokens of the next.
    let tokens = tokens.into_inner().unwrap();
    let is_small_step = |one: &u64, next: &u64| one < next && next - one < 1_000;
    assert!(tokens.is_sorted_by(is_small_step), "tokens: {tokens:?}");
}

/// Takes turns at a set of names, one of those names and a semaphore. `is_inside` shows whether the set has a holder.
async fn contend(keeper: &Keeper, is_inside: &AtomicBool) {
    let names = ["a", "b", "c"];
    for round in 0..15 {
        let guard = keeper.multi_lock(names).max_wait(LONG_TIMEOUT).lock().await.unwrap();
        assert!(!is_inside.swap(true, Ordering::SeqCst), "two holders");
        yield_now().await;
        is_inside.store(false, Ordering::SeqCst);
        guard.unlock().await.unwrap();

        let tried = keeper.mutex(names[round % 3]).try_lock().await;
        assert!(tried.as_ref().err().is_none_or(Error::is_busy), "{tried:?}");
        drop(tried);

        let semaphore = keeper.semaphore("s").permits(2).max_wait(LONG_TIMEOUT);
        drop(semaphore.acquire().await.unwrap());
    }
}

/// From cirello-io/pglock#29 and lukas-krecan/ShedLock#75.
#[test(stores, multi_thread)]
async fn contention_logs_nothing_whatever_the_default_isolation() {
    let server = PostgresServer::start().await;
    for isolation in ["read committed", "serializable"] {
        server.set("default_transaction_isolation", isolation).await;

        let logged = server.log().len();
        let url = server.fresh_url();
        let keepers = join_all((0..4).map(|_| quiet(&url))).await;

        let is_inside = AtomicBool::new(false);
        join_all(keepers.iter().map(|keeper| contend(keeper, &is_inside))).await;

        assert_eq!(&server.log()[logged..], "", "{isolation}");
        join_all(keepers.iter().map(Keeper::close)).await;
    }
}

/// The build waits for every older snapshot, so a waiter must not have one. From flyway/flyway#1654.
#[test(stores, multi_thread)]
async fn a_contended_lock_lets_an_index_be_built_concurrently() {
    let server = PostgresServer::start().await;
    let holder = quiet(&server.url()).await;
    let other = quiet(&server.url()).await;

    server.sql("CREATE TABLE t (n integer)").await;
    let guard = mutex(&holder, "migration").lock().await.unwrap();
    let waiter = enqueue(&other, "migration").await;

    soon("the index", server.sql("CREATE INDEX CONCURRENTLY ON t (n)")).await;
    guard.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
}

/// A backend that waited without a timeout would outlive its connection, and each retry would add another.
#[test(stores = [("entry", "transact"), ("counter", "open")], multi_thread)]
async fn a_step_gives_up_on_a_locked_table_and_blames_no_standby((table, step): (&'static str, &'static str)) {
    let namespace = namespace().await;
    namespace
        .postgres()
        .sql(&lockkeeper::postgres::schema(&namespace.root).unwrap())
        .await;

    let vacuum = namespace.postgres().client().await;
    let client = namespace.postgres().client().await;
    vacuum.sql(&format!("BEGIN; LOCK {}.{table}", namespace.root)).await;

    // The test calls the step as a keeper would. The request has the fields that either step needs.
    let request = r#"{"ms": 1, "locks": [], "reads": [{"name": "a"}]}"#;
    let call = format!(
        "CALL {}.perform_v1(NULL, 1, '{step}', '{request}', NULL)",
        namespace.root
    );
    let error = soon("the timeout", client.try_sql(&call)).await.unwrap_err();

    // This is PostgreSQL's code for `lock_not_available`.
    assert_eq!(error.code, "55P03");
}

/// Two inserts of one session can meet in its second unique index. A trigger stands in for that narrow race.
#[test(stores, multi_thread)]
async fn a_collision_of_two_inserts_of_one_session_is_retried() {
    let namespace = namespace().await;
    let _first = lock(&quiet(&namespace.url()).await, "a").await;

    let collide_once = "CREATE SEQUENCE lockkeeper.inserts;
        CREATE FUNCTION lockkeeper.collide() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('lockkeeper.inserts') = 1 THEN RAISE unique_violation USING TABLE = TG_TABLE_NAME; END IF;
            RETURN NULL;
        END $$;
        CREATE TRIGGER collide BEFORE INSERT ON lockkeeper.session EXECUTE FUNCTION lockkeeper.collide()";
    namespace.sql(collide_once).await;

    let _second = lock(&try_connect(&namespace.url()).await.unwrap(), "b").await;
    let was_retried = "SELECT last_value > 1 FROM lockkeeper.inserts";
    assert_eq!(namespace.sql(was_retried).await, ["t"]);
}

/// A trigger raises the code, because `transaction_timeout` needs PostgreSQL 17.
#[test(stores = ["25P03", "25P04"], multi_thread)]
async fn a_transaction_that_the_server_times_out_is_retried(code: &str) {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.url()).await;
    let _first = lock(&keeper, "a").await;

    let time_out_once = format!(
        "CREATE SEQUENCE lockkeeper.inserts;
        CREATE FUNCTION lockkeeper.time_out() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('lockkeeper.inserts') = 1 THEN RAISE SQLSTATE '{code}'; END IF;
            RETURN NULL;
        END $$;
        CREATE TRIGGER time_out BEFORE INSERT ON lockkeeper.entry EXECUTE FUNCTION lockkeeper.time_out()"
    );
    namespace.sql(&time_out_once).await;

    let _second = lock(&keeper, "b").await;
    let was_retried = "SELECT last_value > 1 FROM lockkeeper.inserts";
    assert_eq!(namespace.sql(was_retried).await, ["t"]);
}
