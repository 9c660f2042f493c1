//! The two usual locks on PostgreSQL: advisory locks, and a row with a lease, as ShedLock keeps it.
//!
//! It also has the transaction that a holder of any lock may run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, NoTls, Statement};

use crate::load::TRANSACTION_MS;

/// Ends a URL that leads through a pooler, where statements cannot be prepared. Lockkeeper ignores it.
pub(crate) const POOLED: &str = "?pgbouncer=true";

pub(crate) const TABLES: &str = "
    CREATE TABLE lease (name text PRIMARY KEY, until timestamptz NOT NULL, holder integer NOT NULL);
    CREATE TABLE sales AS SELECT 0 AS sold";

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The statements that first acquire a name, acquire it again, and release it. Each yields a row on success.
type Statements = [&'static str; 3];

// Indices into `Statements`.
const FIRST_ACQUIRE: usize = 0;
const ACQUIRE_AGAIN: usize = 1;
const RELEASE: usize = 2;

const ADVISORY: Statements = [
    "SELECT pg_advisory_lock(hashtextextended($1, 0))",
    "SELECT pg_advisory_lock(hashtextextended($1, 0))",
    "SELECT WHERE pg_advisory_unlock(hashtextextended($1, 0))",
];

const LEASE_ROW: Statements = [
    "INSERT INTO lease VALUES ($1, now() + '30s', pg_backend_pid()) ON CONFLICT (name) \
     DO UPDATE SET until = excluded.until, holder = excluded.holder WHERE lease.until <= now() RETURNING 1",
    "UPDATE lease SET until = now() + '30s', holder = pg_backend_pid() WHERE name = $1 AND until <= now() RETURNING 1",
    "UPDATE lease SET until = now() WHERE name = $1 RETURNING 1",
];

/// A pool that grows to one connection for each task.
#[derive(Debug)]
pub(crate) struct Pool {
    url: String,
    statements: Statements,
    idle: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
struct Connection {
    client: Client,
    /// Empty behind a pooler.
    prepared: Vec<Statement>,
}

/// The handle of one name.
#[derive(Debug)]
pub(crate) struct SqlLock {
    pool: Arc<Pool>,
    name: String,
    has_row: AtomicBool,
}

pub(crate) async fn connect(url: &str) -> Client {
    let config: Config = url.trim_end_matches(POOLED).parse().expect("a URL");
    let stream = TcpStream::connect(("127.0.0.1", config.get_ports()[0])).await;
    let stream = stream.expect("the server listens");
    stream.set_nodelay(true).expect("the socket is open");

    let (client, driver) = config.connect_raw(stream, NoTls).await.expect("the server answers");
    tokio::spawn(driver);
    client
}

/// Updates a row, sleeps for a random one of [`TRANSACTION_MS`], and commits.
pub(crate) async fn run_transaction(client: &Client) {
    let sleep_ms = fastrand::u32(TRANSACTION_MS);
    let transaction = format!("BEGIN; UPDATE sales SET sold = sold + 1; SELECT pg_sleep({sleep_ms} / 1000.0); COMMIT");
    client.batch_execute(&transaction).await.expect("the server answers");
}

impl Pool {
    pub(crate) fn new(is_advisory: bool, url: &str) -> Arc<Self> {
        Arc::new(Self {
            url: url.to_owned(),
            statements: if is_advisory { ADVISORY } else { LEASE_ROW },
            idle: Mutex::default(),
        })
    }

    pub(crate) fn lock(self: &Arc<Self>, name: String) -> SqlLock {
        SqlLock {
            pool: Arc::clone(self),
            name,
            has_row: AtomicBool::new(false),
        }
    }

    async fn check_out(&self) -> Connection {
        if let Some(connection) = self.idle.lock().expect("no panic").pop() {
            return connection;
        }

        let client = connect(&self.url).await;
        let mut prepared = Vec::new();
        if !self.url.ends_with(POOLED) {
            for statement in self.statements {
                prepared.push(client.prepare(statement).await.expect("the statement is valid"));
            }
        }
        Connection { client, prepared }
    }
}

impl SqlLock {
    /// Acquires the lock, runs `section`, and releases the lock.
    pub(crate) async fn hold_during(&self, section: impl Future<Output = ()>) {
        let connection = self.pool.check_out().await;
        while !self.run(&connection, self.next_acquire()).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        section.await;

        assert!(self.run(&connection, RELEASE).await, "the lock is released");
        self.pool.idle.lock().expect("no panic").push(connection);
    }

    /// An upsert locks the row and flushes even if the lock is busy, so only the first attempt is an upsert.
    fn next_acquire(&self) -> usize {
        let has_row = self.has_row.swap(true, Ordering::Relaxed);
        if has_row { ACQUIRE_AGAIN } else { FIRST_ACQUIRE }
    }

    async fn run(&self, Connection { client, prepared }: &Connection, index: usize) -> bool {
        let rows = match prepared.get(index) {
            Some(statement) => client.query(statement, &[&self.name]).await,
            None => {
                client
                    .query_typed(self.pool.statements[index], &[(&self.name, Type::TEXT)])
                    .await
            }
        };
        !rows.expect("the server answers").is_empty()
    }
}
