//! Tests inspecting locks. It creates nothing in the database, needs only read access, and never reports a held lock as
//! free.

use lockkeeper::Refusal;
use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};

use super::roles::{Database, FREE, HELD, OWNER, READER, SUPERUSER, TENANT, look, look_at};
use super::{assert_refused, lock};

/// Every write takes a transaction id, even if it is rolled back or undone.
#[test(stores, multi_thread)]
async fn looking_and_forced_unlocks_write_nothing_to_an_empty_database() {
    let database = Database::start().await;
    let next_id = "SELECT pg_snapshot_xmax(pg_current_snapshot())";
    let before = database.admin.sql(next_id).await;

    for role in [SUPERUSER, OWNER, READER] {
        let keeper = database.keeper(role).await;
        assert_eq!(look(&keeper).await.map(Result::unwrap), FREE, "{role}");
        assert!(!keeper.force_unlock("a").await.unwrap(), "{role}");
        assert_eq!(keeper.election("e").leader().await.unwrap(), None, "{role}");
        assert_eq!(keeper.latch("l").count().await.unwrap(), 0, "{role}");
        assert_eq!(keeper.semaphore("s").available_permits().await.unwrap(), 0, "{role}");

        let _report = keeper.close().await;
        assert!(!database.has_schema().await, "{role} has installed the schema");
        assert_eq!(database.admin.sql(next_id).await, before, "{role} has written");
    }
}

#[test(stores, multi_thread)]
async fn a_keeper_that_found_no_schema_sees_a_later_hold() {
    let database = Database::start().await;
    let operator = database.keeper(SUPERUSER).await;
    assert_eq!(look(&operator).await.map(Result::unwrap), FREE);

    let _guard = database.lock_as(OWNER, "a").await.unwrap();
    assert_eq!(look(&operator).await.map(Result::unwrap), HELD);
}

#[test(stores = [SUPERUSER, OWNER], multi_thread)]
async fn a_role_that_may_only_read_sees_every_object(installer: &'static str) {
    let database = Database::start().await;
    let holder = database.keeper(installer).await;
    let _guard = lock(&holder, "a").await;
    let _term = holder.election("e").campaign().await.unwrap();
    let _permit = holder.semaphore("s").permits(3).acquire().await.unwrap();
    assert!(holder.latch("l").try_set_count(2).await.unwrap());

    let reader = database.keeper(READER).await;
    assert_eq!(look(&reader).await.map(Result::unwrap), HELD);
    assert!(reader.election("e").leader().await.unwrap().is_some());
    assert_eq!(reader.semaphore("s").available_permits().await.unwrap(), 2);
    assert_eq!(reader.latch("l").count().await.unwrap(), 2);

    assert_refused(reader.force_unlock("a").await, Refusal::Permission, "");
    assert_refused(reader.mutex("b").try_lock().await, Refusal::Permission, "");
    assert_eq!(look(&reader).await.map(Result::unwrap), HELD);
}

#[test(stores, multi_thread)]
async fn looking_works_in_a_read_only_database() {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(OWNER).await, "a").await;
    let read_only = "ALTER DATABASE postgres SET default_transaction_read_only = on";
    database.admin.sql(read_only).await;

    for role in [OWNER, READER, SUPERUSER] {
        assert_eq!(look_at(&database.url(role)).await.map(Result::unwrap), HELD, "{role}");
    }

    let refused = database.keeper(OWNER).await.mutex("b").try_lock().await;
    assert_refused(refused, Refusal::ReadOnly, "default_transaction_read_only");
}

#[test(stores = [SUPERUSER, OWNER], multi_thread)]
async fn rows_that_a_role_cannot_see_are_an_error(installer: &'static str) {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(installer).await, "a").await;

    // This role may not read the tables at all.
    for seen in look_at(&database.url(TENANT)).await {
        assert_refused(seen, Refusal::Permission, "");
    }

    // Row-level security without a policy hides all rows from this one.
    for table in ["entry", "session"] {
        let switch = |verb| format!("ALTER TABLE lockkeeper.{table} {verb} ROW LEVEL SECURITY");
        database.admin.sql(&switch("ENABLE")).await;
        let seen = look_at(&database.url(READER)).await;
        assert!(seen.iter().all(Result::is_err), "{table}: {seen:?}");
        database.admin.sql(&switch("DISABLE")).await;
    }
}

#[test(stores, multi_thread)]
async fn a_policy_that_hides_the_holder_grants_nothing() {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(OWNER).await, "a").await;

    let holder = database
        .admin
        .sql("SELECT session FROM lockkeeper.entry WHERE name = 'a'")
        .await
        .remove(0);
    let hide = format!(
        "ALTER TABLE lockkeeper.entry ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY hide ON lockkeeper.entry USING (session <> {holder})"
    );

    let other = database.keeper(OWNER).await;
    let _other_guard = lock(&other, "b").await;

    database.admin.sql(&hide).await;
    assert_refused(
        other.mutex("a").try_lock().await,
        Refusal::Permission,
        "row level security",
    );
}

#[test(stores, multi_thread)]
async fn the_advised_grants_let_a_role_look_and_fence_but_not_lock() {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(OWNER).await, "a").await;

    let script = schema(DEFAULT_SCHEMA)
        .unwrap()
        .replace("TO app", &format!("TO \"{TENANT}\""));
    // The script's header has each statement as a comment, in the line after its purpose.
    let grants_to = |purpose| {
        let mut lines = script.lines().skip_while(|line| !line.contains(purpose));
        &lines.nth(1).unwrap()["-- ".len()..]
    };

    for seen in look_at(&database.url(TENANT)).await {
        assert_refused(seen, Refusal::Permission, "its first lines list the GRANTs");
    }

    database.admin.sql(grants_to("fence")).await;
    database.sql_as(TENANT, "SELECT lockkeeper.fence('a', 1)").await;

    database.admin.sql(grants_to("inspect")).await;
    assert_eq!(look_at(&database.url(TENANT)).await.map(Result::unwrap), HELD);
    assert_refused(
        database.lock_as(TENANT, "b").await,
        Refusal::Permission,
        "the GRANTs for locking",
    );
}
