//! Tests the advice for users that are created and dropped again, as by Vault. Such a user must not own the schema.

use lockkeeper::doctor::{Finding, Severity};
use lockkeeper_testkit::{PostgresServer, with_parameters};

use super::doctor::diagnose;
use super::{is_busy, mutex, quiet};
use crate::fixture::maintenance::Procedure;

/// Both names need quotes in SQL.
const FIRST: &str = "v-App-1";
const SECOND: &str = "v-App-2";

/// A server with the role `permanent`, and a first temporary user that may create the schema.
async fn server_with_first_user() -> PostgresServer {
    let server = PostgresServer::start().await;
    let roles = format!(
        r#"CREATE ROLE permanent;
        CREATE USER "{FIRST}" VALID UNTIL '2999-01-01';
        GRANT CREATE ON DATABASE postgres TO permanent, "{FIRST}""#
    );
    server.sql(&roles).await;
    server
}

fn url_of(server: &PostgresServer, user: &str) -> String {
    with_parameters(&server.url(), &format!("user={user}&lockkeeper-schema=locks"))
}

async fn note_for(server: &PostgresServer, user: &str) -> Option<Finding> {
    let mut diagnoses = diagnose(&url_of(server, user), None).await;
    let mut findings = diagnoses.remove(0).findings.into_iter();
    findings.find(|finding| finding.id == "temporary-owner")
}

/// Follows the procedure that a note names, for the first user.
async fn follow(server: &PostgresServer, note: &Finding) {
    let title = "Temporary users on PostgreSQL";
    assert!(note.remedy.contains(title), "{note:?}");

    let mut procedure = Procedure::named(title);
    for statement in [
        r#"GRANT permanent TO "name""#,
        r#"ALTER ROLE "name" SET ROLE permanent"#,
        r#"REASSIGN OWNED BY "name" TO permanent"#,
    ] {
        server.sql(&procedure.then(statement).replace("name", FIRST)).await;
    }
}

/// Drops the first user while it holds a lock, and asserts that the next user cannot have that lock.
async fn assert_hold_outlives_its_user(server: &PostgresServer) {
    let first = quiet(&url_of(server, FIRST)).await;
    let _guard = mutex(&first, "a").lock().await.unwrap();
    assert_eq!(note_for(server, FIRST).await, None);

    let rotation = format!(
        r#"CREATE USER "{SECOND}" VALID UNTIL '2999-01-01' IN ROLE permanent;
        DROP OWNED BY "{FIRST}" CASCADE;
        DROP USER "{FIRST}""#
    );
    server.sql(&rotation).await;

    let second = quiet(&url_of(server, SECOND)).await;
    assert!(is_busy(&second, "a").await, "two holders");
}

#[test(stores, multi_thread)]
async fn the_doctors_remedy_works_before_the_first_lock() {
    let server = server_with_first_user().await;

    let note = note_for(&server, FIRST).await.expect("a note");
    assert_eq!(note.severity, Severity::Note);
    assert!(note.found.contains("would own"), "{note:?}");
    follow(&server, &note).await;

    assert_hold_outlives_its_user(&server).await;
}

#[test(stores, multi_thread)]
async fn the_doctors_remedy_works_after_the_first_lock() {
    let server = server_with_first_user().await;
    quiet(&url_of(&server, FIRST)).await;

    // The note does not depend on who asks.
    let note = note_for(&server, "postgres").await.expect("a note");
    assert!(note.found.contains("owns"), "{note:?}");
    follow(&server, &note).await;

    assert_hold_outlives_its_user(&server).await;
}

#[test(stores = [FIRST, "postgres"], multi_thread)]
async fn the_doctors_remedy_works_for_an_empty_schema(asking_user: &str) {
    let server = server_with_first_user().await;
    server
        .sql(&format!(r#"CREATE SCHEMA locks AUTHORIZATION "{FIRST}""#))
        .await;

    let note = note_for(&server, asking_user).await.expect("a note");
    assert!(note.found.contains("owns"), "{note:?}");
    follow(&server, &note).await;

    assert_hold_outlives_its_user(&server).await;
}

#[test(stores, multi_thread)]
async fn a_user_that_acts_as_the_permanent_role_may_create_the_schema() {
    let server = server_with_first_user().await;

    let advice = format!(r#"GRANT permanent TO "{FIRST}"; ALTER ROLE "{FIRST}" SET ROLE permanent"#);
    server.sql(&advice).await;

    assert_eq!(note_for(&server, FIRST).await, None);
    assert_hold_outlives_its_user(&server).await;
}

#[test(stores, multi_thread)]
async fn a_user_that_never_expires_or_cannot_create_the_schema_gets_no_note() {
    let server = server_with_first_user().await;
    let users = "CREATE USER lasting VALID UNTIL 'infinity' IN ROLE permanent;
        CREATE USER powerless VALID UNTIL '2999-01-01'";
    server.sql(users).await;

    for user in ["postgres", "lasting", "powerless"] {
        assert_eq!(note_for(&server, user).await, None, "{user}");
    }
}
