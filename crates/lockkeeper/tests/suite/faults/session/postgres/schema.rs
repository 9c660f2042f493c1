//! Creating the schema, and what it stores.

use futures_util::future::join_all;
use lockkeeper::postgres::schema;
use lockkeeper::{Error, Keeper, Refusal};
use lockkeeper_testkit::{wait_until, with_parameters};

use super::{HOUR, LONG_TIMEOUT, assert_refused, enqueue, is_busy, lock, namespace, quiet, try_start};
use crate::fixture::{hourly, runs, spawn};

#[test(stores, multi_thread)]
async fn keepers_that_start_at_once_all_succeed() {
    let namespace = namespace().await;
    let url = with_parameters(
        &namespace.url(),
        "options=-cdefault_transaction_isolation%3Dserializable",
    );

    // The keepers find no schema, and then wait for this transaction, so that they all go on together.
    let installer = namespace.postgres().client().await;
    installer
        .sql(&format!("BEGIN; {}", schema(&namespace.root).unwrap()))
        .await;

    let start = async |_| {
        let is_only_slow = |error: &Error| error.is_unreachable() || error.to_string().contains("lock timeout");
        wait_until("a start", LONG_TIMEOUT, async || match try_start(&url).await {
            Err(error) if is_only_slow(&error) => Err(error),
            result => Ok(result.unwrap()),
        })
        .await
    };
    let roll_back = async {
        namespace.wait_for_blocked_backends(2).await;
        installer.sql("ROLLBACK").await
    };
    let (keepers, _) = tokio::join!(join_all((0..4).map(start)), roll_back);

    let _guard = lock(&keepers[0], "a").await;
    assert!(is_busy(&keepers[3], "a").await, "two holders");
}

#[test(stores, multi_thread)]
async fn a_role_without_rights_is_told_the_statements_that_it_needs() {
    let namespace = namespace().await;
    let role = &namespace.root;

    namespace.sql(&format!("CREATE ROLE {role} LOGIN")).await;
    let url = namespace.url().replace("postgres@", &format!("{role}@"));
    let command = format!("`lockkeeper schema {role}`");
    assert_refused(try_start(&url).await, Refusal::Permission, &command);

    // With the schema installed, the error points to the grants in the script's header.
    namespace.postgres().sql(&schema(role).unwrap()).await;
    let message = try_start(&url).await.unwrap_err().to_string();
    assert!(
        message.contains("its first lines list the GRANTs") && message.len() < 300,
        "{message}"
    );

    // Those grants are enough to lock and to wait.
    let sql = schema(role).unwrap();
    let grants = sql.lines().find_map(|line| line.strip_prefix("-- GRANT")).unwrap();
    namespace
        .sql(&format!("GRANT{}", grants.replace("TO app", &format!("TO {role}"))))
        .await;

    let keeper = quiet(&url).await;
    let guard = lock(&keeper, "a").await;
    let waiter = enqueue(&quiet(&url).await, "a").await;
    guard.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
    assert!(keeper.latch("l").try_set_count(1).await.unwrap());
}

#[test(stores, multi_thread)]
async fn a_schema_that_no_longer_serves_this_version_stays_untouched() {
    let namespace = namespace().await;
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;

    // A function `version_N` says that the schema serves clients of that version.
    namespace
        .sql("ALTER FUNCTION lockkeeper.version_1 RENAME TO version_2")
        .await;

    assert_refused(
        Keeper::connect(&namespace.url()).await,
        Refusal::Unsupported,
        "version 2 or later",
    );
    let lazy = Keeper::connect_lazy(&namespace.url()).unwrap();
    assert_refused(
        lazy.mutex("a").try_lock().await,
        Refusal::Unsupported,
        "version 2 or later",
    );

    // The install script does not bring version 1 back, and no keeper has opened a session.
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;
    let state = "SELECT to_regproc('lockkeeper.version_1'), count(*) FROM lockkeeper.session";
    assert_eq!(namespace.sql(state).await, ["|0"]);
}

#[test(stores, multi_thread)]
async fn installing_leaves_the_settings_of_a_migration_as_they_were() {
    let namespace = namespace().await;
    let before = "SET LOCAL search_path = app; SET LOCAL lock_timeout = '1h'";
    let after = "SHOW search_path; SHOW lock_timeout";
    let migration = format!("{before};\n{}{after}", schema(&namespace.root).unwrap());
    assert_eq!(namespace.postgres().sql(&migration).await, ["app", "1h"]);
}

#[test(stores, multi_thread)]
async fn names_with_any_bytes_stay_distinct_in_any_encoding() {
    let namespace = namespace().await;
    let database = &namespace.root;
    namespace
        .sql(&format!(
            "CREATE DATABASE {database} ENCODING 'LATIN1' TEMPLATE template0"
        ))
        .await;
    let url = namespace.url().replace("/postgres?", &format!("/{database}?"));

    let keeper = quiet(&url).await;
    let other = quiet(&url).await;
    let longest = "🔒".repeat(128);
    let mut names = [
        "a",
        "A",
        "a ",
        "a\0",
        "a%00",
        "a\n1\nb",
        "'; DROP TABLE entry; --",
        "\"",
        "\\",
        "\\u0000",
        "$1",
        "%",
        "_",
        "é",
        "e\u{301}",
        "\x7f",
        &longest,
    ];

    let guards = join_all(names.map(async |name| keeper.mutex(name).try_lock().await.unwrap())).await;
    let mut scan = other.scan("*").unwrap();
    let mut listed = Vec::new();
    while let Some(found) = scan.next().await.unwrap() {
        listed.push(found.name);
    }

    let waiters = join_all(names.map(|name| enqueue(&other, name))).await;
    drop(guards);
    for (name, waiter) in names.iter().zip(waiters) {
        assert_eq!(waiter.await.unwrap().unwrap().name(), *name);
    }

    names.sort_unstable();
    listed.sort();
    assert_eq!(listed, names);
}

/// Names are hashed into *slots*, which share a counter of tokens. From symfony/symfony#58838.
#[test(stores, multi_thread)]
async fn names_of_one_slot_stay_distinct() {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;

    let neighbour = "SELECT n FROM generate_series(1, 100000) n WHERE lockkeeper.slot(n::text) = lockkeeper.slot('a')";
    let neighbour = namespace.sql(neighbour).await.remove(0);

    let _guard = lock(&keeper, "a").await;
    assert!(!is_busy(&other, &neighbour).await);
    assert!(is_busy(&other, "a").await, "two holders");
}

#[test(stores, multi_thread)]
async fn the_view_shows_who_holds_and_who_waits() {
    let namespace = namespace().await;
    let named = async |name| quiet(&with_parameters(&namespace.url(), &format!("client-name={name}"))).await;
    let shop = named("shop").await;
    let report = named("report").await;

    let guard = lock(&shop, "a").await;
    let _waiter = enqueue(&report, "a").await;
    assert!(runs(&hourly(&shop, "job")).await.unwrap());
    let _permit = shop.semaphore("pool").permits(1).acquire().await.unwrap();
    let _readers = (
        shop.rwlock("rw").read().await.unwrap(),
        shop.rwlock("rw").read().await.unwrap(),
    );

    let pool = report.semaphore("pool");
    let rwlock = report.rwlock("rw");
    let _applicant = spawn(async move { pool.acquire().await });
    let _writer = spawn(async move { rwlock.write().await });

    let expected = [
        "a|mutex|holding|shop",
        "a|mutex|waiting|report",
        "pool|permit|holding|shop",
        "pool|permit|waiting|report",
        "rw|reader|holding|shop",
        "rw|reader|holding|shop",
        "rw|writer|waiting|report",
    ];
    let all = "SELECT name, kind, state, program FROM lockkeeper.holders";
    namespace.wait_for_rows(all, &expected).await;

    let details = "SELECT host <> '', pid, token, now() BETWEEN since AND expires_at FROM lockkeeper.holders LIMIT 1";
    let expected = format!("t|{}|{}|t", std::process::id(), guard.token());
    assert_eq!(namespace.sql(details).await, [expected]);
}

/// The tables are usually almost empty when they are analysed, and a plan outlives that state.
#[test(stores, multi_thread)]
async fn no_step_scans_a_whole_table() {
    let namespace = namespace().await;
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;
    namespace
        .sql("ANALYZE lockkeeper.session, lockkeeper.entry, lockkeeper.record, lockkeeper.counter")
        .await;

    let keeper = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;
    let guard = lock(&keeper, "a").await;
    let waiter = enqueue(&other, "a").await;
    guard.unlock().await.unwrap();
    waiter.await.unwrap().unwrap().unlock().await.unwrap();

    keeper.latch("l").try_set_count(2).await.unwrap();
    keeper.latch("l").count_down().await.unwrap();
    assert!(runs(&hourly(&keeper, "job")).await.unwrap());
    other.scan("*").unwrap().next().await.unwrap();
    tokio::join!(keeper.close(), other.close());

    // A backend reports its counts when it ends.
    namespace
        .sql(&namespace.backends("pg_terminate_backend(pid, 60000)", "true"))
        .await;

    let name = &namespace.root;
    let counts =
        format!("SELECT sum(n_tup_ins) > 0, sum(seq_tup_read) FROM pg_stat_user_tables WHERE schemaname = '{name}'");
    let rows_scanned = wait_until("the counts", LONG_TIMEOUT, async || {
        let row = namespace.sql(&counts).await.remove(0);
        row.strip_prefix("t|").map(str::to_owned).ok_or(())
    })
    .await;
    assert_eq!(rows_scanned, "0");
}

#[test(wire, multi_thread)]
async fn a_waiter_reads_neither_its_whole_queue_nor_its_whole_session() {
    let namespace = namespace().await;
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;

    // The session 1 has a queue of 1,000 entries under one name.
    namespace
        .sql(
            "ALTER TABLE lockkeeper.entry SET (autovacuum_enabled = off);
        ANALYZE lockkeeper.entry;
        INSERT INTO lockkeeper.entry (session, id, position, is_shared, owner, name, role)
        SELECT 1, n, n, false, n, 'a', 'mutex' FROM generate_series(1, 1000) n",
        )
        .await;

    // The test reads the queue as the 500th waiter would, and counts the rows that this fetches.
    let read = r#"SELECT lockkeeper.enter(NULL);
        SELECT lockkeeper.snapshots('[{"name": "a", "owners": ["500"]}]', 1);
        SELECT idx_tup_fetch + seq_tup_read FROM pg_stat_xact_user_tables WHERE relid = 'lockkeeper.entry'::regclass"#;
    let rows: u32 = namespace.sql(read).await.pop().unwrap().parse().unwrap();

    // It takes 17 rows to find that the queue has more than 16, which counts as long. The upper bound is generous.
    assert!((17..50).contains(&rows), "{rows}");
}

#[test(stores, multi_thread)]
async fn the_age_of_a_hold_counts_from_its_grant() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.url()).await;
    let other = quiet(&namespace.url()).await;

    let guard = lock(&holder, "a").await;
    let waiter = enqueue(&other, "a").await;
    namespace
        .sql("UPDATE lockkeeper.entry SET since = since - interval '1h'")
        .await;
    let hours = async || {
        let found = holder.inspect("a").await.unwrap();
        found.holders[0].held_for.unwrap().as_secs() / 3_600
    };

    assert_eq!(hours().await, 1);

    guard.unlock().await.unwrap();
    let _guard = waiter.await.unwrap().unwrap();
    assert_eq!(hours().await, 0);
}

#[test(wire, multi_thread)]
async fn the_permits_of_others_are_counted_until_their_session_is_overdue() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.relayed_url()).await;
    let other = quiet(&namespace.url()).await;
    let pool = |keeper: &Keeper| {
        keeper
            .semaphore("pool")
            .permits(60)
            .lease(lockkeeper::Lease::renewed(HOUR))
    };

    // Of a live session's 50 permits, a read lists one and only counts the other 49.
    let _many = pool(&holder).acquire_many(50).await.unwrap();
    let counts = "SELECT cardinality(entries), older FROM lockkeeper.count_permits('pool', 1, '{}')";
    assert_eq!(namespace.sql(counts).await, ["1|49"]);

    // Ten of the 60 permits are left.
    let tries = join_all((0..20).map(async |_| pool(&other).try_acquire().await)).await;
    assert_eq!(tries.iter().flatten().count(), 10, "two holders of a permit, or none");

    // The holder falls silent, and its session runs out. All of its permits become available.
    namespace.relay.hold();
    let run_out = "UPDATE lockkeeper.session SET expires_at = now()
        WHERE id = (SELECT session FROM lockkeeper.head('pool', true, 1))";
    namespace.sql(run_out).await;
    drop(pool(&other).try_acquire_many(50).await.unwrap());
}
