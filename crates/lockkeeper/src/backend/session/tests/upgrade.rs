//! Upgrades PostgreSQL's schema to made-up versions, while clients of the current one use it.

use std::assert_matches;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper_testkit::{PostgresServer, wait_until};

use crate::postgres::{MIGRATIONS, script};
use crate::{Error, HoldState, Keeper, Lease, Refusal};

const HOUR: Duration = Duration::from_hours(1);

const LONG_TIMEOUT: Duration = Duration::from_mins(1);

/// Adds columns and a procedure, and changes a function that the old procedures call.
const VERSION_2: &str = "ALTER TABLE lockkeeper.session ADD COLUMN region text;
    ALTER TABLE lockkeeper.entry ADD COLUMN priority integer NOT NULL DEFAULT 0;
    CREATE PROCEDURE lockkeeper.perform_v2() LANGUAGE sql AS '';
    CREATE SEQUENCE lockkeeper.calls;
    CREATE OR REPLACE FUNCTION lockkeeper.is_isolated() RETURNS boolean LANGUAGE sql
        RETURN nextval('lockkeeper.calls') > 0;";

/// Retires the clients of version 1.
const VERSION_3: &str =
    "DROP ROUTINE lockkeeper.version_1, lockkeeper.perform_v1, lockkeeper.add_v1, lockkeeper.remove_v1;";

#[test(wire, multi_thread)]
async fn holders_and_waiters_outlive_an_upgrade_until_their_version_is_retired() {
    let server = PostgresServer::shared().await;
    let name = PostgresServer::fresh_schema();
    let relay = server.relay();
    let client = server.client().await;
    let url = format!(
        "{}?lockkeeper-schema={name}&connect-timeout=30s",
        PostgresServer::url_of(&[relay.address()])
    );

    let mutex = |keeper: &Keeper| keeper.mutex("a").lease(Lease::renewed(HOUR)).max_wait(LONG_TIMEOUT);
    let upgrade = async |migrations: &[&[&str]]| {
        let statement = script(&name, migrations).unwrap();
        wait_until("the upgrade", LONG_TIMEOUT, async || client.try_sql(&statement).await).await;
    };

    // A holder and a waiter of version 1.
    let holder = Keeper::connect(&url).await.unwrap();
    let other = Keeper::connect(&url).await.unwrap();
    let guard = mutex(&holder).lock().await.unwrap();
    let wanted = mutex(&other);
    let mut waiter = tokio::spawn(async move { wanted.lock().await });
    server
        .wait_for_rows(&format!("SELECT state FROM {name}.holders"), &["holding", "waiting"])
        .await;

    // A later request of the waiter's keeper shows that the reply for its entry has arrived.
    other.mutex("b").lock().await.unwrap().unlock().await.unwrap();
    let queue = format!("SELECT state, token FROM {name}.holders");
    let before = server.sql(&queue).await;

    // Both keepers go on working after the upgrade to version 2.
    upgrade(&[MIGRATIONS[0], &[VERSION_2]]).await;
    // An older script undoes nothing.
    upgrade(&MIGRATIONS).await;
    guard.extend(HOUR).await.unwrap();
    other.mutex("b").lock().await.unwrap().unlock().await.unwrap();

    // They can also reconnect.
    relay.cut();
    wait_until("a new connection", LONG_TIMEOUT, async || guard.extend(HOUR).await).await;

    // A new client of version 1 can connect. The holder and the waiter are as before.
    let newcomer = Keeper::connect(&url).await.unwrap();
    assert_matches!(
        mutex(&newcomer).try_lock().await,
        Err(Error::Busy { .. }),
        "two holders"
    );
    assert!((&mut waiter).now_or_never().is_none(), "two holders");
    assert_eq!(server.sql(&queue).await, before);
    assert_eq!(guard.state(), HoldState::Held);

    // The old procedures have called the changed function.
    assert_eq!(server.sql(&format!("SELECT is_called FROM {name}.calls")).await, ["t"]);

    guard.unlock().await.unwrap();
    waiter.await.unwrap().unwrap().unlock().await.unwrap();

    // Version 3 refuses them all.
    upgrade(&[MIGRATIONS[0], &[VERSION_2], &[VERSION_3]]).await;
    for error in [
        mutex(&holder).lock().await.unwrap_err(),
        Keeper::connect(&url).await.unwrap_err(),
    ] {
        let is_refused = matches!(
            error,
            Error::Refused {
                refusal: Refusal::Unsupported,
                ..
            }
        );
        assert!(is_refused, "{error}");
        assert!(error.to_string().contains("upgrade Lockkeeper"), "{error}");
    }
}

/// The owner has `CREATEROLE`, as on a rented server, and has granted all rights to the application.
#[test(stores, multi_thread)]
async fn any_login_of_the_owner_upgrades_unless_it_is_a_superuser() {
    let server = PostgresServer::shared().await;
    let name = PostgresServer::fresh_schema();

    // The owner installs the schema. The deployer is a member of the owner's role.
    let setup = format!(
        "CREATE ROLE {name} CREATEROLE; CREATE ROLE {name}_app; CREATE ROLE {name}_deployer NOINHERIT IN ROLE {name};
        CREATE SCHEMA AUTHORIZATION {name}; SET SESSION AUTHORIZATION {name}; {}
        GRANT ALL ON ALL TABLES IN SCHEMA {name} TO {name}_app",
        script(&name, &MIGRATIONS).unwrap()
    );
    server.sql(&setup).await;

    // Each login tries the upgrade as the owner, and rolls it back. `LK003` is the error for an untrusted schema.
    let upgrade = script(&name, &[MIGRATIONS[0], &[VERSION_2]]).unwrap();
    for (login, expected) in [
        (name.clone(), Ok(())),
        (format!("{name}_deployer"), Ok(())),
        ("postgres".to_owned(), Err("LK003".to_owned())),
    ] {
        let statements = format!(
            "BEGIN; SET SESSION AUTHORIZATION {login}; SET ROLE {name}; {upgrade} SELECT {name}.version_2(); ROLLBACK"
        );
        let result = server.client().await.try_sql(&statements).await;
        assert_eq!(result.map(drop).map_err(|error| error.code), expected, "{login}");
    }
}
