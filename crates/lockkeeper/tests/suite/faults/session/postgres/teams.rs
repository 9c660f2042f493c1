//! Tests the roles and grants that ordinary teams use. Other roles may be able to change Lockkeeper's schema. That is a
//! reason to reject a superuser's login, but never any other login.

use lockkeeper::doctor::Severity;
use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};
use lockkeeper::{HoldState, Keeper};
use lockkeeper_testkit::{Pgpool, Replication, wait_until, with_parameters};

use super::roles::{Database, HELD, OWNER, SUPERUSER, TENANT, look, url_for};
use super::{HOUR, LONG_TIMEOUT, is_busy, lock, quiet};

/// The doctor's warning that another role can change the code that this login runs.
async fn warning(url: &str) -> Option<String> {
    let url = with_parameters(url, "connect-timeout=20s");
    let findings = Keeper::builder()
        .diagnose(&url, None)
        .await
        .unwrap()
        .into_vec()
        .remove(0)
        .findings;

    assert!(
        findings.iter().all(|finding| finding.id != "trials-skipped"),
        "{findings:#?}"
    );
    let finding = findings.into_iter().find(|finding| finding.id == "foreign-code")?;
    assert_eq!(finding.severity, Severity::Warning);
    Some(finding.found)
}

impl Database {
    /// Installs the schema as `owner`, and lets the tenant lock there.
    async fn migrate(&self, owner: &str) {
        let script = schema(DEFAULT_SCHEMA).unwrap();
        let grants = script.lines().find_map(|line| line.strip_prefix("-- GRANT")).unwrap();
        let grants = grants.replace("TO app", &format!("TO {TENANT}"));
        self.sql_as(owner, &format!("{script} GRANT {grants}")).await;
    }
}

/// The first role of a rented database has `CREATEROLE`.
#[test(stores, multi_thread)]
async fn no_grant_ends_the_holds_of_the_schemas_owner() {
    let database = Database::start().await;
    database.admin.sql(&format!("ALTER ROLE {OWNER} CREATEROLE")).await;
    let keeper = database.keeper(OWNER).await;
    let guard = lock(&keeper, "a").await;
    assert_eq!(warning(&database.url(OWNER)).await, None);

    // Each grant lets another role change the schema. The doctor names that role, but the owner's keepers go on.
    for (grant, named) in [
        (format!("ALL TABLES IN SCHEMA lockkeeper TO {TENANT}"), TENANT),
        (format!("SCHEMA lockkeeper TO {TENANT}"), TENANT),
        ("SCHEMA lockkeeper TO PUBLIC".to_owned(), "any role"),
    ] {
        database.sql_as(OWNER, &format!("GRANT ALL ON {grant}")).await;
        let disconnect = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename";
        database.admin.sql(&format!("{disconnect} = '{OWNER}'")).await;

        let second = database.lock_as(OWNER, "b").await.expect(&grant);
        second.unlock().await.unwrap();
        wait_until("a renewal", LONG_TIMEOUT, async || guard.extend(HOUR).await).await;
        assert!(is_busy(&database.keeper(OWNER).await, "a").await, "two holders");
        assert_eq!(guard.state(), HoldState::Held);
        assert_eq!(look(&keeper).await.map(Result::unwrap), HELD);

        let found = warning(&database.url(OWNER)).await;
        assert!(found.as_ref().is_some_and(|found| found.contains(named)), "{found:?}");
    }

    guard.unlock().await.unwrap();
}

#[test(stores, multi_thread)]
async fn an_application_with_special_rights_locks_in_the_schema_of_its_migration_role() {
    let database = Database::start().await;
    database.migrate(OWNER).await;
    assert_eq!(warning(&database.url(TENANT)).await, None);

    for (role, right) in [
        ("reading", "IN ROLE pg_read_all_data"),
        ("bypassing", "BYPASSRLS"),
        ("replicating", "REPLICATION"),
        ("managing", "CREATEROLE"),
    ] {
        let create = format!("CREATE USER {role} {right}; GRANT {TENANT} TO {role}");
        database.admin.sql(&create).await;

        let keeper = database.keeper(role).await;
        let guard = lock(&keeper, "a").await;
        assert_eq!(look(&keeper).await.map(Result::unwrap), HELD, "{right}");
        guard.unlock().await.unwrap();

        let found = warning(&database.url(role)).await;
        assert!(found.as_ref().is_some_and(|found| found.contains(OWNER)), "{found:?}");
    }
}

/// A role with special rights inspects with `COPY`, which Pgpool-II cannot carry. Locking, as `quiet` does, must work.
#[test(stores, multi_thread)]
async fn an_application_with_special_rights_locks_behind_a_load_balancer() {
    let database = Database::start().await;
    database.migrate(OWNER).await;
    database.admin.sql(&format!("ALTER ROLE {TENANT} BYPASSRLS")).await;
    let standby = database.server.start_standby(Replication::Asynchronous).await;
    let balancer = Pgpool::start(&database.server, &standby).await;

    quiet(&url_for(TENANT, balancer.address())).await;
}

#[test(stores, multi_thread)]
async fn a_login_installs_and_locks_as_the_role_that_it_takes() {
    let database = Database::start().await;
    let deployer = format!("CREATE USER deployer NOINHERIT CREATEROLE IN ROLE {OWNER}");
    database.admin.sql(&deployer).await;

    let url = with_parameters(&database.url("deployer"), &format!("options[role]={OWNER}"));
    let _guard = lock(&quiet(&url).await, "a").await;
    assert!(is_busy(&database.keeper(OWNER).await, "a").await, "two holders");

    let by_default = format!("ALTER ROLE deployer SET role = {OWNER}");
    database.admin.sql(&by_default).await;
    let keeper = quiet(&database.url("deployer")).await;
    assert!(is_busy(&keeper, "a").await, "two holders");
}

#[test(stores, multi_thread)]
async fn a_superuser_locks_beside_roles_that_cannot_change_the_code() {
    let database = Database::start().await;
    database.admin.sql("CREATE USER colleague SUPERUSER").await;
    database.migrate("colleague").await;
    drop(database.lock_as(SUPERUSER, "a").await.unwrap());
    assert_eq!(warning(&database.url(SUPERUSER)).await, None);

    // From version 15 on, `public` belongs to `pg_database_owner`.
    let own_database =
        format!("ALTER DATABASE postgres OWNER TO {SUPERUSER}; REVOKE CREATE ON SCHEMA public FROM PUBLIC, {TENANT}");
    database.admin.sql(&own_database).await;
    quiet(&with_parameters(&database.url(SUPERUSER), "lockkeeper-schema=public")).await;
}
