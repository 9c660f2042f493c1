//! The doctor's findings about PostgreSQL.

use lockkeeper::Keeper;
use lockkeeper::doctor::{Diagnosis, Severity, Verdict};
use lockkeeper::postgres::schema;
use lockkeeper_testkit::{Need, PgBouncer, PostgresServer, Replication, free_address, needs, with_parameters};

use super::{is_busy, lock, namespace, quiet};
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::{assert_cured, assert_no_warning, expect_remedy, finding, remote};

pub(super) async fn diagnose(url: &str, name: Option<&str>) -> Vec<Diagnosis> {
    let url = with_parameters(url, "connect-timeout=20s");
    Keeper::builder().diagnose(&url, name).await.unwrap().into_vec()
}

/// What the first diagnosis has found under this id.
fn found<'a>(diagnoses: &'a [Diagnosis], id: &str) -> Option<&'a str> {
    let finding = diagnoses[0].findings.iter().find(|finding| finding.id == id);
    finding.map(|finding| &*finding.found)
}

#[track_caller]
fn assert_found(diagnoses: &[Diagnosis], id: &str, text: &str) {
    assert!(
        found(diagnoses, id).is_some_and(|found| found.contains(text)),
        "{diagnoses:#?}"
    );
}

#[test(stores, multi_thread)]
async fn it_says_whether_a_failover_can_give_two_holders() {
    // The guarantees are P11 for one server, P12 with an asynchronous standby, and P13 with a synchronous one.
    let primary = PostgresServer::start().await;
    let promise = |diagnoses: &[Diagnosis]| diagnoses[0].guarantee.unwrap().id;
    assert_eq!(promise(&diagnose(&primary.url(), None).await), "P11");

    let standby = primary.start_standby(Replication::Asynchronous).await;
    // A role that may not read the state of replication must get the warning too.
    primary
        .sql("CREATE USER app IN ROLE pg_read_all_data, pg_write_all_data")
        .await;
    for user in ["postgres", "app"] {
        let diagnoses = diagnose(&format!("{}?user={user}", primary.url()), None).await;
        assert_eq!(promise(&diagnoses), "P12", "{user}");
        assert_found(&diagnoses, "asynchronous-standby", "1 standby");
    }

    primary.set("synchronous_standby_names", "*").await;
    let both = PostgresServer::url_of(&[standby.address(), primary.address()]);
    let diagnoses = diagnose(&both, None).await;
    assert_eq!(promise(&diagnoses), "P13");
    assert_eq!(found(&diagnoses, "asynchronous-standby"), None);
    assert!(diagnoses[0].guarantee.unwrap().breaks.contains("old primary"));
    assert_eq!(diagnoses[0].server, primary.address().to_string());
    assert!(diagnoses[1].version.ends_with("standby"), "{diagnoses:#?}");

    // After a promotion, the old primary lacks its standby, and both servers accept writes.
    standby.promote().await;
    primary.wait_for_rows("SELECT pid FROM pg_stat_replication", &[]).await;
    assert_found(&diagnose(&primary.url(), None).await, "no-standby", "has none");
    assert_found(&diagnose(&both, None).await, "several-primaries", "accept writes");
    let diagnoses = diagnose(&PostgresServer::url_of(&[free_address(), standby.address()]), None).await;
    assert_found(&diagnoses[1..], "host-unavailable", "refused");
}

/// Asserts the guarantee, also for a role that may not read the state of replication. Returns that role's diagnoses.
async fn assert_guarantee(primary: &PostgresServer, id: &str) -> Vec<Diagnosis> {
    let of_superuser = diagnose(&primary.url(), None).await;
    assert_eq!(of_superuser[0].guarantee.unwrap().id, id, "{of_superuser:#?}");

    let of_app = diagnose(&format!("{}?user=app", primary.url()), None).await;
    assert_eq!(of_app[0].guarantee.unwrap().id, id, "{of_app:#?}");
    of_app
}

#[test(stores, multi_thread)]
async fn a_subscriber_that_confirms_commits_is_no_standby() {
    let primary = PostgresServer::builder().setting("wal_level", "logical").start().await;
    let orders = "CREATE TABLE orders (id integer)";
    primary.sql(&schema("lockkeeper").unwrap()).await;
    primary.sql(orders).await;
    primary.sql("CREATE PUBLICATION warehouse FOR TABLE orders").await;
    primary
        .sql("CREATE USER app IN ROLE pg_read_all_data, pg_write_all_data")
        .await;

    let subscriber = PostgresServer::start().await;
    let source = primary.url();
    subscriber.sql(orders).await;
    subscriber
        .sql(&format!(
            "CREATE SUBSCRIPTION copy CONNECTION '{source}' PUBLICATION warehouse WITH (copy_data = false)"
        ))
        .await;
    let standby = primary.start_standby(Replication::Synchronous).await;
    let standby_name = primary.sql("SHOW synchronous_standby_names").await.remove(0);

    // With the standby down, the subscriber confirms a grant.
    primary.set("synchronous_standby_names", "*").await;
    let diagnoses = assert_guarantee(&primary, "P12").await;
    assert_found(&diagnoses, "confirmed-by-non-standby", "copy");
    assert_eq!(found(&diagnoses, "several-standbys"), None);

    standby.kill();
    let keeper = quiet(&primary.url()).await;
    let _lost = lock(&keeper, "lost").await;

    // Once the standby is named, no grant succeeds without it.
    primary
        .set("synchronous_standby_names", &format!("FIRST 1 (\"{standby_name}\")"))
        .await;
    primary.sql("CHECKPOINT").await;
    let waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let subscriber_has_all = "SELECT flush_lsn >= pg_current_wal_flush_lsn() FROM pg_stat_replication";
    let waits_for_the_standby = format!("{waits} AND ({subscriber_has_all})");
    tokio::select! {
        _ = lock(&keeper, "kept") => panic!("no standby has this lock"),
        () = primary.wait_for_rows(&waits_for_the_standby, &["t"]) => {}
    }

    primary.kill();
    standby.restart().await;
    standby.promote().await;
    assert!(!is_busy(&quiet(&standby.url()).await, "lost").await);
}

#[test(stores, multi_thread)]
async fn a_subscriber_that_is_away_is_reported_until_the_standby_is_named() {
    let primary = PostgresServer::builder().setting("wal_level", "logical").start().await;
    primary
        .sql("CREATE USER app IN ROLE pg_read_all_data, pg_write_all_data")
        .await;
    primary
        .sql("SELECT pg_create_logical_replication_slot('copy', 'pgoutput')")
        .await;
    let _standby = primary.start_standby(Replication::Synchronous).await;
    let name = primary.sql("SHOW synchronous_standby_names").await.remove(0);

    for (setting, guarantee) in [
        ("*".to_owned(), "P12"),
        (format!("ANY 1 ({name}, \"Copy\")"), "P12"),
        (format!("FIRST 1 (\"{name}\")"), "P13"),
    ] {
        primary.set("synchronous_standby_names", &setting).await;

        let diagnoses = assert_guarantee(&primary, guarantee).await;

        let is_reported = found(&diagnoses, "confirmed-by-non-standby").is_some();
        assert_eq!(is_reported, guarantee == "P12", "{setting}");
    }
}

/// From rails/rails#31190.
#[test(stores, multi_thread)]
async fn it_reports_a_pooler_and_finds_that_all_objects_work_through_it() {
    let url = PgBouncer::shared().await.fresh_url();
    let namespace = namespace().await;
    assert!(!is_busy(&quiet(&url).await, "a").await);

    // The role may also write an application's table, which suggests that they share a pool.
    namespace
        .sql(&format!(
            "CREATE SCHEMA shop_{0}; CREATE TABLE shop_{0}.stock ()",
            namespace.root
        ))
        .await;

    let diagnoses = diagnose(&url, Some("order")).await;
    assert_found(&diagnoses, "shared-pool", "the application's pool");
    assert_found(&diagnoses, "pooler", "notifications do not arrive");
    assert_eq!(found(&diagnoses, "cannot-lock"), None);
    let works = diagnoses[0]
        .trials
        .iter()
        .filter(|trial| trial.verdict == Verdict::Works);
    assert!(works.count() > 0, "{diagnoses:#?}");

    // A direct connection gets neither finding.
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;
    let direct = diagnose(&namespace.url(), None).await;
    assert_eq!(found(&direct, "pooler"), None);
    assert_eq!(found(&direct, "shared-pool"), None);
}

#[test(stores, multi_thread)]
async fn it_reports_unsafe_settings_and_an_old_snapshot() {
    let server = PostgresServer::builder().setting("autovacuum", "off").start().await;
    server.sql(&schema("lockkeeper").unwrap()).await;

    let client = server.client().await;
    let pid = client
        .sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_backend_pid()")
        .await;
    assert_eq!(found(&diagnose(&server.url(), None).await, "old-snapshot"), None);

    // A snapshot counts as old after 10,000 transactions. The test kit's servers run without `fsync`.
    server
        .sql("DO 'BEGIN FOR n IN 1..10001 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'")
        .await;
    let diagnoses = diagnose(&server.url(), None).await;
    assert_found(&diagnoses, "old-snapshot", &format!("pid {}", pid[0]));
    assert_found(&diagnoses, "no-fsync", "off");
    assert_found(&diagnoses, "no-autovacuum", "off");

    // With these three causes gone, no finding remains.
    server.set("autovacuum", "on").await;
    server.set("fsync", "on").await;
    server
        .sql(&format!("SELECT pg_terminate_backend({}, 60000)", pid[0]))
        .await;
    let diagnoses = diagnose(&server.url(), None).await;
    assert_eq!(diagnoses[0].worst(), None, "{diagnoses:#?}");
}

#[test(stores, multi_thread)]
async fn it_reports_missing_rights() {
    let namespace = namespace().await;
    let role = &namespace.root;
    namespace.sql(&format!("CREATE USER {role}")).await;
    let url = with_parameters(&namespace.url(), &format!("user={role}"));
    assert_found(&diagnose(&url, None).await, "missing-rights", "CREATE");

    namespace.postgres().sql(&schema(role).unwrap()).await;
    assert_found(&diagnose(&url, None).await, "missing-rights", "USAGE on the schema");

    let grant = async |rights| namespace.sql(&format!("GRANT {rights} SCHEMA {role} TO {role}")).await;
    grant("USAGE ON").await;
    grant("SELECT, INSERT, UPDATE ON ALL TABLES IN").await;
    assert_found(&diagnose(&url, None).await, "missing-rights", "DELETE on entry");

    grant("DELETE ON ALL TABLES IN").await;
    grant("EXECUTE ON ALL PROCEDURES IN").await;
    let diagnoses = diagnose(&url, None).await;
    assert_eq!(found(&diagnoses, "missing-rights"), None);
    assert_found(&diagnoses, "no-fence", "fence");

    let note = diagnoses[0].findings.iter().find(|finding| finding.id == "no-fence");
    let remedy = note.unwrap().remedy.replace("the role.", role);
    namespace.postgres().sql(&remedy).await;
    assert_eq!(found(&diagnose(&url, None).await, "no-fence"), None);
}

#[test(stores, multi_thread)]
async fn its_remedies_lead_from_a_new_database_to_no_warning() {
    let server = PostgresServer::builder().setting("autovacuum", "off").start().await;
    server
        .sql("CREATE USER app; ALTER USER app SET log_statement = 'all'")
        .await;
    let url = server.url() + "?user=app";

    let rights = expect_remedy(&url, "missing-rights", &["`lockkeeper schema lockkeeper`"]).await;
    server.sql(&schema("lockkeeper").unwrap()).await;
    server.sql(&rights.remedy[rights.remedy.find("GRANT").unwrap()..]).await;
    assert_cured(&url, "missing-rights").await;

    for (id, setting) in [("no-fsync", "fsync"), ("no-autovacuum", "autovacuum")] {
        expect_remedy(&url, id, &[&format!("{setting} = on")]).await;
        server.set(setting, "on").await;
        assert_cured(&url, id).await;
    }

    // A statement that causes a finding, its id, a part of its remedy, and the statement that follows it.
    for (cause, id, phrase, remedy) in [
        (
            "",
            "log-volume",
            "ALTER ROLE",
            "ALTER ROLE app SET log_statement = 'none'",
        ),
        (
            "ALTER TABLE lockkeeper.entry ENABLE ROW LEVEL SECURITY",
            "row-security",
            "Disable row level security",
            "ALTER TABLE lockkeeper.entry DISABLE ROW LEVEL SECURITY",
        ),
        (
            "GRANT CREATE ON SCHEMA lockkeeper TO PUBLIC",
            "foreign-code",
            "revoke their CREATE",
            "REVOKE CREATE ON SCHEMA lockkeeper FROM PUBLIC",
        ),
    ] {
        server.sql(cause).await;
        expect_remedy(&url, id, &[phrase]).await;
        server.sql(remedy).await;
        assert_cured(&url, id).await;
    }

    let _standby = server.start_standby(Replication::Asynchronous).await;
    let mut procedure = Procedure::advised("Requiring a standby", &url, "asynchronous-standby").await;
    let names = format!("SELECT application_name FROM {}", procedure.then("pg_stat_replication"));
    let name = server.sql(&names).await.remove(0);
    server.set(procedure.then("synchronous_standby_names"), &name).await;
    server.sql(procedure.then("CHECKPOINT")).await;
    assert_cured(&url, "asynchronous-standby").await;

    assert_no_warning(&url).await;
}

#[test(stores = ["trust", "scram-sha-256"], multi_thread)]
async fn it_tries_a_remote_server_without_the_password(method: &'static str) {
    let rules = format!("host all all 127.0.0.1/32 {method}");
    let server = PostgresServer::builder().access_rules(&rules).start().await;
    server.sql("ALTER ROLE postgres PASSWORD 'hunter2'").await;
    let url = remote(&server.url()) + "?password=hunter2&require-auth=true";

    assert_eq!(finding(&url, "no-password").await.is_some(), method == "trust");
}

#[test(stores, multi_thread)]
async fn it_creates_nothing_and_reports_publications_and_other_schemas() {
    let server = PostgresServer::start().await;
    // A sequence also counts the statements that are rolled back.
    let count_ddl = "CREATE SEQUENCE ddl; CREATE FUNCTION count_ddl() RETURNS event_trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM nextval('public.ddl'); END $$;
        CREATE EVENT TRIGGER count_ddl ON ddl_command_start EXECUTE FUNCTION count_ddl()";
    server.sql(count_ddl).await;

    let diagnoses = diagnose(&server.url(), Some("order")).await;
    assert_eq!(server.sql("SELECT is_called FROM ddl").await, ["f"]);
    assert_found(&diagnoses, "trials-skipped", "lockkeeper is not installed");
    assert_eq!(diagnoses[0].trials, []);

    server.sql(&schema("locks").unwrap()).await;
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES").await;
    let diagnoses = diagnose(&server.url(), None).await;
    assert_found(&diagnoses, "publication", "everything would include");
    assert_found(&diagnoses, "other-schemas", "has locks in locks");

    // A publication matters only if it includes a table of the locks. The table `fence` is the application's.
    let url = server.url() + "?lockkeeper-schema=locks";
    server
        .sql("DROP PUBLICATION everything; CREATE PUBLICATION chosen FOR TABLE locks.fence")
        .await;
    assert_eq!(found(&diagnose(&url, None).await, "publication"), None);

    server.sql("ALTER PUBLICATION chosen ADD TABLE locks.entry").await;
    assert_found(&diagnose(&url, None).await, "publication", "chosen includes");
    if !diagnoses[0].version.starts_with("PostgreSQL 14") {
        server.sql("ALTER PUBLICATION chosen SET TABLES IN SCHEMA locks").await;
        assert_found(&diagnose(&url, None).await, "publication", "chosen includes");
    }
}

#[test(stores, multi_thread)]
async fn a_publication_is_serious_only_until_the_schema_is_installed() {
    let server = PostgresServer::start().await;
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES").await;
    let url = server.url() + "?lockkeeper-schema=locks";
    let install = format!("SET lockkeeper.subscribers_ready = on; {}", schema("locks").unwrap());

    for severity in [Severity::Serious, Severity::Note] {
        let finding = expect_remedy(&url, "publication", &["Logical replication", "schema locks"]).await;

        assert_eq!(finding.severity, severity);
        server.sql(&install).await;
    }
}

/// A standby that lacks the last grants would count the same tokens again.
#[test(stores, multi_thread)]
async fn it_reports_tokens_that_are_ahead_of_the_clock() {
    needs!(Need::CCompiler);
    let server = PostgresServer::builder().own_clock().start().await;
    server.set_clock(3_600_000);
    quiet(&server.url()).await.close().await;
    assert_eq!(finding(&server.url(), "tokens-ahead").await, None);

    server.set_clock(0);

    let found = finding(&server.url(), "tokens-ahead").await.unwrap();
    assert!(found.why.contains("failover"), "{found:?}");
}

#[test(stores, multi_thread)]
async fn it_warns_of_a_published_schema_only_if_a_subscriber_is_away() {
    let server = PostgresServer::builder().setting("wal_level", "logical").start().await;
    server.sql(&schema("lockkeeper").unwrap()).await;

    // The second statement adds a replication slot that no subscriber reads.
    for (statement, expected) in [
        ("CREATE PUBLICATION everything FOR ALL TABLES", Severity::Note),
        (
            "SELECT pg_create_logical_replication_slot('copy', 'pgoutput')",
            Severity::Warning,
        ),
    ] {
        server.sql(statement).await;
        let findings = diagnose(&server.url(), None).await.remove(0).findings;
        let finding = findings.iter().find(|finding| finding.id == "publication");
        assert_eq!(finding.unwrap().severity, expected);
    }
}

#[test(stores, multi_thread)]
async fn it_skips_the_trials_where_it_can_only_read() {
    let namespace = namespace().await;
    let role = &namespace.root;
    namespace.postgres().sql(&schema(role).unwrap()).await;
    namespace
        .sql(&format!("CREATE USER {role} IN ROLE pg_read_all_data"))
        .await;

    for (parameter, id, text) in [
        (&*format!("user={role}"), "missing-rights", "INSERT"),
        ("options[default_transaction_read_only]=on", "read-only", "read-only"),
    ] {
        let diagnoses = diagnose(&with_parameters(&namespace.url(), parameter), Some("order")).await;
        assert_found(&diagnoses, id, text);
        assert_found(&diagnoses, "trials-skipped", "skipped: ");
        assert_eq!(diagnoses[0].trials, []);
    }
}

#[test(stores, multi_thread)]
async fn it_reports_what_an_administrator_should_change() {
    let namespace = namespace().await;
    let role = &namespace.root;
    namespace.postgres().sql(&schema(role).unwrap()).await;

    // Each change causes one of the reports below. A function `version_N` marks a version of the schema.
    let changes = format!(
        "CREATE USER {role} CONNECTION LIMIT 3; ALTER USER {role} SET log_min_duration_statement = 0;
        GRANT CREATE ON SCHEMA {role} TO PUBLIC; ALTER TABLE lockkeeper.entry ENABLE ROW LEVEL SECURITY;
        CREATE FUNCTION lockkeeper.version_12() RETURNS integer LANGUAGE sql RETURN 12"
    );
    namespace.sql(&changes).await;

    let diagnoses = diagnose(&with_parameters(&namespace.url(), &format!("user={role}")), None).await;
    assert_found(&diagnoses, "few-connections", "of the 3 connections");
    assert_found(&diagnoses, "log-volume", "log_min_duration_statement = 0");
    assert_found(&diagnoses, "foreign-code", "any role");
    assert_found(&diagnoses, "row-security", "entry");
    assert!(
        diagnoses[0].version.contains("schema version 12 (oldest client: 1)"),
        "{diagnoses:#?}"
    );
}
