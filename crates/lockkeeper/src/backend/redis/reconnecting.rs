//! A shared connection that is opened on demand and replaced when it fails.

use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::server::Server;
use crate::base::timeouts::{Backoff, NO_REPLY_AFTER};
use crate::base::task::spawn;
use crate::connect::Race;
use crate::engine::{Cause, StepError};

type ConnectResult = Result<Arc<Connection>, StepError>;

/// A connection that reconnects, driven by one runtime.
///
/// Callers that find no connection share one attempt to connect, and the pauses between attempts grow during an outage.
/// It is [`hedging`](super::hedging) that decides when a connection or an attempt has been silent for too long.
pub(super) struct ReconnectingConnection {
    pub(super) server: Arc<Server>,
    pub(super) runtime: Handle,
    state: RwLock<ReconnectState>,
    /// Changes at the end of each attempt and after a failover. It has the error of the last attempt, if that failed.
    last_error: watch::Sender<Option<StepError>>,
}

struct ReconnectState {
    connection: Option<Arc<Connection>>,
    /// The start of the latest attempt, while its task runs.
    attempt: Weak<Instant>,
    /// Alive while a task pings the connection after an abandoned request.
    probe: Weak<()>,
    backoff: Backoff,
    /// When the last attempt began or failed, and the pause before the next one.
    pause: Option<(Instant, Duration)>,
}

impl ReconnectState {
    fn open_connection(&self) -> Option<Arc<Connection>> {
        self.connection.clone().filter(|connection| !connection.is_closed())
    }
}

/// How soon a caller needs another attempt to connect.
#[derive(Clone, Copy)]
pub(super) struct ConnectPace {
    /// The age at which a running attempt no longer keeps the caller from starting another. A single lost packet
    /// can stall an attempt for longer than a lease.
    pub(super) stalled_after: Duration,
    /// The longest backoff that the caller accepts.
    pub(super) max_pause: Duration,
    /// The caller's time limit. If the backoff lasts longer, the caller gets the last error at once.
    pub(super) until: Instant,
}

impl ConnectPace {
    const fn unhurried(until: Instant) -> Self {
        Self {
            stalled_after: Duration::MAX,
            max_pause: Duration::MAX,
            until,
        }
    }
}

impl ReconnectingConnection {
    pub(super) fn new(server: &Arc<Server>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            server: Arc::clone(server),
            runtime,
            state: RwLock::new(ReconnectState {
                connection: None,
                attempt: Weak::new(),
                probe: Weak::new(),
                backoff: Backoff::new(),
                pause: None,
            }),
            last_error: watch::Sender::new(None),
        })
    }

    fn read(&self) -> RwLockReadGuard<'_, ReconnectState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, ReconnectState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The open connection, if there is one.
    pub(super) fn current(&self) -> Option<Arc<Connection>> {
        self.read().open_connection()
    }

    /// Returns the current connection, or connects before `until`. A failed attempt is reported without a retry.
    pub(super) fn connection(self: &Arc<Self>, until: Instant) -> BoxFuture<'_, ConnectResult> {
        self.reconnect(None, ConnectPace::unhurried(until))
    }

    /// Like [`connection`](Self::connection), but probes the connection if the caller's request gets no reply.
    pub(super) async fn checkout(self: &Arc<Self>, until: Instant) -> Result<Checkout<'_>, StepError> {
        Ok(Checkout::new(self, self.connection(until).await?))
    }

    /// Waits for the next attempt that ends, and starts one if necessary. Dropping the future cancels no attempt.
    ///
    /// Returns the connection with the id `silent` only if it replies before a new one is open.
    pub(super) fn reconnect(
        self: &Arc<Self>,
        mut silent: Option<u64>,
        pace: ConnectPace,
    ) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let began = Instant::now();
            let mut last_error = self.last_error.subscribe();
            loop {
                if let Some(connection) = self.current().filter(|connection| Some(connection.id) != silent) {
                    return Ok(connection);
                }
                let due = self.start_connecting(silent, pace).unwrap_or(pace.until);
                let now = Instant::now();
                if now >= pace.until || (due > pace.until && last_error.borrow().is_some()) {
                    // The error of the last attempt says more than a timeout.
                    let silence = Cause::no_reply("connection", self.server.config.server(), pace.until - began);
                    return Err(last_error.borrow().clone().unwrap_or(StepError::none(silence)));
                }
                let pause = pace.stalled_after.min(due.min(pace.until) - now);
                if timeout(pause, last_error.changed()).await.is_ok() {
                    last_error.borrow().clone().map_or(Ok(()), Err)?;
                    silent = None;
                }
            }
        })
    }

    /// Whether there is neither an open connection nor a running attempt.
    pub(super) fn is_down(&self) -> bool {
        let state = self.read();
        state.open_connection().is_none() && state.attempt.strong_count() == 0
    }

    /// Drops the connection to the old master after a failover, and forgets its errors.
    pub(super) fn reset(&self) {
        let mut state = self.write();
        state.connection = state.open_connection();
        state.pause = None;
        state.backoff.reset();
        self.last_error.send_replace(None);
    }

    /// Starts an attempt unless one is running, or has just succeeded. If the backoff forbids that, returns its end.
    fn start_connecting(self: &Arc<Self>, silent: Option<u64>, pace: ConnectPace) -> Option<Instant> {
        let mut state = self.write();
        let now = Instant::now();
        state.connection = state.open_connection();
        let current = state.connection.clone();
        let running = state.attempt.upgrade();
        let is_replaced = current.as_ref().is_some_and(|current| Some(current.id) != silent);
        if is_replaced || running.as_ref().is_some_and(|began| now - **began < pace.stalled_after) {
            return None;
        }
        let due = state.pause.map(|(since, pause)| since + pause.min(pace.max_pause));
        if due.is_some_and(|due| due > now) {
            return due.filter(|_| running.is_none());
        }
        let began = Arc::new(now);
        state.attempt = Arc::downgrade(&began);
        state.pause = Some((now, state.backoff.next()));
        let this = Arc::downgrade(self);
        let server = Arc::clone(&self.server);
        // The attempt has its own task, so a caller that times out does not cancel it for the others.
        spawn(&self.runtime, async move {
            let result = connect_beside(current, &server).await;
            if let Some(this) = this.upgrade() {
                this.finish_attempt(began, result);
            }
        });
        None
    }

    fn finish_attempt(&self, began: Arc<Instant>, result: ConnectResult) {
        let mut state = self.write();
        drop(began);
        match &result {
            Ok(connection) => {
                state.connection = Some(Arc::clone(connection));
                state.pause = None;
                state.backoff.reset();
            }
            Err(_) => state.pause = state.pause.map(|(_, pause)| (Instant::now(), pause)),
        }
        self.last_error.send_replace(result.err());
    }

    /// Pings a connection in the background, and starts to replace it if it stays silent.
    fn probe(self: &Arc<Self>, connection: &Arc<Connection>) {
        let mut state = self.write();
        if state.probe.strong_count() > 0 {
            return;
        }
        let running = Arc::new(());
        let this = Arc::downgrade(self);
        let connection = Arc::clone(connection);
        state.probe = Arc::downgrade(&running);
        spawn(&self.runtime, async move {
            let _running = running;
            let replies = connection.replies();
            drop(timeout(NO_REPLY_AFTER, connection.ping()).await);
            if let Some(this) = this.upgrade().filter(|_| connection.replies() == replies) {
                // If the backoff allows no attempt now, the next unanswered request starts one.
                this.start_connecting(Some(connection.id), ConnectPace::unhurried(Instant::now()));
            }
        });
    }
}

/// Returns a new connection, or the `silent` one if that replies first. So a slow server keeps its connection.
async fn connect_beside(silent: Option<Arc<Connection>>, server: &Arc<Server>) -> ConnectResult {
    let replies = silent.as_ref().map(|silent| silent.replies());
    let attempt = |candidate| match &silent {
        // The reply to an abandoned request is not counted, so this needs a request of its own.
        Some(silent) if candidate == 0 => silent.ping().map(|()| Ok(Ok(Arc::clone(silent)))).boxed(),
        _ => Connection::open(server).map(|opened| Ok(opened.map(Arc::new))).boxed(),
    };
    let race = Race::staggered(Duration::ZERO).run(1 + usize::from(silent.is_some()), attempt);
    let result = race.await.expect("the last candidate always has a result");
    let server = server.config.server();
    match silent {
        // The reply to the ping may still be queued behind others.
        Some(slow) if Some(slow.replies()) != replies => Ok(slow),
        Some(_) if result.is_ok() => result.inspect(|_| tracing::debug!(%server, "a silent connection is replaced")),
        _ => result.inspect_err(|error| tracing::debug!(%server, ?error, "no connection")),
    }
}

/// A shared connection with a request in flight.
///
/// Dropping it without a reply probes the connection in the background, because the next caller's time limit may be
/// too short for that as well.
pub(super) struct Checkout<'a> {
    owner: &'a Arc<ReconnectingConnection>,
    connection: Arc<Connection>,
    /// The connection's reply count before the request.
    replies: u64,
}

impl<'a> Checkout<'a> {
    pub(super) fn new(owner: &'a Arc<ReconnectingConnection>, connection: Arc<Connection>) -> Self {
        Self {
            owner,
            replies: connection.replies(),
            connection,
        }
    }
}

impl Deref for Checkout<'_> {
    type Target = Arc<Connection>;

    fn deref(&self) -> &Arc<Connection> {
        &self.connection
    }
}

impl Drop for Checkout<'_> {
    fn drop(&mut self) {
        if self.replies == self.connection.replies() && !self.is_closed() {
            self.owner.probe(&self.connection);
        }
    }
}
