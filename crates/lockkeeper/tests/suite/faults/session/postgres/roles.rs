//! A fixture: a PostgreSQL server for one test, with the roles that typically share an application's database.

use std::net::SocketAddr;

use lockkeeper::{Error, Keeper, MutexGuard};
use lockkeeper_testkit::{PostgresBuilder, PostgresServer, SqlClient, wait_until};

use super::{LONG_TIMEOUT, mutex, try_connect};

pub(super) const SUPERUSER: &str = "postgres";
/// Owns the database.
pub(super) const OWNER: &str = "app";
/// May create schemas, and objects in `public`.
pub(super) const TENANT: &str = "tenant";
/// May read every table, and nothing else.
pub(super) const READER: &str = "analyst";

pub(super) struct Database {
    pub(super) server: PostgresServer,
    /// A connection of the superuser, which later settings of the database do not affect.
    pub(super) admin: SqlClient,
}

impl Database {
    pub(super) async fn start() -> Self {
        Self::on(PostgresServer::builder()).await
    }

    pub(super) async fn on(builder: PostgresBuilder) -> Self {
        let server = builder.setting("autovacuum", "off").start().await;
        let admin = server.client().await;
        let roles = format!(
            "CREATE ROLE {OWNER} LOGIN; CREATE ROLE {TENANT} LOGIN; CREATE ROLE {READER} LOGIN IN ROLE pg_read_all_data;
            ALTER DATABASE postgres OWNER TO {OWNER};
            GRANT CREATE ON DATABASE postgres TO {TENANT}; GRANT CREATE ON SCHEMA public TO {TENANT}"
        );
        admin.sql(&roles).await;
        Self { server, admin }
    }

    pub(super) fn url(&self, role: &str) -> String {
        url_for(role, self.server.address())
    }

    pub(super) async fn keeper(&self, role: &str) -> Keeper {
        try_connect(&self.url(role)).await.unwrap()
    }

    pub(super) async fn sql_as(&self, role: &str, statements: &str) -> Vec<String> {
        let all = format!("SET SESSION AUTHORIZATION {role}; {statements}; RESET SESSION AUTHORIZATION");
        self.admin.sql(&all).await
    }

    /// Locks with a new keeper. An error may also come from connecting.
    pub(super) async fn lock_as(&self, role: &str, name: &str) -> Result<MutexGuard, Error> {
        mutex(&try_connect(&self.url(role)).await?, name).lock().await
    }

    pub(super) async fn has_schema(&self) -> bool {
        self.admin.sql("SELECT to_regnamespace('lockkeeper')").await != [""]
    }

    /// Waits until only [`admin`](Self::admin) is connected. The other backends have then reported their statistics.
    pub(super) async fn wait_for_no_clients(&self) {
        let others = "SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        let have_ended = async || self.admin.sql(others).await.is_empty();
        wait_until("the end of all connections", LONG_TIMEOUT, have_ended).await;
    }
}

pub(super) fn url_for(role: &str, address: SocketAddr) -> String {
    format!("postgres://{role}@{address}/postgres")
}

/// Whether "a" is held, according to an inspection and to a scan.
pub(super) async fn look(keeper: &Keeper) -> [Result<bool, Error>; 2] {
    let scanned = keeper.scan("a*").unwrap().next().await;
    [
        keeper.inspect("a").await.map(|found| found.is_held()),
        scanned.map(|first| first.is_some_and(|found| found.is_held())),
    ]
}

/// Like [`look`], with a new keeper.
pub(super) async fn look_at(url: &str) -> [Result<bool, Error>; 2] {
    match try_connect(url).await {
        Ok(keeper) => look(&keeper).await,
        Err(error) => [Err(error.clone()), Err(error)],
    }
}

pub(super) const HELD: [bool; 2] = [true; 2];
pub(super) const FREE: [bool; 2] = [false; 2];
