//! The connections, statements and reads that keepers cost the server.
//!
//! A keeper opens at most four connections, and closes one that it has not used for ten seconds.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::{HoldState, Keeper, Lease};
use lockkeeper_testkit::{PgBouncer, PostgresServer, StatementRelay};
use tokio::time::sleep;

use super::roles::{Database, OWNER, SUPERUSER, url_for};
use super::{enqueue, lock};
use crate::fixture::{HOUR, soon, spawn, wait_for_listener};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Direct,
    Pooler,
}

async fn metered_keepers(address: SocketAddr, count: u32) -> (StatementRelay, Vec<Keeper>) {
    let relay = StatementRelay::start(address).await;
    let mut keepers = Vec::new();
    for _ in 0..count {
        keepers.push(Keeper::connect(&url_for(SUPERUSER, relay.address())).await.unwrap());
    }
    (relay, keepers)
}

/// What one keeper costs on average.
#[derive(Debug)]
struct Cost {
    connections: f64,
    statements_per_second: f64,
}

/// Measures the keepers behind `relay` for ten seconds, and then counts their connections for a while.
///
/// One slow reply rightly costs a second connection for about ten seconds, so the lowest count is the lasting cost.
async fn measure(relay: &StatementRelay, keepers: u32) -> Cost {
    const WINDOW: Duration = Duration::from_secs(10);
    let keepers = f64::from(keepers);
    let before = relay.statements();
    sleep(WINDOW).await;
    let statements = relay.statements() - before;

    let mut connections = relay.connections();
    for _ in 0..15 {
        sleep(Duration::from_secs(1)).await;
        connections = connections.min(relay.connections());
    }

    Cost {
        connections: f64::from(connections) / keepers,
        statements_per_second: f64::from(statements) / keepers / WINDOW.as_secs_f64(),
    }
}

#[test(long = [Route::Direct, Route::Pooler], multi_thread)]
async fn a_quiet_keeper_costs_one_connection_and_an_idle_one_none(route: Route) {
    let server = PostgresServer::builder().setting("max_connections", 200).start().await;
    let pooler = match route {
        Route::Direct => None,
        Route::Pooler => Some(PgBouncer::start(&server, 10).await),
    };
    let address = pooler.as_ref().map_or(server.address(), PgBouncer::address);

    let (idle, idlers) = metered_keepers(address, 5).await;
    let (holding, holders) = metered_keepers(address, 5).await;
    let (waiting, candidates) = metered_keepers(address, 25).await;

    // The first one has only connected.
    for keeper in &idlers[1..] {
        keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();
    }

    let mut guards = Vec::new();
    for (number, keeper) in holders.iter().enumerate() {
        guards.push(keeper.election(format!("e{number}")).campaign().await.unwrap());
    }
    let mut campaigns = Vec::new();
    for keeper in &candidates {
        let election = keeper.election("e0");
        campaigns.push(spawn(async move { election.campaign().await }));
    }

    // The keepers settle: idle sessions and connections close, and the waiters' polls slow down.
    sleep(Duration::from_secs(30)).await;
    let (idle, holding, waiting) = tokio::join!(measure(&idle, 5), measure(&holding, 5), measure(&waiting, 25));
    note!("{route:?}, each keeper: idle {idle:.2?}, holding {holding:.2?}, waiting {waiting:.2?}");

    // A holder or a waiter polls once a second, and sends a heartbeat every five seconds.
    assert!(idle.connections == 0.0, "{idle:?}");
    assert!(idle.statements_per_second == 0.0, "{idle:?}");
    assert!(holding.connections <= 1.0, "{holding:?}");
    assert!(holding.statements_per_second <= 1.5, "{holding:?}");

    // Behind a pooler, the waiters near the head of the queue poll faster.
    let highest_rate = if route == Route::Pooler { 2.0 } else { 1.5 };
    assert!(waiting.connections <= 1.0, "{waiting:?}");
    assert!(waiting.statements_per_second <= highest_rate, "{waiting:?}");

    assert!(guards.iter().all(|guard| guard.state() == HoldState::Held));
    assert!(!campaigns.iter().any(tokio::task::JoinHandle::is_finished));
    drop(idlers[1].mutex("a").try_lock().await.unwrap());
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Closed,
    Dropped,
    Idle,
}

/// The server counts a connection as abandoned if it ends without PostgreSQL's `Terminate` message.
#[test(stores = [Ending::Closed, Ending::Dropped], long = [Ending::Idle], multi_thread)]
async fn connections_end_with_terminate(ending: Ending) {
    let database = Database::on(PostgresServer::builder().setting("log_statement", "all")).await;
    let abandoned = async || {
        database.wait_for_no_clients().await;
        database
            .admin
            .sql("SELECT sum(sessions_abandoned) FROM pg_stat_database")
            .await
    };
    let before = abandoned().await;

    let mut keepers = vec![database.keeper(OWNER).await, database.keeper(OWNER).await];
    let guard = lock(&keepers[0], "a").await;
    let waiter = enqueue(&keepers[1], "a").await;

    // The waiter's listener is set up in the background. A keeper that ends meanwhile cuts it off during a request.
    wait_for_listener(&database.server).await;
    guard.unlock().await.unwrap();
    waiter.await.unwrap().unwrap().unlock().await.unwrap();

    match ending {
        Ending::Closed => {
            for keeper in keepers {
                let _report = keeper.close().await;
            }
        }
        Ending::Dropped => keepers.clear(),
        Ending::Idle => {}
    }

    assert_eq!(abandoned().await, before);
}

#[test(long, multi_thread)]
async fn one_connection_is_enough_to_hold_and_to_wait() {
    let database = Database::start().await;
    let roles = format!("CREATE ROLE limited LOGIN CONNECTION LIMIT 1 IN ROLE {OWNER}");
    database.admin.sql(&roles).await;

    let wanted = lock(&database.keeper(OWNER).await, "wanted").await;
    let keeper = Keeper::connect(&database.url("limited")).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();
    let waiter = enqueue(&keeper, "wanted").await;

    // The keeper loses its only connection. Heartbeats, polls and the listener all want the next one.
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'limited'";
    database.admin.sql(terminate).await;

    // Only heartbeats on a new connection can keep the hold for longer than its lease.
    sleep(Lease::default().duration() + Duration::from_secs(5)).await;
    assert_eq!(guard.state(), HoldState::Held);

    wanted.unlock().await.unwrap();
    drop(soon("the waiter", waiter).await.unwrap().unwrap());
    guard.unlock().await.unwrap();
}

/// A dump keeps its snapshot open, so the server cannot remove the entries that were released since.
#[test(long, multi_thread)]
async fn a_keeper_does_not_walk_the_dead_rows_of_its_session() {
    let database = Database::start().await;
    let relay = database.server.relay();
    let keeper = Keeper::connect(&url_for(OWNER, relay.address())).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();

    let dump = database.server.client().await;
    dump.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;

    // Copies the entry of "a" 100,000 times, each with its own id, owner and name, and deletes the copies again.
    // That leaves as many dead rows in the keeper's session.
    let release_many = "INSERT INTO lockkeeper.entry
        SELECT copy.* FROM lockkeeper.entry e, generate_series(1, 100000) n,
            jsonb_populate_record(e, jsonb_build_object('id', -n, 'owner', md5(n::text), 'name', 'old' || n)) copy
        WHERE e.name = 'a';
        DELETE FROM lockkeeper.entry WHERE name LIKE 'old%'";
    database.server.sql(release_many).await;

    let is_reported = "SELECT n_tup_del >= 100000 FROM pg_stat_user_tables WHERE relname = 'entry'";
    database.server.wait_for_rows(is_reported, &["t"]).await;
    database.admin.sql("SELECT pg_stat_reset()").await;

    for _ in 0..5 {
        sleep(Duration::from_secs(5)).await;
        keeper.mutex("b").lock().await.unwrap().unlock().await.unwrap();
    }
    assert_eq!(guard.state(), HoldState::Held);

    // Once its backends have ended, the statistics show how many blocks of 8 KiB the keeper has read.
    drop((relay, dump));
    database.wait_for_no_clients().await;
    let counts = "SELECT unnest(ARRAY[heap_blks_read + heap_blks_hit, pg_relation_size(relid) / 8192])
        FROM pg_statio_user_tables WHERE relname = 'entry'";
    let counts = database.admin.sql(counts).await;
    let read: u64 = counts[0].parse().unwrap();
    let size: u64 = counts[1].parse().unwrap();
    assert!(
        read < size / 2,
        "the keeper has read {read} blocks of a table that has {size}"
    );
}

/// Each lease length has its own session, and a request carries up to 64 calls, but only those of one session.
///
/// So the keeper must group the calls by session. Merging only neighbours would take one request for each call.
#[test(timed, multi_thread)]
async fn callers_with_alternating_leases_share_their_requests() {
    const CALLERS: u32 = 200;
    /// A generous bound. Full requests would make it four.
    const MAX_REQUESTS: u64 = 40;

    let namespace = super::namespace().await;
    let relay = StatementRelay::start(namespace.postgres().address()).await;
    let keeper = super::quiet(&namespace.url_of(&[relay.address()])).await;

    // Even numbers have a lease of one hour, whose session `quiet` has opened. Odd ones have two hours.
    let lock = async |number: u32| {
        let lease = Lease::renewed(HOUR * (1 + number % 2));
        super::mutex(&keeper, &number.to_string()).lease(lease).lock().await
    };
    let _opens_the_second_session = lock(1).await.unwrap();

    // The delay lets the other calls queue up while a request is in flight.
    relay.delay_each_by(Duration::from_millis(20));
    let before = keeper.round_trips();
    let _guards = try_join_all((2..2 + CALLERS).map(lock)).await.unwrap();
    let requests = keeper.round_trips() - before;
    assert!(requests <= MAX_REQUESTS, "{requests}");
}
