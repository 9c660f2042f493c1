//! The stock on a server: a hash that any number of processes share.

use super::connection::{ReconnectingConnection, Script, StockRequest, decode};
use super::{Sale, Stock, StockReading};
use crate::error::SaleError;
use crate::server::Server;
use redis::Pipeline;
use redis::aio::MultiplexedConnection;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Lifetime of the stock's key, in case the program is killed before it deletes it.
const KEY_TTL: Duration = Duration::from_mins(15);
/// Each `WATCH` needs a dedicated connection. Buyers beyond this limit wait for one.
const MAX_WATCH_CONNECTIONS: usize = 64;

static READ: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/read.lua")));
static RECORD: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/record.lua")));
static RELEASE: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/release.lua")));

/// A stock on a server.
#[derive(Clone, Debug)]
pub(crate) struct RedisStock(Arc<RedisStockInner>);

#[derive(Debug)]
struct RedisStockInner {
    connection: ReconnectingConnection,
    stock: String,
    lock: String,
    idle: Mutex<Vec<MultiplexedConnection>>,
    permits: Arc<Semaphore>,
}

/// A connection with an active `WATCH`. Dropping it returns the connection to the pool.
#[derive(Debug)]
pub(crate) struct ConnectionWatch {
    connection: Option<MultiplexedConnection>,
    shared: Arc<RedisStockInner>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for ConnectionWatch {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.shared.idle().push(connection);
        }
    }
}

impl RedisStockInner {
    fn idle(&self) -> MutexGuard<'_, Vec<MultiplexedConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RedisStock {
    /// Creates a client for the stock whose keys begin with `prefix`.
    pub(crate) fn new(server: &Server, prefix: &str) -> Result<Self, SaleError> {
        Ok(Self(Arc::new(RedisStockInner {
            connection: ReconnectingConnection::new(server)?,
            stock: format!("{prefix}:stock"),
            lock: format!("{prefix}:spin"),
            idle: Mutex::new(Vec::new()),
            permits: Arc::new(Semaphore::new(MAX_WATCH_CONNECTIONS)),
        })))
    }

    /// Checks that the server is reachable, without retries.
    pub(crate) async fn check_connection(&self) -> Result<(), SaleError> {
        self.0.connection.connect().await.map(drop)
    }

    /// Opens the connections for `WATCH` in advance, so that connecting does not count as waiting.
    pub(crate) async fn open_watch_connections(&self, buyers: u64) -> Result<(), SaleError> {
        for _ in (0..buyers).take(MAX_WATCH_CONNECTIONS) {
            let connection = self.0.connection.connect().await?;
            self.0.idle().push(connection);
        }
        Ok(())
    }

    /// Stores the initial number of tickets.
    pub(crate) async fn fill(&self, left: u64) -> Result<(), SaleError> {
        let mut commands = Pipeline::new();
        commands.hset(&self.0.stock, "left", left).ignore();
        self.expiring(&mut commands);
        self.query(commands).await.map(drop)
    }

    /// Extends the stock's expiry.
    pub(crate) async fn extend_expiry(&self) -> Result<(), SaleError> {
        let mut commands = Pipeline::new();
        self.expiring(&mut commands);
        self.query(commands).await.map(drop)
    }

    /// Tickets left.
    pub(crate) async fn left(&self) -> Result<u64, SaleError> {
        let mut commands = Pipeline::new();
        commands.hget(&self.0.stock, "left");
        let (left,): (Option<u64>,) = decode(self.query(commands).await?)?;
        left.ok_or(SaleError::Gone)
    }

    /// Deletes the stock's keys and the keys in `also`.
    pub(crate) async fn remove(&self, also: &[String]) -> Result<(), SaleError> {
        let mut commands = Pipeline::new();
        commands.del(&[&self.0.stock, &self.0.lock]).ignore();
        commands.del(also).ignore();
        self.query(commands).await.map(drop)
    }

    fn expiring(&self, commands: &mut Pipeline) {
        commands
            .cmd("PEXPIRE")
            .arg(&self.0.stock)
            .arg(KEY_TTL.as_millis().to_string())
            .ignore();
    }

    async fn query(&self, commands: Pipeline) -> Result<redis::Value, SaleError> {
        self.0.connection.query(&StockRequest::Commands(commands), None).await
    }

    fn reading(&self, buyer: &str, commands: &mut Pipeline) {
        commands.cmd("HMGET").arg(&self.0.stock).arg("left").arg(buyer);
    }
}

fn reading((left, last): (Option<u64>, Option<u64>)) -> Result<StockReading, SaleError> {
    Ok(StockReading {
        left: left.ok_or(SaleError::Gone)?,
        last: last.unwrap_or(0),
    })
}

impl Stock for RedisStock {
    type Watch = ConnectionWatch;

    async fn read(&self, buyer: &str, token: u64, until: Option<Instant>) -> Result<Option<StockReading>, SaleError> {
        if token == 0 {
            let mut commands = Pipeline::new();
            self.reading(buyer, &mut commands);
            let (values,) = decode(
                self.0
                    .connection
                    .query(&StockRequest::Commands(commands), until)
                    .await?,
            )?;
            return reading(values).map(Some);
        }

        let arguments = vec![token.to_string(), buyer.to_owned()];
        let request = StockRequest::Script(&READ, &self.0.stock, arguments);
        let values: Option<Vec<u64>> = decode(self.0.connection.query(&request, until).await?)?;
        match values.ok_or(SaleError::Gone)?.as_slice() {
            &[left, last] => Ok(Some(StockReading { left, last })),
            _ => Ok(None),
        }
    }

    async fn overwrite(&self, left: u64) -> Result<(), SaleError> {
        let mut commands = Pipeline::new();
        commands.hset(&self.0.stock, "left", left).ignore();
        // A delayed request could recreate the key, so it must set the expiry too.
        self.expiring(&mut commands);
        self.query(commands).await.map(drop)
    }

    async fn record(&self, sale: &Sale<'_>, until: Option<Instant>) -> Result<bool, SaleError> {
        let arguments = vec![
            sale.left.to_string(),
            sale.buyer.to_owned(),
            sale.number.to_string(),
            sale.previous.to_string(),
            sale.token.to_string(),
        ];
        let request = StockRequest::Script(&RECORD, &self.0.stock, arguments);
        let recorded: Option<u8> = decode(self.0.connection.query(&request, until).await?)?;
        Ok(recorded.ok_or(SaleError::Gone)? == 1)
    }

    async fn watch(&self, buyer: &str) -> Result<(StockReading, ConnectionWatch), SaleError> {
        let permits = Arc::clone(&self.0.permits);
        let permit = permits.acquire_owned().await;
        let permit = permit.map_err(|closed| SaleError::Refused(closed.to_string()))?;

        let idle = self.0.idle().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.0.connection.connect().await?,
        };

        let mut commands = Pipeline::new();
        // An abandoned `WATCH` on this connection must not fail the new transaction.
        commands.cmd("UNWATCH").ignore();
        commands.cmd("WATCH").arg(&self.0.stock).ignore();
        self.reading(buyer, &mut commands);
        let request = StockRequest::Commands(commands);
        let (values,) = decode(self.0.connection.send_over(&mut connection, &request).await?)?;

        let watch = ConnectionWatch {
            connection: Some(connection),
            shared: Arc::clone(&self.0),
            _permit: permit,
        };
        Ok((reading(values)?, watch))
    }

    async fn commit(&self, mut watch: ConnectionWatch, sale: &Sale<'_>) -> Result<bool, SaleError> {
        let mut commands = Pipeline::new();
        commands.atomic();
        commands
            .cmd("HSET")
            .arg(&self.0.stock)
            .arg("left")
            .arg(sale.left)
            .arg(sale.buyer)
            .arg(sale.number)
            .ignore();
        let request = StockRequest::Commands(commands);

        // After an error the connection's state is unknown, so it does not return to the pool.
        let Some(mut connection) = watch.connection.take() else {
            return Ok(false);
        };
        let written: Option<()> = decode(self.0.connection.send_over(&mut connection, &request).await?)?;
        watch.connection = Some(connection);
        Ok(written.is_some())
    }

    async fn try_lock(&self, value: &str, ttl: Duration) -> Result<bool, SaleError> {
        let mut commands = Pipeline::new();
        commands
            .cmd("SET")
            .arg(&self.0.lock)
            .arg(value)
            .arg("NX")
            .arg("PX")
            .arg(ttl.as_millis().to_string());

        // An earlier attempt whose reply was lost may have acquired the lock already.
        commands.cmd("GET").arg(&self.0.lock);
        let (_, holder): (redis::Value, Option<String>) = decode(self.query(commands).await?)?;
        Ok(holder.as_deref() == Some(value))
    }

    async fn unlock(&self, value: &str, until: Option<Instant>) -> Result<(), SaleError> {
        let request = StockRequest::Script(&RELEASE, &self.0.lock, vec![value.to_owned()]);
        self.0.connection.query(&request, until).await.map(drop)
    }

    fn round_trips(&self) -> u64 {
        self.0.connection.trips()
    }
}
