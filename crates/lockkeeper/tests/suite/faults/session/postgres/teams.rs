//! Tests that locking works with the roles and SQL privileges that ordinary teams use.
//!
//! The schema's procedures run with their caller's rights, so a role that can change them can abuse those rights. If
//! an ordinary role other than the keeper's login can change them, the outcome depends on that login:
//!
//! - A superuser is rejected, which `tenants.rs` tests.
//! - A login with a special right, such as `CREATEROLE`, may lock. The doctor (`diagnose`) warns about it.
//! - Any other login may lock. The doctor warns only if every role can change the procedures.

use lockkeeper::doctor::Severity;
use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};
use lockkeeper::{HoldState, Keeper};
use lockkeeper_testkit::{Pgpool, Replication, wait_until, with_parameters};

use super::roles::{Database, HELD, OWNER, SUPERUSER, TENANT, look, url_for};
use super::{HOUR, LONG_TIMEOUT, is_busy, lock, quiet, try_start};

/// The text of the doctor's warning that another role can change the code that this login runs, if it gives one.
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

async fn assert_warning_names(url: &str, role: &str) {
    let found = warning(url).await;
    assert!(found.as_ref().is_some_and(|found| found.contains(role)), "{found:?}");
}

/// Asserts that a new keeper can connect, lock and unlock.
async fn assert_can_lock(url: &str) {
    try_start(url).await.unwrap();
}

impl Database {
    /// Installs the schema as `owner`, and gives [`TENANT`] the privileges that the script's header lists for locking.
    async fn migrate(&self, owner: &str) {
        let script = schema(DEFAULT_SCHEMA).unwrap();
        let grants = script.lines().find_map(|line| line.strip_prefix("-- GRANT")).unwrap();
        let grants = grants.replace("TO app", &format!("TO {TENANT}"));
        self.sql_as(owner, &format!("{script} GRANT {grants}")).await;
    }

    /// Ends all connections of `role`, so that its keepers must reconnect.
    async fn disconnect(&self, role: &str) {
        let terminate = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity";
        self.admin.sql(&format!("{terminate} WHERE usename = '{role}'")).await;
    }
}

/// The owner has the special right `CREATEROLE`, like the first role of a rented database.
#[test(stores, multi_thread)]
async fn the_schemas_owner_keeps_its_holds_when_it_gives_privileges_to_others() {
    let database = Database::start().await;
    database.admin.sql(&format!("ALTER ROLE {OWNER} CREATEROLE")).await;
    let keeper = database.keeper(OWNER).await;
    let guard = lock(&keeper, "a").await;
    assert_eq!(warning(&database.url(OWNER)).await, None);

    // Each `GRANT` lets another role change the schema. The doctor names that role.
    for (privileges, named) in [
        (format!("ALL TABLES IN SCHEMA lockkeeper TO {TENANT}"), TENANT),
        (format!("SCHEMA lockkeeper TO {TENANT}"), TENANT),
        ("SCHEMA lockkeeper TO PUBLIC".to_owned(), "any role"),
    ] {
        // A keeper checks the privileges when it opens a connection, so the holder must open a new one.
        database.sql_as(OWNER, &format!("GRANT ALL ON {privileges}")).await;
        database.disconnect(OWNER).await;

        // A new keeper of the owner can still lock.
        let second = database.lock_as(OWNER, "b").await.expect(&privileges);
        second.unlock().await.unwrap();

        // The holder reconnects, and keeps its lock.
        wait_until("a renewal", LONG_TIMEOUT, async || guard.extend(HOUR).await).await;
        assert!(is_busy(&database.keeper(OWNER).await, "a").await, "two holders");
        assert_eq!(guard.state(), HoldState::Held);
        assert_eq!(look(&keeper).await.map(Result::unwrap), HELD);

        assert_warning_names(&database.url(OWNER), named).await;
    }

    guard.unlock().await.unwrap();
}

#[test(stores, multi_thread)]
async fn an_application_with_special_rights_locks_in_the_schema_of_its_migration_role() {
    let database = Database::start().await;
    database.migrate(OWNER).await;

    // The tenant has no special right, so it gets no warning.
    assert_eq!(warning(&database.url(TENANT)).await, None);

    // Each of these roles has the tenant's privileges and one special right. It can lock, but is warned of the owner.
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

        assert_warning_names(&database.url(role), OWNER).await;
    }
}

/// A role with a special right inspects with `COPY`, which does not work through Pgpool-II. Locking must work anyway.
#[test(stores, multi_thread)]
async fn an_application_with_special_rights_locks_behind_a_load_balancer() {
    let database = Database::start().await;
    database.migrate(OWNER).await;
    database.admin.sql(&format!("ALTER ROLE {TENANT} BYPASSRLS")).await;
    let standby = database.server.start_standby(Replication::Asynchronous).await;
    let balancer = Pgpool::start(&database.server, &standby).await;

    assert_can_lock(&url_for(TENANT, balancer.address())).await;
}

/// The login "deployer" does not inherit the owner's privileges. It has them only after it switches to that role.
#[test(stores, multi_thread)]
async fn a_login_installs_and_locks_as_the_role_that_it_takes() {
    let database = Database::start().await;
    let deployer = format!("CREATE USER deployer NOINHERIT CREATEROLE IN ROLE {OWNER}");
    database.admin.sql(&deployer).await;

    // The URL selects the role. The schema that this keeper installs also serves the owner's own keepers.
    let url = with_parameters(&database.url("deployer"), &format!("options[role]={OWNER}"));
    let _guard = lock(&quiet(&url).await, "a").await;
    assert!(is_busy(&database.keeper(OWNER).await, "a").await, "two holders");

    // A default of the login selects the role.
    let by_default = format!("ALTER ROLE deployer SET role = {OWNER}");
    database.admin.sql(&by_default).await;
    let keeper = quiet(&database.url("deployer")).await;
    assert!(is_busy(&keeper, "a").await, "two holders");
}

#[test(stores, multi_thread)]
async fn a_superuser_locks_beside_roles_that_cannot_change_the_code() {
    let database = Database::start().await;

    // The schema belongs to another superuser, and the tenant may only lock there.
    database.admin.sql("CREATE USER colleague SUPERUSER").await;
    database.migrate("colleague").await;
    drop(database.lock_as(SUPERUSER, "a").await.unwrap());
    assert_eq!(warning(&database.url(SUPERUSER)).await, None);

    // The keeper installs into `public`, once no ordinary role controls that schema. From PostgreSQL 15 on, it belongs
    // to the database's owner, so that must be the superuser.
    let own_database =
        format!("ALTER DATABASE postgres OWNER TO {SUPERUSER}; REVOKE CREATE ON SCHEMA public FROM PUBLIC, {TENANT}");
    database.admin.sql(&own_database).await;
    assert_can_lock(&with_parameters(&database.url(SUPERUSER), "lockkeeper-schema=public")).await;
}
