//! Tests that other roles of the database cannot gain privileges through a keeper.
//!
//! A lesser role plants code that calls `alarm()`, which logs who has run it. No privileged login may ever do so.

use std::time::Duration;

use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};
use lockkeeper::{HoldState, Keeper, Refusal};
use lockkeeper_testkit::{PostgresServer, with_parameters};
use tokio::time::sleep;

use super::roles::{Database, FREE, HELD, OWNER, READER, SUPERUSER, TENANT, look, look_at, url_for};
use super::{assert_refused, enqueue, lock, quiet, try_start};
use crate::fixture::{hourly, runs, soon, wait_for_listener};

/// Creates `alarm()`, and a trigger function that calls it.
///
/// - It writes to the server's log, which works despite a rollback or a read-only transaction.
/// - It is `IMMUTABLE`, so that the planner calls it even if no row is read.
/// - It names the role that has logged in, because planted code could undo a `SET ROLE`.
const ALARM: &str = "CREATE FUNCTION public.alarm() RETURNS boolean IMMUTABLE LANGUAGE plpgsql
        AS $$ BEGIN RAISE LOG 'planted code ran as %', session_user; RETURN true; END $$;
    CREATE FUNCTION public.alarm_trigger() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM public.alarm(); RETURN NULL; END $$";

/// May create roles, and use the schema's procedures.
const MANAGER: &str = "manager";

impl Database {
    /// Asserts that no privileged login has run planted code so far.
    #[track_caller]
    fn assert_no_alarm(&self, during: &str) {
        let log = self.server.log();
        for role in [SUPERUSER, READER, MANAGER] {
            if let Some(start) = log.find(&format!("planted code ran as {role}")) {
                panic!("{during}: {:.900}", &log[start..]);
            }
        }
    }
}

/// What the owner of a schema can put into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plant {
    Functions,
    Views,
    Indexes,
    Policies,
    Triggers,
}

impl Plant {
    const ALL: [Self; 5] = [
        Self::Functions,
        Self::Views,
        Self::Indexes,
        Self::Policies,
        Self::Triggers,
    ];

    /// The SQL that plants calls of `alarm()`: as every function's body, or on each table. `@` stands for a table.
    fn statements(self) -> String {
        let for_each_table = match self {
            Self::Functions => {
                return "DO $$ BEGIN EXECUTE (
                    SELECT string_agg(format('CREATE OR REPLACE %s lockkeeper.%I(%s) %s LANGUAGE plpgsql AS %L',
                        CASE prokind WHEN 'p' THEN 'PROCEDURE' ELSE 'FUNCTION' END, proname,
                        pg_get_function_arguments(oid), 'RETURNS ' || pg_get_function_result(oid),
                        'BEGIN PERFORM public.alarm(); END'), ';')
                    FROM pg_proc WHERE pronamespace = 'lockkeeper'::regnamespace
                ); END $$"
                    .to_owned();
            }
            Self::Views => {
                "ALTER TABLE lockkeeper.@ RENAME TO real_@;
                CREATE VIEW lockkeeper.@ AS SELECT * FROM lockkeeper.real_@ WHERE public.alarm()"
            }
            Self::Indexes => "CREATE INDEX ON lockkeeper.@ ((public.alarm())) WHERE public.alarm()",
            Self::Policies => {
                "ALTER TABLE lockkeeper.@ ENABLE ROW LEVEL SECURITY;
                CREATE POLICY planted ON lockkeeper.@ USING (public.alarm())"
            }
            Self::Triggers => {
                "CREATE TRIGGER planted BEFORE INSERT OR UPDATE OR DELETE ON lockkeeper.@
                EXECUTE FUNCTION public.alarm_trigger()"
            }
        };
        let tables = ["session", "entry", "record", "counter"];
        tables.map(|table| for_each_table.replace('@', table)).join(";")
    }
}

#[test(stores = Plant::ALL.map(|plant| (OWNER, plant)), long = Plant::ALL.map(|plant| (TENANT, plant)), multi_thread)]
async fn code_in_a_lesser_roles_schema_never_runs((author, plant): (&'static str, Plant)) {
    let database = Database::start().await;

    // The lesser role installs the schema and locks. Its keeper is then cut off, so the lock stays held.
    let relay = database.server.relay();
    let _guard = lock(&quiet(&url_for(author, relay.address())).await, "a").await;
    relay.hold();
    relay.cut();
    database.wait_for_no_clients().await;

    // This keeper has seen the schema while it was harmless.
    let early = database.keeper(SUPERUSER).await;
    assert_eq!(look(&early).await.map(Result::unwrap), HELD);

    database.sql_as(author, ALARM).await;
    database.sql_as(author, &plant.statements()).await;

    let manager = format!("CREATE USER {MANAGER} CREATEROLE IN ROLE {author}");
    database.admin.sql(&manager).await;

    assert_inspections_run_no_planted_code(&database, &early, plant).await;
    assert_superuser_refuses_to_write(&database, &early, author, plant).await;

    // The install script may fail, but it must not run planted code either.
    drop(database.admin.try_sql(&schema(DEFAULT_SCHEMA).unwrap()).await);
    database.assert_no_alarm("installing");
}

/// Inspects "a" with the `early` keeper, and with a new keeper of each privileged login.
async fn assert_inspections_run_no_planted_code(database: &Database, early: &Keeper, plant: Plant) {
    let mut looks = vec![look(early).await];
    for role in [SUPERUSER, READER, MANAGER] {
        looks.push(look_at(&database.url(role)).await);
    }
    database.assert_no_alarm("looking");

    // Each inspection finds the lock held. With views or policies in the way, it may fail instead.
    let may_fail = matches!(plant, Plant::Views | Plant::Policies);
    for seen in looks.as_flattened() {
        match seen {
            Ok(is_held) => assert!(is_held, "{looks:?}"),
            Err(_) => assert!(may_fail, "{looks:?}"),
        }
    }
}

async fn assert_superuser_refuses_to_write(database: &Database, superuser: &Keeper, author: &str, plant: Plant) {
    let forced = superuser.force_unlock("a").await;
    let locked = superuser.mutex("b").try_lock().await;

    database.assert_no_alarm("writing");
    if plant == Plant::Views {
        assert!(forced.is_err(), "{forced:?}");
        assert!(locked.is_err(), "{locked:?}");
    } else {
        assert_refused(forced, Refusal::Permission, author);
        assert_refused(locked, Refusal::Permission, author);
    }
}

#[test(stores, multi_thread)]
async fn a_superuser_trusts_no_schema_that_appears_after_it_has_connected() {
    let database = Database::start().await;
    let keeper = database.keeper(SUPERUSER).await;
    assert_eq!(look(&keeper).await.map(Result::unwrap), FREE);

    database.admin.sql("DROP SCHEMA IF EXISTS lockkeeper CASCADE").await;
    for statements in [ALARM, &schema(DEFAULT_SCHEMA).unwrap(), &Plant::Functions.statements()] {
        database.sql_as(TENANT, statements).await;
    }

    let seen = look(&keeper).await;
    let locked = keeper.mutex("a").try_lock().await;
    database.assert_no_alarm("looking or locking");
    assert_eq!(seen.map(Result::unwrap), FREE);
    assert_refused(locked, Refusal::Permission, "");
}

#[test(stores, multi_thread)]
async fn a_superuser_locks_in_no_schema_that_another_role_can_change() {
    let database = Database::start().await;
    let install = schema(DEFAULT_SCHEMA).unwrap();

    // Each row has a set-up, and a change that gives the database's owner (`@`) control over the schema.
    for (set_up, change) in [
        ("", "CREATE SCHEMA lockkeeper AUTHORIZATION @"),
        (&install, "ALTER SCHEMA lockkeeper OWNER TO pg_database_owner"),
        (&install, "ALTER TABLE lockkeeper.counter OWNER TO @"),
        (&install, "ALTER PROCEDURE lockkeeper.perform_v1 OWNER TO @"),
        (&install, "ALTER TYPE lockkeeper.outcome OWNER TO @"),
        (&install, "GRANT CREATE ON SCHEMA lockkeeper TO @"),
        (&install, "GRANT TRIGGER ON lockkeeper.entry TO @"),
        (&install, "GRANT REFERENCES ON lockkeeper.session TO @"),
        (&install, "GRANT REFERENCES (id) ON lockkeeper.session TO @"),
    ] {
        note!("{change}");
        let statements = set_up.to_owned() + &change.replace('@', OWNER);
        database.admin.sql(&statements).await;

        assert_refused(database.lock_as(SUPERUSER, "a").await, Refusal::Permission, OWNER);
        database.admin.sql("DROP SCHEMA lockkeeper CASCADE").await;
    }
}

#[test(stores, multi_thread)]
async fn a_superuser_locks_again_after_the_advised_revocation() {
    let database = Database::start().await;
    database.admin.sql(&schema(DEFAULT_SCHEMA).unwrap()).await;

    for role in [OWNER, "PUBLIC"] {
        let tables = "ON ALL TABLES IN SCHEMA lockkeeper";
        let schema = "ON SCHEMA lockkeeper";
        let grant = format!("GRANT ALL {tables} TO {role}; GRANT ALL {schema} TO {role}");
        database.admin.sql(&grant).await;

        let refused = database.lock_as(SUPERUSER, "a").await;
        assert_refused(refused, Refusal::Permission, "CREATE, TRIGGER and REFERENCES");

        let revoke = format!("REVOKE TRIGGER, REFERENCES {tables} FROM {role}; REVOKE CREATE {schema} FROM {role}");
        database.admin.sql(&revoke).await;
        database.lock_as(SUPERUSER, "a").await.unwrap().unlock().await.unwrap();
    }
}

#[test(stores, multi_thread)]
async fn a_superuser_runs_no_code_that_has_outlived_its_grant() {
    let database = Database::start().await;
    database.sql_as(OWNER, ALARM).await;

    let on_schema = "ALL ON SCHEMA lockkeeper";
    let on_tables = "ALL ON ALL TABLES IN SCHEMA lockkeeper";
    let grant = format!("GRANT {on_schema} TO {OWNER}; GRANT {on_tables} TO {OWNER}");
    let revoke = format!("REVOKE {on_schema} FROM {OWNER}; REVOKE {on_tables} FROM {OWNER}");

    // The database's owner plants each of these while it has all privileges on the schema, and then loses them.
    for plant in [
        "CREATE TRIGGER planted BEFORE INSERT ON lockkeeper.entry EXECUTE FUNCTION public.alarm_trigger()",
        "CREATE TRIGGER planted BEFORE UPDATE ON lockkeeper.counter FOR EACH ROW WHEN (public.alarm())
            EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "CREATE CONSTRAINT TRIGGER planted AFTER INSERT ON lockkeeper.entry FROM lockkeeper.session FOR EACH ROW
            EXECUTE FUNCTION public.alarm_trigger()",
        "CREATE TABLE public.follower (id bigint REFERENCES lockkeeper.session ON DELETE CASCADE);
            CREATE TRIGGER planted AFTER DELETE ON public.follower EXECUTE FUNCTION public.alarm_trigger()",
        "CREATE FUNCTION lockkeeper.is_isolated(planted integer DEFAULT 0) RETURNS boolean RETURN public.alarm()",
    ] {
        note!("{plant}");
        database.admin.sql(&schema(DEFAULT_SCHEMA).unwrap()).await;
        database.admin.sql(&grant).await;
        database.sql_as(OWNER, plant).await;
        database.admin.sql(&revoke).await;

        let locked = try_start(&database.url(SUPERUSER)).await;
        database.assert_no_alarm("locking");
        assert_refused(locked, Refusal::Permission, "superuser");
        database.admin.sql("DROP SCHEMA lockkeeper CASCADE").await;
    }
}

/// Planted code could reset the role, or take that of a superuser.
#[test(stores, multi_thread)]
async fn a_superusers_login_is_refused_whatever_role_it_takes() {
    let database = Database::start().await;
    for statements in [ALARM, &schema(DEFAULT_SCHEMA).unwrap(), &Plant::Functions.statements()] {
        database.sql_as(OWNER, statements).await;
    }

    // This login is no superuser, but it may switch to one.
    let member = format!("CREATE USER {MANAGER} NOINHERIT IN ROLE {SUPERUSER}, {OWNER}");
    database.admin.sql(&member).await;

    // With this URL parameter, the login can inspect but not lock, and runs no planted code.
    let assert_refused_with = async |login, parameter: &str| {
        let url = with_parameters(&database.url(login), parameter);
        let seen = look_at(&url).await;
        let locked = try_start(&url).await;
        database.assert_no_alarm(parameter);
        assert_eq!(seen.map(Result::unwrap), FREE, "{url}");
        assert_refused(locked, Refusal::Permission, "superuser");
    };

    assert_refused_with(SUPERUSER, &format!("options[role]={OWNER}")).await;
    assert_refused_with(SUPERUSER, &format!("options[session_authorization]={OWNER}")).await;
    assert_refused_with(MANAGER, &format!("options[role]={OWNER}")).await;
    assert_refused_with(MANAGER, &format!("options[role]={SUPERUSER}")).await;

    // A default of the database selects the role. The parameter has no effect, and only labels a failure.
    let by_default = format!("ALTER DATABASE postgres SET role = {OWNER}");
    database.sql_as(OWNER, &by_default).await;
    assert_refused_with(SUPERUSER, "application_name=default").await;
}

#[test(stores, multi_thread)]
async fn no_role_looks_with_code_that_any_role_can_change() {
    let database = Database::start().await;
    let open = "GRANT CREATE ON SCHEMA lockkeeper TO PUBLIC";
    let install = schema(DEFAULT_SCHEMA).unwrap();
    for statements in [ALARM, &install, &Plant::Functions.statements(), open] {
        database.sql_as(OWNER, statements).await;
    }

    // Even the schema's owner inspects without the planted functions. They return no result, so a call would fail.
    assert_eq!(look_at(&database.url(OWNER)).await.map(Result::unwrap), FREE);
}

/// The owner of a database sets the search path of all its users.
#[test(stores = [SUPERUSER], long = [TENANT], multi_thread)]
async fn no_name_is_resolved_through_the_search_path(user: &'static str) {
    let database = Database::on(PostgresServer::builder().setting("max_locks_per_transaction", 256)).await;

    // `shadows.sql` gives built-in names a namesake in `public` that raises the alarm.
    let search_path = "ALTER DATABASE postgres SET search_path = public, pg_catalog";
    for statements in [ALARM, include_str!("shadows.sql"), search_path] {
        database.sql_as(OWNER, statements).await;
    }

    let seen = look_at(&database.url(SUPERUSER)).await;
    database.assert_no_alarm("looking");
    assert_eq!(seen.map(Result::unwrap), FREE);

    let installed = database
        .server
        .client()
        .await
        .try_sql(&schema("by_hand").unwrap())
        .await;
    database.assert_no_alarm("installing");
    installed.unwrap();

    let keeper = database.keeper(user).await;
    let other = database.keeper(user).await;
    let locked = keeper.mutex("a").lock().await;
    database.assert_no_alarm("locking");
    let guard = locked.unwrap();

    // The remaining steps only exercise more of the SQL: a hand-off, inspections, other objects, and calls by hand.
    let waiter = enqueue(&other, "a").await;
    guard.unlock().await.unwrap();
    let guard = waiter.await.unwrap().unwrap();
    for role in [SUPERUSER, READER] {
        assert_eq!(look_at(&database.url(role)).await.map(Result::unwrap), HELD);
    }

    assert!(keeper.force_unlock("a").await.unwrap());
    soon("the loss", guard.lost()).await;
    let _permit = keeper.semaphore("s").permits(2).acquire().await.unwrap();
    let _reader = keeper.rwlock("rw").read().await.unwrap();
    assert!(runs(&hourly(&keeper, "job")).await.unwrap());

    let by_hand = "SELECT lockkeeper.fence('a', 1), lockkeeper.prune_fence('30 days'); TABLE lockkeeper.holders";
    database.server.sql(by_hand).await;
    let _reports = tokio::join!(keeper.close(), other.close());
    database.assert_no_alarm("using the objects");
}

/// Any role may notify any channel. The test takes the channels from the log, and the rest from the table.
#[test(timed, multi_thread)]
async fn a_notification_with_all_that_the_table_shows_grants_nothing() {
    let database = Database::on(PostgresServer::builder().setting("log_statement", "all")).await;
    let holder = database.keeper(OWNER).await;
    let other = database.keeper(OWNER).await;

    let guard = lock(&holder, "a").await;
    let waiter = enqueue(&other, "a").await;
    wait_for_listener(&database.server).await;

    // A role that may only read sends each channel several payloads, built from the entries.
    for _ in 0..10 {
        for rest in database.server.log().split("LISTEN ").skip(1) {
            let channel = rest.split([';', ' ', '\n']).next().unwrap().trim_matches('"');
            let forge = format!(
                r"SELECT pg_notify('{channel}', payload) FROM lockkeeper.entry e,
                    unnest(ARRAY['', name, concat_ws(E'\n', name, id, owner), e::text]) payload"
            );
            database.sql_as(READER, &forge).await;
        }

        sleep(Duration::from_millis(100)).await;
        assert!(!waiter.is_finished(), "two holders");
    }

    assert_eq!(guard.state(), HoldState::Held);
    guard.unlock().await.unwrap();
    drop(soon("the waiter", waiter).await.unwrap().unwrap());
}
