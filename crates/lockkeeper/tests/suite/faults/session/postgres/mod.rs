//! Tests that apply only to PostgreSQL: commits that may be lost, sessions that the keepers expire, and the ways to
//! connect.

mod access;
mod busy;
mod commits;
mod costs;
mod crashes;
mod doctor;
mod effects;
mod expiry;
mod failover;
mod fence;
mod installing;
mod jobs;
mod locked_tables;
mod logical_replication;
mod looking;
mod pgpool;
mod roles;
mod rotation;
mod schema;
mod standbys;
mod teams;
mod temporary_users;
mod tenants;
mod watches;

use std::fmt::Debug;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, Mutex, MutexGuard, Refusal};
use lockkeeper_testkit::{SqlClient, wait_until, with_parameters};

use super::{LONG_TIMEOUT, enqueue};
use crate::fixture::{HOUR, RelayedNamespace, SessionStore};

async fn namespace() -> RelayedNamespace {
    RelayedNamespace::on(SessionStore::Postgres).await
}

async fn try_connect(url: &str) -> Result<Keeper, Error> {
    Keeper::connect(&with_parameters(url, "connect-timeout=20s")).await
}

/// A keeper that has locked once, so that the schema and its session exist.
async fn try_start(url: &str) -> Result<Keeper, Error> {
    let keeper = try_connect(url).await?;
    let name = format!("start {}", fastrand::u64(..));
    mutex(&keeper, &name).lock().await?.unlock().await?;
    Ok(keeper)
}

/// A [started](try_start) keeper. The session of its [`mutex`] sends no heartbeat during a test.
async fn quiet(url: &str) -> Keeper {
    try_start(url).await.unwrap()
}

/// The hold of a new keeper, in a session with a timeout of `seconds`.
///
/// The hold is extended far beyond that, so its deadline is the session's, which only the heartbeats move.
async fn beating(url: &str, name: &str, seconds: u64) -> MutexGuard {
    let lease = Lease::fixed(Duration::from_secs(seconds));
    let guard = mutex(&try_connect(url).await.unwrap(), name)
        .lease(lease)
        .lock()
        .await
        .unwrap();
    guard.extend(HOUR).await.unwrap();
    guard
}

/// A mutex whose lease and session outlast any test.
fn mutex(keeper: &Keeper, name: &str) -> Mutex {
    keeper.mutex(name).lease(Lease::renewed(HOUR)).max_wait(LONG_TIMEOUT)
}

async fn lock(keeper: &Keeper, name: &str) -> MutexGuard {
    mutex(keeper, name).lock().await.unwrap()
}

/// Tries the lock until the server answers, because the first attempt may use a connection that has broken.
async fn is_busy(keeper: &Keeper, name: &str) -> bool {
    wait_until("an answer", LONG_TIMEOUT, async || {
        match mutex(keeper, name).try_lock().await {
            Ok(guard) => guard.unlock().await.map(|_| false),
            Err(Error::Busy { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    })
    .await
}

/// Waits until the time that remains of a hold rises.
async fn wait_for_heartbeat(guard: &MutexGuard) {
    let mut least = guard.remaining();
    wait_until("a heartbeat", LONG_TIMEOUT, async || {
        least = least.min(guard.remaining());
        guard.remaining() > least + Duration::from_millis(100)
    })
    .await;
}

#[track_caller]
fn assert_refused<T: Debug>(result: Result<T, Error>, expected: Refusal, advice: &str) {
    let is_expected = |error: &Error| {
        matches!(error, Error::Refused { refusal, .. } if *refusal == expected) && error.to_string().contains(advice)
    };
    assert!(result.as_ref().is_err_and(is_expected), "{result:?}");
}

impl RelayedNamespace {
    /// A query for `columns` of those connections of the namespace's keepers that meet a condition.
    fn backends(&self, columns: &str, condition: &str) -> String {
        let name = &self.root;
        format!("SELECT {columns} FROM pg_stat_activity WHERE application_name = '{name}' AND {condition}")
    }

    /// Installs the schema with a spy, which shows in `pg_locks` whether a connection listened during its last call.
    ///
    /// The spy replaces a function that the procedures call. It holds an advisory lock while the connection listens.
    async fn spy_on_listeners(&self) {
        self.postgres()
            .sql(&lockkeeper::postgres::schema(&self.root).unwrap())
            .await;
        self.sql(
            "CREATE OR REPLACE FUNCTION lockkeeper.is_isolated() RETURNS boolean LANGUAGE sql AS $$
                SELECT CASE WHEN EXISTS (SELECT FROM pg_listening_channels())
                    THEN pg_advisory_lock_shared(1, 1) ELSE pg_advisory_unlock_all() END;
                SELECT true
            $$",
        )
        .await;
    }

    /// A query for the number of the namespace's connections that listen. It needs the [spy](Self::spy_on_listeners).
    fn listeners(&self) -> String {
        self.backends(
            "count(*)",
            "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2)",
        )
    }

    async fn wait_for_rows(&self, query: &str, expected: &[&str]) {
        self.postgres().wait_for_rows(&self.localized(query), expected).await;
    }

    async fn wait_for_blocked_backends(&self, count: usize) {
        let query = self.backends(&format!("count(*) >= {count}"), "wait_event_type = 'Lock'");
        self.wait_for_rows(&query, &["t"]).await;
    }

    /// Stops each transaction that inserts into or updates `table`, until the returned client is dropped.
    ///
    /// A trigger waits for an advisory lock, which that client holds.
    async fn stall_writes(&self, table: &str) -> SqlClient {
        let client = self.postgres().client().await;
        let key = format!("hashtext('{}')", self.root);
        let statements = format!(
            "CREATE FUNCTION lockkeeper.stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
                AS 'BEGIN PERFORM pg_advisory_xact_lock_shared({}); RETURN NULL; END';
            CREATE TRIGGER stall BEFORE INSERT OR UPDATE ON lockkeeper.{table} EXECUTE FUNCTION lockkeeper.stall();
            SELECT pg_advisory_lock({key})",
            key.replace('\'', "''")
        );
        client.sql(&self.localized(&statements)).await;
        client
    }
}
