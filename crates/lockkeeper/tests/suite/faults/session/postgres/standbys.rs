//! Follows the guide's procedure for requiring a standby, through a failover and a switchover.

use lockkeeper_testkit::{PostgresServer, Replication};

use crate::fixture::maintenance::Procedure;
use crate::fixture::soon;

const REQUIRING: &str = "Requiring a standby";

#[test(stores, multi_thread)]
async fn the_chosen_standby_has_every_commit_even_after_its_restart() {
    let primary = PostgresServer::start().await;
    let lagging = primary.start_standby(Replication::Asynchronous).await;
    let confirming = primary.start_standby(Replication::Synchronous).await;
    primary.sql("CREATE TABLE orders (id int)").await;
    lagging.wait_until_caught_up_with(&primary).await;

    lagging.upstream().hold();
    primary.sql("INSERT INTO orders VALUES (1)").await;
    primary.kill();
    confirming.restart().await;

    let mut procedure = Procedure::named(REQUIRING);
    procedure.then("until the replay has stopped advancing");
    confirming.wait_for_rows("SELECT id FROM orders", &["1"]).await;

    let position = procedure.then("greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())");
    let behind = lagging.sql(&format!("SELECT {position}")).await.remove(0);
    assert_eq!(confirming.sql(&format!("SELECT {position} > '{behind}'")).await, ["t"]);
}

/// Copies `primary` with its configuration, and gives the copy its own name as a standby.
async fn rebuild_from(primary: &PostgresServer, name: &str) -> PostgresServer {
    let standby = primary.start_standby(Replication::Asynchronous).await;
    let port = standby.upstream().address().port();
    let source = format!("host=127.0.0.1 port={port} user=postgres application_name={name}");
    standby.set("primary_conninfo", &source).await;

    let names = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
    primary.wait_for_rows(names, &[name]).await;
    standby
}

/// Promotes `standby`, and rebuilds the old primary from it under `name`.
async fn switch_over(primary: PostgresServer, name: &str, standby: &PostgresServer) -> PostgresServer {
    primary.kill();
    assert_eq!(standby.sql("SELECT pg_promote(true, 90)").await, ["t"]);
    rebuild_from(standby, name).await
}

async fn assert_standby_confirms_commits(primary: &PostgresServer) {
    let states = "SELECT sync_state FROM pg_stat_replication";
    primary.wait_for_rows(states, &["sync"]).await;
    soon("a commit", primary.sql("SELECT pg_logical_emit_message(true, '', '')")).await;
}

#[test(stores, multi_thread)]
async fn commits_go_on_after_two_switchovers() {
    let mut procedure = Procedure::named(REQUIRING);
    let first = PostgresServer::start().await;
    procedure.then("give each server its own `application_name`");
    let second = rebuild_from(&first, "two").await;

    procedure.then("on every server, list all servers' names");
    for server in [&first, &second] {
        server.set("synchronous_standby_names", "one, two").await;
    }
    first.sql(procedure.then("CHECKPOINT")).await;

    let first = switch_over(first, "one", &second).await;
    assert_standby_confirms_commits(&second).await;

    // The first server now has the list that was written for the second.
    let _second = switch_over(second, "two", &first).await;
    assert_standby_confirms_commits(&first).await;
}
