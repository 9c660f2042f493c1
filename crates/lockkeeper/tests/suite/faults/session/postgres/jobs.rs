//! The marks of jobs, which a plain `INSERT` writes, and the guide's recipe for a queue table.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use lockkeeper::{Error, Lease};
use lockkeeper_testkit::{Replication, StatementRelay, wait_until};

use super::roles::{Database, OWNER};
use super::{LONG_TIMEOUT, namespace, quiet};
use crate::fixture::{HOUR, hourly, spawn};

#[test(stores, multi_thread)]
async fn jobs_that_end_together_share_the_requests_for_their_marks() {
    const JOBS: u64 = 200;

    let namespace = namespace().await;
    let relay = StatementRelay::start(namespace.postgres().address()).await;
    let keeper = quiet(&namespace.url_of(&[relay.address()])).await;
    let job = |number: u64| {
        let job = keeper.job(format!("it's 100% job {number}")).once_per(HOUR);
        job.lease(Lease::renewed(HOUR)).due(UNIX_EPOCH + HOUR)
    };
    let run_all = || try_join_all((0..JOBS).map(async |number| job(number).run(async |_| Ok::<_, Error>(())).await));

    relay.delay_each_by(Duration::from_millis(10));
    let before = keeper.round_trips();
    assert!(run_all().await.unwrap().iter().all(Option::is_some));

    // Each job writes its count of tries and its mark.
    let requests = keeper.round_trips() - before;
    assert!(requests < 2 * JOBS, "{requests}");
    assert!(run_all().await.unwrap().iter().all(Option::is_none));
}

#[test(stores, multi_thread)]
async fn a_mark_waits_for_the_standby_whatever_the_role_has_set() {
    let database = Database::start().await;
    let standby = database.server.start_standby(Replication::Synchronous).await;
    for setting in [
        "synchronous_commit = off",
        "default_transaction_isolation = serializable",
    ] {
        database.admin.sql(&format!("ALTER ROLE {OWNER} SET {setting}")).await;
    }
    let job = hourly(&database.keeper(OWNER).await, "job").lease(Lease::renewed(HOUR));

    let running = job.run(async |_| {
        standby.upstream().hold();
        Ok::<_, Error>(())
    });
    let releasing = async {
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%INSERT%'";
        let marks = "SELECT 1 FROM lockkeeper.entry WHERE name = 'job:lockkeeper_mark'";
        let is_waiting = async || standby.upstream().held_bytes() > 0 && !database.admin.sql(waiting).await.is_empty();
        wait_until("the write of the mark", LONG_TIMEOUT, is_waiting).await;
        assert_eq!(database.admin.sql(marks).await, [""; 0]);
        standby.upstream().release();
    };

    assert_eq!(tokio::join!(running, releasing).0.unwrap(), Some(()));
}

#[test(stores, multi_thread)]
async fn the_queue_table_of_the_guide_keeps_each_failure() {
    let chapter = include_str!("../../../../../src/guide/jobs.md");
    let statement = |name: &str| {
        let (_, rest) = chapter.split_once(&format!("const {name}: &str = \"")).unwrap();
        rest.split('"').next().unwrap()
    };
    let database = Database::start().await;
    let (db, connection) = tokio_postgres::connect(&database.server.url(), tokio_postgres::NoTls)
        .await
        .unwrap();
    spawn(connection);
    db.batch_execute("CREATE TABLE tenant AS SELECT 7::bigint AS id")
        .await
        .unwrap();
    db.batch_execute(statement("TABLE")).await.unwrap();
    let (due, take) = (UNIX_EPOCH + HOUR, async || {
        db.query_opt(statement("TAKE"), &[]).await.unwrap()
    });

    for error in [Some("no funds"), Some("timed out"), None] {
        db.execute(statement("FILL"), &[&due]).await.unwrap();
        let row = take().await.unwrap();
        assert_eq!((row.get::<_, i64>(0), row.get::<_, SystemTime>(1)), (7, due));
        assert!(take().await.is_none(), "two workers");
        db.execute(statement("END"), &[&7_i64, &due, &error]).await.unwrap();
        db.batch_execute("UPDATE charge SET next_try = 'epoch'").await.unwrap();
    }

    assert!(take().await.is_none());
    let errors: Vec<String> = db.query_one("SELECT errors FROM charge", &[]).await.unwrap().get(0);
    assert_eq!(errors, ["no funds", "timed out"]);
}
