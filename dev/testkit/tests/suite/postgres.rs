//! The PostgreSQL servers do what the tests of faults rely on.

use std::net::TcpStream;
use std::time::Duration;

use lockkeeper_testkit::{Need, PgBouncer, PostgresServer, Replication, needs, real_time};

#[test(stores)]
async fn a_crash_loses_only_what_was_not_flushed() {
    let server = PostgresServer::start().await;
    server.freeze_log_writer().await;

    // The first commit flushes itself. The second leaves that to the frozen log writer.
    server.sql("CREATE TABLE t AS SELECT 1 AS n").await;
    server
        .sql("SET synchronous_commit = off; INSERT INTO t VALUES (2)")
        .await;

    // The restart crashes the server. `sql` joins a row's columns with `|`, and shows NULL as empty.
    server.restart().await;
    assert_eq!(server.sql("SELECT n, NULL FROM t").await, ["1|"]);
}

#[test(stores)]
async fn a_frozen_server_is_silent_and_still_ends_when_dropped() {
    let server = PostgresServer::start().await;
    let client = server.client().await;
    let address = server.address();
    let folder = server.folder().to_owned();

    server.freeze();
    // untimed: no reply comes, however long this waits
    let reply = real_time::timeout(Duration::from_millis(200), client.sql("SELECT 1")).await;
    assert!(reply.is_err());

    server.thaw();
    client.sql("SELECT 1").await;

    server.freeze();
    drop(server);
    assert!(client.try_sql("SELECT 1").await.is_err());
    assert!(TcpStream::connect(address).is_err());
    assert!(!folder.exists());
}

#[test(stores)]
async fn a_standby_that_is_cut_off_blocks_commits_and_is_promoted_without_them() {
    let primary = PostgresServer::start().await;
    let standby = primary.start_standby(Replication::Synchronous).await;
    primary.sql("CREATE TABLE t AS SELECT 1 AS n").await;
    standby.wait_until_caught_up_with(&primary).await;

    // Cut the standby off. The primary's next commit then waits for its confirmation.
    standby.upstream().hold();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'";
    tokio::select! {
        _ = primary.sql("INSERT INTO t VALUES (2)") => panic!("the commit did not wait"),
        () = primary.wait_for_rows(waiting, &["1"]) => {}
    }

    standby.promote().await;
    assert_eq!(standby.sql("INSERT INTO t VALUES (3); TABLE t").await, ["1", "3"]);
}

#[test(stores)]
async fn the_clock_can_be_set() {
    needs!(Need::CCompiler);
    let server = PostgresServer::builder().own_clock().start().await;

    // Set the clock back by an hour, to before the server's start.
    server.set_clock(-3_600_000);
    assert_eq!(server.sql("SELECT now() < pg_postmaster_start_time()").await, ["t"]);
}

#[test(stores)]
async fn the_pooler_leads_to_its_server() {
    let stream = tokio::net::TcpStream::connect(PgBouncer::shared().await.address());
    let stream = stream.await.unwrap();
    let mut config = tokio_postgres::Config::new();
    let connected = config.user("postgres").connect_raw(stream, tokio_postgres::NoTls).await;
    let (client, connection) = connected.unwrap();
    tokio::spawn(connection);

    // A table that is created through the pooler exists on the server.
    client.batch_execute("CREATE TABLE pooled ()").await.unwrap();
    PostgresServer::shared().await.sql("TABLE pooled").await;
}
