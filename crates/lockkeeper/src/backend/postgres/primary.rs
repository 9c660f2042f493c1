//! Finds the primary among the hosts of a URL, and opens connections to it for the keeper's connection pool (`pool.rs`
//! in this folder).
//!
//! After a failover, the old primary may keep running, so two servers claim to be the primary. The old one still
//! accepts connections and serves reads. But it has lost its synchronous standby, so it cannot finish a flush. A failed
//! flush is the only sign by which a client can recognise it.
//!
//! The old primary's data is out of date, so a keeper should not mix the replies of the two. It therefore treats one
//! server as *current*: the one that has most recently accepted a new connection or flushed a heartbeat. Ordinary calls
//! use only that server, and the pool drops its idle connections to the other.
//!
//! The old primary can become current again, simply by accepting a new connection. Two rules limit the harm:
//!
//! - If a flush fails on the current server, the next search for the primary tries that server last.
//! - The pool keeps a connection whose latest heartbeat has succeeded, even if its server is not current
//!   (`PooledConnection::has_confirmed`).

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time;

use super::config::PostgresConfig;
use super::connection::{NotificationSink, PostgresConnection, ServerMode};
use crate::base::lock;
use crate::base::timeouts::{CONNECT_INTERVAL, MAX_REQUEST_TIMEOUT, connect_interval, hedge_delay};
use crate::connect::{HostAddress, HostSearch};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// Opens the connections of one keeper.
#[derive(Debug)]
pub(super) struct PrimarySearch {
    pub(super) config: Arc<PostgresConfig>,
    /// Counts the keeper's requests, for its statistics.
    pub(super) round_trips: AtomicU64,
    current: Mutex<Option<CurrentServer>>,
    last_failure: Mutex<Option<Cause>>,
    /// The connect interval of the shortest session so far.
    interval: Mutex<Duration>,
}

#[derive(Clone, Debug)]
struct CurrentServer {
    /// See [`PostgresConnection::started`].
    started: Option<u64>,
    address: Option<HostAddress>,
    has_failed_flush: bool,
}

impl PrimarySearch {
    pub(super) fn new(config: PostgresConfig) -> Self {
        Self {
            config: Arc::new(config),
            round_trips: AtomicU64::new(0),
            current: Mutex::default(),
            last_failure: Mutex::default(),
            interval: Mutex::new(CONNECT_INTERVAL),
        }
    }

    /// Retries a silent host often enough for a session with this timeout.
    pub(super) fn serve_session(&self, timeout: Duration) {
        let mut interval = lock(&self.interval);
        *interval = connect_interval(timeout).min(*interval);
    }

    /// Connects to a server that accepts writes.
    ///
    /// If there is none, it accepts a primary on which this login may only read, because that is enough for
    /// inspections. It never accepts a standby, which may lag behind and report a held lock as free.
    ///
    /// The connection passes its notifications to `sink`, if there is one.
    pub(super) async fn connect(&self, sink: Option<NotificationSink>) -> Result<PostgresConnection, StepError> {
        let current = lock(&self.current).clone();
        let session = &self.config.session;
        let address = current.as_ref().and_then(|server| server.address.as_ref());
        let has_failed_flush = current.as_ref().is_some_and(|server| server.has_failed_flush);

        // The search begins with the current server, unless a flush has failed there. It may then be an old primary,
        // and is tried last.
        let search = || HostSearch {
            previous: address.filter(|_| has_failed_flush),
            first: address.map_or(0, |address| address.index),
            timeout: Some(MAX_REQUEST_TIMEOUT.max(session.options.connect_timeout)),
            ..HostSearch::of(&session.members)
        };
        let mut opened = self.open(search(), sink.as_ref(), ServerMode::Writable).await;
        if opened
            .as_ref()
            .is_err_and(|error| matches!(error.cause, Cause::Refused(Refusal::ReadOnly, _)))
        {
            opened = self.open(search(), sink.as_ref(), ServerMode::ReadOnly).await;
        }

        let connection = opened?;
        self.follow(&connection);
        Ok(connection)
    }

    /// Connects to the first host that responds and allows at least `mode`.
    pub(super) async fn open(
        &self,
        search: HostSearch<'_>,
        sink: Option<&NotificationSink>,
        mode: ServerMode,
    ) -> Result<PostgresConnection, StepError> {
        *lock(&self.last_failure) = None;
        let attempt = move |address| async move {
            let opened = PostgresConnection::open(&self.config, address, sink, mode).await;
            *lock(&self.last_failure) = opened.as_ref().err().map(|error| error.cause.clone());
            opened.map_err(|error| StepError::none(error.cause))
        };
        let host = &search.hosts[0].0;
        let connect_timeout = self.config.session.options.connect_timeout;

        // A unix socket is always the only host, and has no address to resolve.
        if host.starts_with('/') {
            let Some(timeout) = search.timeout else {
                return attempt(None).await;
            };
            return time::timeout(timeout, attempt(None))
                .await
                .unwrap_or_else(|_| Err(StepError::none(Cause::no_reply("connection", host, timeout))));
        }

        // While a host is silent, the next is tried in parallel after `stagger`, and the silent one again after
        // `retry_after`. Each attempt costs the server a process and a full TLS handshake.
        let search = HostSearch {
            stagger: hedge_delay(connect_timeout),
            retry_after: Some(connect_timeout.max(*lock(&self.interval))),
            ..search
        };
        search.run(|address| attempt(Some(address)).boxed()).await
    }

    /// Why the most recent attempt to connect has failed, if it has.
    ///
    /// One host may fail at once, while the search goes on waiting for a silent one. A caller that times out meanwhile
    /// can report this cause, which says more than a timeout.
    pub(super) fn last_failure(&self) -> Option<Cause> {
        lock(&self.last_failure).clone()
    }

    /// Makes the connection's server the current one, because it has just confirmed a flush.
    pub(super) async fn confirm(&self, connection: &mut PostgresConnection) {
        // `connection.started` was read earlier. Behind a pooler, the same connection may lead to another server by
        // now. So before switching to another server, `check_server` reads the start time again.
        if self.is_current(connection) || connection.check_server(ServerMode::Writable).await.is_ok() {
            self.follow(connection);
        }
    }

    /// Makes the connection's server the current one.
    fn follow(&self, connection: &PostgresConnection) {
        *lock(&self.current) = Some(CurrentServer {
            started: connection.started,
            address: connection.address.clone(),
            has_failed_flush: false,
        });
    }

    /// Notes that a flush has failed on the server with this start time, so that the next search tries it last.
    ///
    /// It does nothing if another server has become the current one meanwhile.
    pub(super) fn avoid(&self, started: Option<u64>) {
        if let Some(server) = &mut *lock(&self.current) {
            server.has_failed_flush |= server.started == started;
        }
    }

    pub(super) fn is_current(&self, connection: &PostgresConnection) -> bool {
        lock(&self.current)
            .as_ref()
            .is_some_and(|server| server.started == connection.started)
    }
}
