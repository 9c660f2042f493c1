//! A procedure can fail after it has committed its change, with any SQLSTATE. Such an error must not deny that effect.

use lockkeeper::Effect;

use super::{lock, mutex, namespace, quiet};
use crate::fixture::RelayedNamespace;

/// Each code that the client knows, one of each class that it knows, and an unknown one.
const CODES: [&str; 31] = [
    "08006", "08P01", "0A000", "23505", "25006", "28000", "28P01", "2D000", "3D000", "3F000", "40P01", "42501",
    "42704", "42710", "42723", "42883", "42P01", "42P07", "53000", "53100", "53200", "53300", "55P03", "57014",
    "57P03", "58000", "LK002", "LK003", "LK004", "P0001", "XX000",
];

impl RelayedNamespace {
    /// Prepares for [`fail_snapshots`](Self::fail_snapshots). A sequence counts the calls, because no error undoes it.
    async fn wrap_snapshots(&self) {
        self.sql(
            "CREATE SEQUENCE lockkeeper.calls;
            ALTER FUNCTION lockkeeper.snapshots RENAME TO real_snapshots",
        )
        .await;
    }

    /// Makes `snapshots` raise `code` in its `nth` call that meets `condition`. It is called after the commit.
    async fn fail_snapshots(&self, nth: u32, condition: &str, code: &str) {
        self.sql(&format!(
            "SELECT setval('lockkeeper.calls', 1, false);
            CREATE OR REPLACE FUNCTION lockkeeper.snapshots(reads jsonb, reader bigint) RETURNS json[]
            LANGUAGE plpgsql AS $$ BEGIN
                IF {condition} THEN
                    IF nextval('lockkeeper.calls') = {nth} THEN
                        RAISE 'planted' USING ERRCODE = '{code}';
                    END IF;
                END IF;
                RETURN lockkeeper.real_snapshots(reads, reader);
            END $$"
        ))
        .await;
    }
}

#[test(stores, multi_thread)]
async fn a_waiter_that_fails_after_its_commit_leaves_no_entry() {
    let namespace = namespace().await;
    let holder = quiet(&namespace.url()).await;
    let waiter = quiet(&namespace.url()).await;
    namespace.wrap_snapshots().await;

    // This keeps the waiter's session open, whose end would remove the entry too. Both locks have the default lease,
    // because a caller with a longer one waits in another session.
    let _other = waiter.mutex("other").lock().await.unwrap();

    for code in CODES {
        note!("SQLSTATE {code}");
        let guard = lock(&holder, code).await;
        let is_second_in_queue = format!(
            "reader = (SELECT session FROM lockkeeper.entry WHERE name = '{code}' ORDER BY position OFFSET 1 LIMIT 1)"
        );
        namespace.fail_snapshots(1, &is_second_in_queue, code).await;

        // The waiter gives up when it gets the error, or else once it has retried.
        let wanted = waiter.mutex(code);
        tokio::select! {
            result = wanted.lock() => assert!(result.unwrap_err().to_string().contains("planted")),
            () = namespace.wait_for_rows("SELECT last_value > 1 FROM lockkeeper.calls", &["t"]) => {}
        }
        guard.unlock().await.unwrap();

        namespace.wait_for_cleanup(code).await;
    }
}

#[test(stores, multi_thread)]
async fn a_count_down_that_has_counted_does_not_deny_it() {
    let namespace = namespace().await;
    let latch = quiet(&namespace.url()).await.latch("l");
    latch.try_set_count(5).await.unwrap();
    namespace.wrap_snapshots().await;

    // The call first reads the count, and then writes it.
    namespace.fail_snapshots(2, "true", "42501").await;
    let result = latch.count_down().await;

    assert_eq!(latch.count().await.unwrap(), 4);
    assert_eq!(result.unwrap_err().effect(), Effect::Possible);
}

/// PgDog and PgCat reply with the first code while they have no server.
#[test(stores, multi_thread)]
async fn a_system_error_is_an_outage() {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.url()).await;
    let every_other_insert_fails = "CREATE SEQUENCE lockkeeper.calls;
        CREATE FUNCTION lockkeeper.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.name LIKE '58%' THEN
                IF nextval('lockkeeper.calls') % 2 = 1 THEN
                    RAISE 'planted' USING ERRCODE = NEW.name;
                END IF;
            END IF;
            RETURN NEW;
        END $$;
        CREATE TRIGGER fail BEFORE INSERT ON lockkeeper.entry FOR EACH ROW EXECUTE FUNCTION lockkeeper.fail()";
    namespace.sql(every_other_insert_fails).await;

    for code in ["58000", "58030", "58P01"] {
        lock(&keeper, code).await.unlock().await.unwrap();
    }

    namespace
        .wait_for_rows("SELECT last_value FROM lockkeeper.calls", &["6"])
        .await;
}

#[test(stores, multi_thread)]
async fn a_denial_before_the_commit_has_no_effect() {
    let namespace = namespace().await;
    let keeper = quiet(&namespace.url()).await;
    let denial = "CREATE FUNCTION lockkeeper.deny() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN RAISE insufficient_privilege; END';
        CREATE TRIGGER deny BEFORE INSERT ON lockkeeper.entry EXECUTE FUNCTION lockkeeper.deny()";
    namespace.sql(denial).await;

    let error = mutex(&keeper, "a").lock().await.unwrap_err();

    assert_eq!(error.effect(), Effect::None, "{error:?}");
}
