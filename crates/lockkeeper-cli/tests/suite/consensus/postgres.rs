//! Tests the CLI with what only PostgreSQL has: roles, the schema, a connection pooler and standbys.

use lockkeeper_testkit::{PgBouncer, Replication, with_parameters};

use super::*;
use crate::console::fixture::TIMEOUT;

#[test(long, multi_thread)]
async fn a_role_that_may_not_create_works_after_the_printed_sql_and_grants() {
    let server = PostgresServer::start().await;
    server.sql("CREATE ROLE app LOGIN").await;
    let base = server.url().replace("postgres@", "app@");

    for (url, name) in [
        (base.clone(), "lockkeeper"),
        (base + "?lockkeeper-schema=order", "order"),
    ] {
        let job = "run job -- true";
        let advice = format!("`lockkeeper schema {name}`");
        let refusal = assert_exit(exit::FAILURE, &url, job);
        assert_contains(&refusal, "permission denied for database");
        assert_contains(&refusal, &advice);
        assert_contains(&assert_exit(exit::BROKEN, &url, "doctor"), "[missing-rights]");

        // An administrator creates the schema, and then runs the GRANTs that its first lines suggest.
        let statement = assert_exit(0, &url, &format!("schema {name}"));
        server.sql(&statement).await;
        let grants = statement.lines().find(|line| line.starts_with("-- GRANT")).unwrap();
        assert_contains(
            &assert_exit(exit::FAILURE, &url, job),
            "its first lines list the GRANTs",
        );
        server.sql(grants.strip_prefix("-- ").unwrap()).await;

        let holder = start_holding(&url, "run job").await;
        assert_contains(&assert_exit(0, &url, "ls"), &format!("(pid {})", holder.pid()));
        assert_contains(&assert_exit(0, &url, "unlock --force job"), "freed");
        assert_exit(0, &url, job);

        let report = text(&run(&url, &["doctor"]).stdout);
        for part in ["[missing-rights]", "[no-fence]", "forbidden", "fails"] {
            assert!(!report.contains(part), "{report}");
        }
    }
}

#[test(stores, multi_thread)]
async fn a_missing_right_is_the_first_thing_reported() {
    let server = PostgresServer::start().await;
    server.sql("CREATE ROLE app LOGIN").await;
    let url = server.url().replace("postgres@", "app@");

    for line in ["run job -- true", "elect job -- true"] {
        let printed = assert_exit(exit::FAILURE, &url, line);
        assert_contains(printed.lines().next().unwrap(), "permission denied for database");
    }
}

#[test(stores, multi_thread)]
async fn a_password_is_used_but_neither_printed_nor_inherited() {
    let rules = "host all all 127.0.0.1/32 scram-sha-256";
    let server = PostgresServer::builder().access_rules(rules).start().await;
    server.sql("ALTER ROLE postgres PASSWORD 'canary'").await;
    assert_contains(&assert_exit(exit::FAILURE, &server.url(), "ls"), "password");

    for url in [server.url().replace('@', ":canary@"), server.url() + "?password=canary"] {
        // The command prints the arguments of the guardian and the CLI, and its own environment.
        let script = "cat /proc/$PPID/cmdline /proc/$(cut -d ' ' -f 4 /proc/$PPID/stat)/cmdline; env";
        let output = run(
            "",
            &["run", "--verbose", "--url", &url, "job", "--", "sh", "-c", script],
        );

        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success(), "{printed}");
        assert!(printed.contains("--verbose"), "{printed}");

        let wrong = url.replace("canary", "canary2");
        let refusals = assert_exit(exit::FAILURE, &wrong, "ls") + &assert_exit(exit::FAILURE, &wrong, "doctor");
        assert_contains(&refusals, "password authentication failed");

        // The doctor's verdict is about the test server, which does not sync its writes.
        let all = printed + &refusals + &assert_exit(exit::BROKEN, &url, "doctor --json");
        assert!(!all.contains("canary"), "{all}");
    }
}

#[test(long, multi_thread)]
async fn the_doctor_tries_a_lock_and_warns_of_an_asynchronous_standby() {
    let server = PostgresServer::builder().setting("fsync", "on").start().await;

    // The doctor creates no schema, so it skips its trials until a run has created one.
    assert_contains(&assert_exit(0, &server.url(), "doctor"), "[trials-skipped]");
    assert_exit(0, &server.url(), "run job -- true");

    let report: Value = serde_json::from_str(&assert_exit(0, &server.url(), "doctor --json")).unwrap();
    let found = &report["servers"][0];
    assert_eq!(found["guarantee"]["deployment"], "one PostgreSQL server", "{report:#}");
    let trials = found["trials"].as_array().unwrap();
    let verdicts: Vec<_> = trials.iter().map(|trial| &trial["verdict"]).collect();
    assert_eq!(verdicts, ["works"; 2], "{report:#}");

    // The trials have left nothing behind.
    let rows = "SELECT name FROM lockkeeper.entry UNION ALL SELECT name FROM lockkeeper.record";
    assert_eq!(server.sql(rows).await, [""; 0]);

    let standby = server.start_standby(Replication::Asynchronous).await;
    let url = PostgresServer::url_of(&[standby.address(), server.address()]);
    assert_contains(&assert_exit(exit::WEAKENED, &url, "doctor"), "[asynchronous-standby]");
    assert_exit(0, &url, "run job -- true");
}

#[test(stores, multi_thread)]
async fn a_waiter_gets_its_turn_through_a_pooler_which_the_doctor_reports() {
    let url = PgBouncer::shared().await.fresh_url();
    let mut holder = start(&url, "run job");
    let first = wait_for_token(&mut holder).await;

    let mut waiter = start(&url, "run job");
    let is_waiting = async || show(&url, "job")["waiters"].is_array();
    lockkeeper_testkit::wait_until("the second command waits", TIMEOUT, is_waiting).await;

    holder.close_input();
    assert!(wait_for_token(&mut waiter).await > first, "the token fell");
    assert_contains(&text(&run(&url, &["doctor"]).stdout), "[pooler]");
}

#[test(stores, multi_thread)]
async fn a_variable_that_names_a_server_is_followed_or_rejected() {
    let url = with_parameters(&PostgresServer::shared().await.fresh_url(), "connect-timeout=20s");

    let list = |url: &str, variables: &[(&str, &str)]| {
        let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_lockkeeper"));
        program
            .args(["ls", "--url", url])
            .envs(variables.iter().copied())
            .output()
            .unwrap()
    };

    // With this URL, the CLI cannot follow these variables of libpq, so it rejects them.
    for variable in [
        ("PGSERVICE", "shop"),
        ("PGHOSTADDR", "10.0.0.1"),
        ("PGGSSENCMODE", "require"),
    ] {
        let output = list(&url, &[variable]);
        assert_eq!(output.status.code(), Some(exit::USAGE), "{output:?}");
        assert_contains(&text(&output.stderr), variable.0);
    }

    // Without a host in the URL, it connects to `PGHOSTADDR`.
    let output = list(
        &url.replace("127.0.0.1", ""),
        &[("PGHOST", "db.invalid"), ("PGHOSTADDR", "127.0.0.1")],
    );
    assert!(output.status.success(), "{output:?}");
}
