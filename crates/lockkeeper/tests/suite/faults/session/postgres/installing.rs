//! Installing the schema neither stops the application's replication, nor locks the application out.

use lockkeeper::Refusal;
use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};

use super::roles::{Database, FREE, OWNER, SUPERUSER, look_at};
use super::{assert_refused, is_busy, lock};

#[test(stores, multi_thread)]
async fn the_owner_can_lock_and_fence_after_an_administrator_has_installed() {
    let database = Database::start().await;
    let _first = lock(&database.keeper(SUPERUSER).await, "a").await;

    let keeper = database.keeper(OWNER).await;
    assert!(is_busy(&keeper, "a").await, "two holders");

    let guard = lock(&keeper, "b").await;
    let fence = format!(
        "SELECT lockkeeper.fence('b', {}); TABLE lockkeeper.holders",
        guard.token()
    );
    database.sql_as(OWNER, &fence).await;
    guard.unlock().await.unwrap();
    assert!(keeper.latch("l").try_set_count(1).await.unwrap());
}

/// A subscriber stops for good at the first change of a table that it lacks. `logical_replication.rs` has the remedy.
#[test(stores, multi_thread)]
async fn a_publisher_of_all_tables_does_not_get_the_schema_unasked() {
    let database = Database::start().await;
    database.admin.sql("CREATE PUBLICATION warehouse FOR ALL TABLES").await;

    // While the publication would include the new tables, neither a keeper nor the script installs them.
    let install = schema(DEFAULT_SCHEMA).unwrap();
    for role in [OWNER, SUPERUSER] {
        assert_eq!(look_at(&database.url(role)).await.map(Result::unwrap), FREE);
        assert_refused(database.lock_as(role, "a").await, Refusal::Unsupported, "warehouse");
    }

    let refusal = database.server.client().await.try_sql(&install).await.unwrap_err();
    assert!(refusal.message.contains("warehouse"), "{refusal:?}");
    assert!(refusal.message.contains("Logical replication"), "{refusal:?}");
    assert!(!database.has_schema().await);
}

#[test(stores, multi_thread)]
async fn only_a_publication_that_would_include_the_tables_prevents_installing() {
    let database = Database::start().await;
    let admin = &database.admin;
    admin
        .sql("CREATE TABLE orders (); CREATE PUBLICATION harmless FOR TABLE orders")
        .await;

    // PostgreSQL 14 cannot publish a schema.
    if admin.sql("SELECT to_regclass('pg_publication_namespace')").await != [""] {
        database.sql_as(OWNER, "CREATE SCHEMA lockkeeper").await;
        admin
            .sql("CREATE PUBLICATION warehouse FOR TABLES IN SCHEMA lockkeeper")
            .await;
        assert_refused(database.lock_as(OWNER, "a").await, Refusal::Unsupported, "warehouse");
        admin
            .sql("ALTER PUBLICATION warehouse SET TABLES IN SCHEMA public")
            .await;
    }

    drop(database.lock_as(OWNER, "a").await.unwrap());
}
