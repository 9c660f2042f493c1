//! Follows the guide's procedure for requiring a standby, through a failover and a switchover.

use lockkeeper_testkit::{PostgresServer, Replication};

use crate::fixture::maintenance::Procedure;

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

#[test(stores, multi_thread)]
async fn a_rebuilt_server_accepts_the_other_as_its_standby() {
    const NAMES: &str = "synchronous_standby_names";

    let first = PostgresServer::start().await;
    let second = first.start_standby(Replication::Asynchronous).await;
    let second_name = first
        .sql("SELECT application_name FROM pg_stat_replication")
        .await
        .remove(0);

    Procedure::named(REQUIRING).then("on every server, list all servers' names");
    for server in [&first, &second] {
        server.set(NAMES, &format!("one, {second_name}")).await;
    }

    // The first server is rebuilt from the second, with its configuration.
    first.kill();
    assert_eq!(second.sql("SELECT pg_promote(true, 90)").await, ["t"]);
    let rebuilt = second.start_standby(Replication::Asynchronous).await;
    assert!(rebuilt.sql(&format!("SHOW {NAMES}")).await[0].contains(&second_name));
}
