//! The SQL function `fence(name, token, idle_timeout_ms)`, in the user's own transactions.
//!
//! It fails if a higher token has committed for the name. `prune_fence` deletes the rows of unused names, and keeps
//! the highest deleted token as a *floor* for all names without a row. Only tokens that are past times are pruned.

use std::fmt::Display;

use futures_util::future::join_all;
use lockkeeper::postgres::{is_stale, schema};
use lockkeeper_testkit::SqlClient;

use super::namespace;
use crate::fixture::{RelayedNamespace, soon};

/// The SQLSTATE of a stale token.
pub(super) const STALE: &str = "LK001";

/// The SQLSTATE of an invalid parameter value.
const INVALID_PARAMETER: &str = "22023";

/// The SQLSTATE of a serialization failure.
const SERIALIZATION_FAILURE: &str = "40001";

/// The SQLSTATE of an insufficient privilege.
const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// A token from the year 2020, in microseconds.
const OLD: i64 = 1_600_000_000_000_000;

/// Runs statements in a transaction that is fenced for the name "a". The error is the SQLSTATE.
pub(super) async fn fenced(client: &SqlClient, schema: &str, token: impl Display, work: &str) -> Result<(), String> {
    attempt(client, &format!("SELECT {schema}.fence('a', {token}); {work}")).await
}

async fn attempt(client: &SqlClient, statements: &str) -> Result<(), String> {
    client.try_sql(statements).await.map(drop).map_err(|error| error.code)
}

/// A schema that no keeper uses, as for locks on another store, with a table of the user.
async fn installed() -> RelayedNamespace {
    let namespace = namespace().await;
    namespace.postgres().sql(&schema(&namespace.root).unwrap()).await;
    namespace
        .sql("CREATE TABLE lockkeeper.writes (token bigint, earlier bigint)")
        .await;
    namespace
}

async fn connect(namespace: &RelayedNamespace) -> SqlClient {
    let client = namespace.postgres().client().await;
    let name = &namespace.root;
    client
        .sql(&format!("SET search_path = {name}; SET application_name = {name}"))
        .await;
    client
}

#[test(wire, multi_thread)]
async fn a_lower_token_is_refused_once_a_higher_one_has_committed() {
    let client = connect(&installed().await).await;
    client.sql("BEGIN; SELECT fence('a', 9); ROLLBACK").await;
    client.sql("SELECT fence('a', 5), fence('a', 5), fence('b', 1)").await;

    let code = attempt(&client, "SELECT fence('a', 4)").await.unwrap_err();
    assert!(is_stale(&code), "{code}");

    for arguments in ["NULL, 6", "'a', 6, 0", "'a', 6, NULL"] {
        let result = attempt(&client, &format!("SELECT fence({arguments})")).await;
        assert_eq!(result, Err(INVALID_PARAMETER.to_owned()), "{arguments}");
    }
}

/// A constant would pass again and again, and a huge number would block the name for good.
#[test(wire, multi_thread)]
async fn a_value_that_cannot_be_a_token_is_rejected() {
    let client = connect(&installed().await).await;

    // A token lies between 1 and 2^53 - 1.
    for value in ["NULL", "0", "-1", "9007199254740992", "9223372036854775807"] {
        let error = client
            .try_sql(&format!("SELECT fence('a', {value})"))
            .await
            .unwrap_err();
        assert_eq!(error.code, INVALID_PARAMETER, "{error:?}");
        assert!(
            error.message.contains(&format!("{value} is not a fencing token")),
            "{error:?}"
        );
    }

    client.sql("SELECT fence('a', 1), fence('a', 9007199254740991)").await;
}

#[test(stores, multi_thread)]
async fn a_successor_waits_for_the_open_transaction() {
    let namespace = installed().await;
    let first = connect(&namespace).await;
    let second = connect(&namespace).await;

    // Each row has the first transaction's token, and the successor's isolation level and result. Above READ COMMITTED,
    // the successor's snapshot lacks the first one's writes, so it must start again.
    let cases = [
        (1, "READ COMMITTED", Ok(())),
        (3, "REPEATABLE READ", Err(SERIALIZATION_FAILURE.to_owned())),
    ];
    for (token, level, expected) in cases {
        first.sql(&format!("BEGIN; SELECT fence('a', {token})")).await;
        let next = format!("SET TRANSACTION ISOLATION LEVEL {level}; SELECT fence('a', {token} + 1)");

        let commit_first = async {
            soon("the wait", namespace.wait_for_blocked_backends(1)).await;
            first.sql("COMMIT").await
        };
        let (result, _) = tokio::join!(attempt(&second, &next), commit_first);

        assert_eq!(result, expected);
    }
}

/// Each transaction counts the earlier ones, and pauses before it writes. All writers use the same tokens.
#[test(stores, multi_thread)]
async fn fenced_transactions_never_overlap_and_commit_in_token_order() {
    let namespace = installed().await;

    let write_all = async |_| {
        let client = connect(&namespace).await;
        for token in 1..=25 {
            // untimed: the pause only gives a second transaction the time to overlap.
            let pause = "pg_sleep(0.002)";
            let write = format!("INSERT INTO writes SELECT {token}, (SELECT count(*) FROM writes) FROM {pause}");
            let result = fenced(&client, &namespace.root, token, &write).await;
            assert!(result.as_ref().err().is_none_or(|code| code == STALE), "{result:?}");
        }
    };
    join_all((0..4).map(write_all)).await;

    // Each token has written, no two writes have counted the same predecessors, and their order is that of the tokens.
    let writes = "SELECT count(*) >= 25, count(DISTINCT earlier) = count(*),
        array_agg(token ORDER BY earlier) = array_agg(token ORDER BY token) FROM lockkeeper.writes";
    assert_eq!(namespace.sql(writes).await, ["t|t|t"], "an overlap or a lower token");
}

#[test(stores, multi_thread)]
async fn an_idle_transaction_is_ended_and_commits_nothing() {
    let namespace = installed().await;
    let frozen = connect(&namespace).await;
    let successor = connect(&namespace).await;

    // This transaction may be idle for 200 ms.
    frozen
        .sql("BEGIN; SELECT fence('a', 1, 200); INSERT INTO writes VALUES (1)")
        .await;
    soon(
        "the successor",
        successor.sql("SELECT fence('a', 2); INSERT INTO writes VALUES (2)"),
    )
    .await;

    assert!(frozen.try_sql("COMMIT").await.is_err());
    assert_eq!(successor.sql("SELECT token FROM writes").await, ["2"]);
}

#[test(stores, multi_thread)]
async fn the_idle_timeout_is_never_loosened_and_ends_with_the_transaction() {
    let client = connect(&installed().await).await;
    let timeout = "idle_in_transaction_session_timeout";

    // Each row has the connection's own timeout, the argument in milliseconds (default 30 s), and the one that applies.
    for (own, third_argument, expected) in [("0", "", "30s"), ("1min", ", 40000", "40s"), ("20s", "", "20s")] {
        client.sql(&format!("SET {timeout} = '{own}'")).await;
        let during = client
            .sql(&format!("SELECT fence('a', 1{third_argument}); SHOW {timeout}"))
            .await;
        assert_eq!(during[1], expected);
        assert_eq!(client.sql(&format!("SHOW {timeout}")).await, [own]);
    }
}

/// One huge token would block a name, so not every role may call it.
#[test(stores, multi_thread)]
async fn a_role_needs_only_the_right_to_call_it() {
    let namespace = installed().await;
    let name = &namespace.root;
    let client = connect(&namespace).await;

    namespace
        .sql(&format!("CREATE ROLE {name}; GRANT USAGE ON SCHEMA {name} TO {name}"))
        .await;
    client.sql(&format!("SET ROLE {name}")).await;
    assert_eq!(
        fenced(&client, name, 1, "").await,
        Err(INSUFFICIENT_PRIVILEGE.to_owned())
    );

    namespace
        .sql(&format!("GRANT EXECUTE ON FUNCTION lockkeeper.fence TO {name}"))
        .await;
    assert_eq!(fenced(&client, name, 1, "").await, Ok(()));
}

#[test(stores, multi_thread)]
async fn pruning_lets_no_stale_token_pass() {
    let namespace = installed().await;
    let client = connect(&namespace).await;
    let early = connect(&namespace).await;

    // The snapshot of this transaction has neither the row nor the pruning.
    early.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;

    // Only "a" can be pruned. "counted" is no time, "huge" lies in the future, and "leader" is used again.
    let rows = format!(
        "SELECT fence('a', {OLD}), fence('counted', 7), fence('huge', {OLD} * 5), fence('leader', {OLD} - 9);
        UPDATE fence SET used_at = now() - interval '2 days'; SELECT fence('leader', {OLD} - 9)"
    );
    client.sql(&rows).await;

    assert_eq!(client.sql("SELECT prune_fence('1 day')").await, ["1"]);
    for client in [&client, &early] {
        let result = fenced(client, &namespace.root, OLD - 1, "").await;
        assert_eq!(result, Err(STALE.to_owned()), "a stale token");
    }

    // The floor is now `OLD`. It affects neither a name that still has its row, nor a token that is no time.
    let current =
        format!("SELECT fence('a', {OLD}), fence('leader', {OLD} - 9), fence('new', {OLD} + 1), fence('b', 1)");
    assert_eq!(attempt(&client, &current).await, Ok(()));
    assert_eq!(
        attempt(&client, "SELECT fence('counted', 6)").await,
        Err(STALE.to_owned())
    );
}

#[test(stores, multi_thread)]
async fn the_floor_outlives_its_sequence() {
    let client = connect(&installed().await).await;
    client.sql(&format!("SELECT fence('b', {OLD})")).await;
    assert_eq!(client.sql("SELECT prune_fence('0')").await, ["1"]);

    // The floor is stored in a sequence and in a row. The test resets the sequence, which logical replication does not
    // copy. A small token of another store gives "b" a row again, which must not exempt it from the floor.
    client.sql("SELECT setval('fence_floor', 1), fence('b', 5)").await;
    for name in ["a", "b"] {
        let result = attempt(&client, &format!("SELECT fence('{name}', {OLD} - 1)")).await;
        assert_eq!(result, Err(STALE.to_owned()), "a stale token");
    }
}
