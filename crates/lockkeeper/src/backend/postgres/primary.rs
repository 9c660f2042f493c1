//! Finds the primary among the hosts of a URL, and opens connections to it for the keeper's connection pool (`pool.rs`
//! in this folder).
//!
//! After a failover, the old primary may keep running, so two servers claim to be the primary. The old one still
//! accepts connections and serves reads. But it has lost its synchronous standby, so it cannot finish a *flush*: a
//! commit that waits for the disk and that standby. A failed flush is the only sign by which a client can recognise it.
//!
//! The old primary's data is out of date, so a keeper should not mix the replies of the two. It therefore treats one
//! server as *current*: the one that has most recently accepted a new connection or flushed a heartbeat. Ordinary calls
//! use only that server, and the pool drops its idle connections to the other.
//!
//! The old primary can become current again, simply by accepting a new connection. Two rules limit the harm:
//!
//! - If a flush fails on the current server, the next search for the primary tries that server last.
//! - The pool keeps a connection on which a heartbeat has succeeded, even if its server is not current. Without this
//!   rule, heartbeats would go to the old primary too. They are flushed, so they would fail there, and the session
//!   would expire. On the kept connection they still reach the real primary, and their next success makes that server
//!   current again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use tokio::time;

use super::config::PostgresConfig;
use super::connection::{NotificationSink, PostgresConnection, ServerMode};
use crate::base::lock;
use crate::base::timeouts::{MAX_REQUEST_TIMEOUT, hedge_delay};
use crate::connect::{HostAddress, HostSearch};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// Opens the connections of one keeper.
#[derive(Debug)]
pub(super) struct PrimarySearch {
    pub(super) config: Arc<PostgresConfig>,
    /// Counts the keeper's requests, for its statistics.
    pub(super) round_trips: AtomicU64,
    /// Identifies the current server by its start time in microseconds. It is 0 before the first connection.
    ///
    /// An address would not do, because a proxy's address leads to another server after a failover.
    current: AtomicU64,
    /// The address of the current server, and whether a flush has failed there.
    last_used: Mutex<Option<(HostAddress, bool)>>,
    last_failure: Mutex<Option<Cause>>,
}

impl PrimarySearch {
    pub(super) fn new(config: PostgresConfig) -> Self {
        Self {
            config: Arc::new(config),
            round_trips: AtomicU64::new(0),
            current: AtomicU64::new(0),
            last_used: Mutex::default(),
            last_failure: Mutex::default(),
        }
    }

    /// Connects to a server that accepts writes.
    ///
    /// If there is none, it accepts a primary on which this login may only read, because that is enough for
    /// inspections. It never accepts a standby, which may lag behind and report a held lock as free.
    ///
    /// The connection passes its notifications to `sink`, if there is one.
    pub(super) async fn connect(&self, sink: Option<NotificationSink>) -> Result<PostgresConnection, StepError> {
        let last_used = lock(&self.last_used).clone();
        let session = &self.config.session;
        let failed = last_used.as_ref().filter(|(_, has_failed)| *has_failed);
        // The order of the hosts depends on whether a flush has failed on the current server:
        //
        // - If not, the search begins with that server's host, whose index is `first`.
        // - If so, that server may be an old primary. Its address is passed as `previous`, which makes the search
        //   ignore `first`, begin with the next host, and try this address last.
        let search = || HostSearch {
            previous: failed.map(|(address, _)| address),
            first: last_used.as_ref().map_or(0, |(address, _)| address.index),
            timeout: MAX_REQUEST_TIMEOUT.max(session.options.connect_timeout),
            ..HostSearch::of(&session.members)
        };
        let mut opened = self.open(search(), sink.as_ref(), ServerMode::Writable).await;
        if opened
            .as_ref()
            .is_err_and(|error| matches!(error.cause, Cause::Refused(Refusal::ReadOnly, _)))
        {
            opened = self.open(search(), sink.as_ref(), ServerMode::ReadOnly).await;
        }
        opened.inspect(|connection| self.follow(connection))
    }

    /// Connects to the first host that responds and allows at least `mode`.
    ///
    /// From least to most, the modes are standby, read-only and writable. So `ReadOnly` accepts a writable server too.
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
        let timeout = search.timeout;
        let retry_after = self.config.session.options.connect_timeout;
        // A unix socket is always the only host, and has no address to resolve.
        if host.starts_with('/') {
            let silence = |_| Err(StepError::none(Cause::no_reply("connection", host, timeout)));
            return time::timeout(timeout, attempt(None)).await.unwrap_or_else(silence);
        }
        // While a host is silent, the next is tried in parallel after `stagger`, and the silent one again after
        // `retry_after`.
        let search = HostSearch {
            stagger: hedge_delay(retry_after),
            retry_after,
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
        *lock(&self.last_used) = connection.address.clone().map(|address| (address, false));
        self.current.store(connection.started, Ordering::Relaxed);
    }

    /// Notes that a flush has failed on the server with this start time, so that the next search tries it last.
    ///
    /// It does nothing if another server has become the current one meanwhile.
    pub(super) fn avoid(&self, started: u64) {
        if let Some((_, has_failed)) = &mut *lock(&self.last_used) {
            *has_failed |= self.current.load(Ordering::Relaxed) == started;
        }
    }

    pub(super) fn is_current(&self, connection: &PostgresConnection) -> bool {
        self.current.load(Ordering::Relaxed) == connection.started
    }
}
