//! Writes that count only when replicas have them too.
//!
//! `WAIT` tells how many replicas have everything that was written up to the command before it *on the same connection*, and it
//! holds up that connection until then. So each such write has a connection for itself while it waits, and all other
//! traffic goes on. How many replicas are wanted is configured: those that happen to be connected say nothing about those
//! that a failover can promote.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::keeper_ended;
use super::pool::Pool;
use super::refusal::server_refused;
use super::reply::number;
use super::server::Server;
use crate::engine::{Cause, StepError};

/// How many acquires may wait for replicas at the same time; further ones wait for their turn.
const ACQUIRES: usize = 16;

/// How many batches of renewals may. They have connections of their own, so that no acquire delays a renewal.
const RENEWALS: usize = 4;

/// The connections of one keeper on which writes wait for replicas.
#[derive(Debug)]
pub(super) struct Confirming {
    pool: Arc<Pool>,
    acquires: Arc<Semaphore>,
    renewals: Arc<Semaphore>,
    wanted: u32,
    limit: Duration,
}

/// What a connection is wanted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Acquire,
    Renewal,
}

impl Confirming {
    /// `None` if no replica is to confirm anything.
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle) -> Option<Arc<Self>> {
        (server.config.replicas > 0).then(|| {
            Arc::new(Self {
                pool: Arc::new(Pool::new(server, keeper, ACQUIRES)),
                acquires: Arc::new(Semaphore::new(ACQUIRES)),
                renewals: Arc::new(Semaphore::new(RENEWALS)),
                wanted: server.config.replicas,
                limit: server.config.replica_limit,
            })
        })
    }

    /// A connection on which nothing is under way, if it can be had in time.
    pub(super) async fn lend(&self, purpose: Purpose, until: Instant) -> Result<ConfirmingCheckout, StepError> {
        let began = Instant::now();
        let room = match purpose {
            Purpose::Acquire => &self.acquires,
            Purpose::Renewal => &self.renewals,
        };
        let lending = async {
            let permit = Arc::clone(room).acquire_owned().await;
            let permit = permit.map_err(|_| keeper_ended())?;
            let connection = match self.pool.take() {
                Some(connection) => connection,
                None => self.pool.open().await?,
            };
            Ok(self.checkout(connection, Some(permit)))
        };
        timeout_at(until, lending).await.unwrap_or_else(|_| {
            let missing = "free connection on which replicas could confirm";
            Err(StepError::none(Cause::NoReply(missing, began.elapsed())))
        })
    }

    /// Opens a connection beside a silent one. Idle connections are closed, since they may be just as dead.
    pub(super) async fn lend_another(&self, until: Instant) -> Result<ConfirmingCheckout, StepError> {
        self.pool.clear();
        let began = Instant::now();
        match timeout_at(until, self.pool.open()).await {
            Ok(connection) => Ok(self.checkout(connection?, None)),
            Err(_) => Err(StepError::none(Cause::NoReply("connection", began.elapsed()))),
        }
    }

    fn checkout(&self, connection: Connection, permit: Option<OwnedSemaphorePermit>) -> ConfirmingCheckout {
        ConfirmingCheckout {
            connection,
            pool: Arc::clone(&self.pool),
            wanted: self.wanted,
            limit: self.limit,
            _permit: permit,
        }
    }
}

/// A connection that was lent to one caller. Dropped, it is closed: something may still be under way on it.
#[derive(Debug)]
pub(super) struct ConfirmingCheckout {
    connection: Connection,
    pool: Arc<Pool>,
    wanted: u32,
    limit: Duration,
    _permit: Option<OwnedSemaphorePermit>,
}

impl ConfirmingCheckout {
    /// Its caller is done. What had no answer may still hold it up: then it is closed.
    pub(super) fn give_back(self, unanswered: bool) {
        if !unanswered {
            self.pool.put_back(self.connection);
        }
    }

    /// The command that waits for the replicas, so that its answer comes before `until`.
    pub(super) fn wait(&self, until: Instant) -> Cmd {
        let left = until.saturating_duration_since(Instant::now());
        let limit = self.limit.min(left - left / 8);
        let mut command = redis::cmd("WAIT");
        // Zero would mean for ever.
        command
            .arg(self.wanted)
            .arg(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).max(1));
        command
    }

    /// What its answer means; nothing if enough replicas have confirmed.
    pub(super) fn missing(&self, answer: &Value) -> Option<StepError> {
        if let Value::ServerError(error) = answer {
            return Some(StepError::possible(
                server_refused(&self.pool.server().config, error).cause,
            ));
        }
        let confirmed = number(answer).and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
        (confirmed < self.wanted).then(|| {
            StepError::possible(Cause::Unconfirmed {
                confirmed,
                wanted: self.wanted,
            })
        })
    }
}

impl Deref for ConfirmingCheckout {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}
