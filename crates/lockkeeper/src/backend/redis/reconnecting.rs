//! A shared connection that is opened on demand and replaced when it fails.

use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select_all};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::Connection;
use super::server::Server;
use crate::base::backoff::Backoff;
use crate::base::task::run_on;
use crate::engine::{Cause, NO_REPLY_AFTER, StepError};

/// The shortest silence after which another connection is tried. Replies are often this late on a busy machine.
pub(super) const MIN_HEDGE_DELAY: Duration = Duration::from_millis(20);

type ConnectResult = Result<Arc<Connection>, StepError>;

/// A connection that reconnects, driven by one runtime.
///
/// Callers that find no connection share one attempt to connect. The pauses between attempts grow during an outage,
/// but an [urgent](Urgency::Renewal) caller cuts them short.
///
/// A silent connection may be dead, or its server may be slow. To find out, the client pings it while it opens another
/// connection, and keeps the one that replies first.
pub(super) struct ReconnectingConnection {
    pub(super) server: Arc<Server>,
    pub(super) runtime: Handle,
    state: RwLock<ReconnectState>,
}

struct ReconnectState {
    connection: Option<Arc<Connection>>,
    attempt: Option<ConnectAttempt>,
    backoff: Backoff,
    /// When the last attempt failed, the pause before the next one, and the error.
    failed: Option<(Instant, Duration, StepError)>,
}

impl ReconnectState {
    fn open_connection(&self) -> Option<Arc<Connection>> {
        self.connection.clone().filter(|connection| !connection.is_closed())
    }

    fn running_attempt(&self) -> Option<&ConnectAttempt> {
        self.attempt.as_ref().filter(|attempt| attempt.result.peek().is_none())
    }
}

/// An attempt to connect. It runs in its own task, so a caller that times out does not cancel it for the others.
#[derive(Clone)]
struct ConnectAttempt {
    result: Shared<BoxFuture<'static, ConnectResult>>,
    /// Notified when a caller waits for the result.
    awaited: Arc<Notify>,
    begin: Instant,
    /// This long after `begin`, another attempt may start in parallel, with twice the delay.
    hedge_delay: Duration,
}

/// How long a caller can wait for the next attempt to connect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The caller accepts any pause, so that a flood of short calls causes no flood of connections.
    Ordinary,
    /// A hold is lost without a connection, so several new attempts must fit into the caller's time limit.
    Renewal,
}

impl Urgency {
    /// Shortens a pause between two attempts as far as a caller with the time limit `until` needs.
    fn shorten(self, pause: Duration, until: Instant) -> Duration {
        match self {
            Self::Ordinary => pause,
            Self::Renewal => pause.min(((until - Instant::now()) / 4).max(MIN_HEDGE_DELAY)),
        }
    }
}

/// What a caller that needs a connection gets.
enum Connecting {
    Done(ConnectResult),
    Running(ConnectAttempt),
}

impl ReconnectingConnection {
    pub(super) fn new(server: &Arc<Server>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            server: Arc::clone(server),
            runtime,
            state: RwLock::new(ReconnectState {
                connection: None,
                attempt: None,
                backoff: Backoff::reconnecting(),
                failed: None,
            }),
        })
    }

    fn read(&self) -> RwLockReadGuard<'_, ReconnectState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, ReconnectState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current connection, or connects before `until`. A failed attempt is reported without a retry.
    pub(super) async fn connection(self: &Arc<Self>, until: Instant) -> ConnectResult {
        self.connection_with(Urgency::Ordinary, until).await
    }

    /// Like [`connection`](Self::connection), for a caller that may be urgent.
    pub(super) async fn connection_with(self: &Arc<Self>, urgency: Urgency, until: Instant) -> ConnectResult {
        if let Some(connection) = self.read().open_connection() {
            return Ok(connection);
        }
        self.reconnect(None, urgency, until).await
    }

    /// Like [`connection`](Self::connection), but probes the connection if the caller's request gets no reply.
    pub(super) async fn checkout(self: &Arc<Self>, until: Instant) -> Result<Checkout<'_>, StepError> {
        Ok(Checkout::new(self, self.connection(until).await?))
    }

    /// Waits for a new connection. Returns the connection with the id `silent` instead if that replies first.
    pub(super) fn reconnect(
        self: &Arc<Self>,
        silent: Option<u64>,
        urgency: Urgency,
        until: Instant,
    ) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let began = Instant::now();
            let mut results = Vec::new();
            // A single lost packet can stall an attempt for longer than a lease, so attempts may overlap.
            while results.is_empty() || Instant::now() < until {
                let attempt = match self.start_connecting(silent, urgency, until) {
                    Connecting::Done(result) => return result,
                    Connecting::Running(attempt) => attempt,
                };
                attempt.awaited.notify_one();
                results.push(attempt.result);
                let next_attempt = until.min(attempt.begin + urgency.shorten(attempt.hedge_delay, until));
                if let Ok((result, ..)) = timeout_at(next_attempt, select_all(&mut results)).await {
                    return result;
                }
            }
            // The error of the last attempt is more useful than a timeout.
            Err(match &self.read().failed {
                Some((.., error)) => error.clone(),
                None => StepError::none(Cause::no_reply(
                    "connection",
                    self.server.config.server(),
                    self.server.silence(began.elapsed()),
                )),
            })
        })
    }

    /// Whether there is neither an open connection nor a running attempt.
    pub(super) fn is_down(&self) -> bool {
        let state = self.read();
        state.open_connection().is_none() && state.running_attempt().is_none()
    }

    /// Drops the connection to the old master after a failover, and forgets its errors.
    pub(super) fn reset(&self) {
        let mut state = self.write();
        state.connection = state.open_connection();
        state.failed = None;
        state.backoff.reset();
    }

    /// Returns the current connection unless it is the silent one. Otherwise joins or starts an attempt.
    fn start_connecting(self: &Arc<Self>, silent: Option<u64>, urgency: Urgency, until: Instant) -> Connecting {
        let mut state = self.write();
        state.connection = state.open_connection();
        let silent = match state.connection.clone() {
            Some(connection) if silent != Some(connection.id) => return Connecting::Done(Ok(connection)),
            silent => silent,
        };
        let now = Instant::now();
        let begin = match &state.failed {
            Some((at, pause, _)) => now.max(*at + urgency.shorten(*pause, until)),
            None => now,
        };
        let hedge_delay = match state.running_attempt() {
            Some(stalled) if now >= stalled.begin + stalled.hedge_delay => stalled.hedge_delay * 2,
            // It still waits for the end of a backoff that is too long for this caller.
            Some(distant) if distant.begin > begin + MIN_HEDGE_DELAY && urgency == Urgency::Renewal => {
                distant.hedge_delay
            }
            Some(slow) if now >= slow.begin + urgency.shorten(slow.hedge_delay, until) => slow.hedge_delay,
            Some(attempt) => return Connecting::Running(attempt.clone()),
            // Another attempt must still fit into the caller's time limit.
            None => ((until - now) / 4).clamp(MIN_HEDGE_DELAY, NO_REPLY_AFTER),
        };
        if let Some((.., error)) = state.failed.as_ref().filter(|_| begin > until) {
            return Connecting::Done(Err(error.clone()));
        }
        let awaited = Arc::new(Notify::new());
        let (this, server, notify) = (Arc::downgrade(self), Arc::clone(&self.server), Arc::clone(&awaited));
        let task = run_on(&self.runtime, async move {
            let result = match silent {
                Some(silent) => probe_or_replace(silent, begin, &notify).await,
                None => open_at(&server, begin).await,
            };
            if let Some(this) = this.upgrade() {
                this.finish_attempt(&notify, &result);
            }
            result
        });
        let cancelled = |_| StepError::not_sent("the runtime of the connection has shut down");
        let result = async move { task.await.map_err(cancelled)? }.boxed().shared();
        let attempt = ConnectAttempt {
            result,
            awaited,
            begin,
            hedge_delay,
        };
        Connecting::Running(state.attempt.insert(attempt).clone())
    }

    /// Stores the result of the attempt that `awaited` belongs to.
    fn finish_attempt(&self, awaited: &Arc<Notify>, result: &ConnectResult) {
        let mut state = self.write();
        // A newer attempt may be running.
        state.attempt.take_if(|attempt| Arc::ptr_eq(&attempt.awaited, awaited));
        match result {
            Ok(connection) => {
                state.connection = Some(Arc::clone(connection));
                state.backoff.reset();
                state.failed = None;
            }
            Err(error) => state.failed = Some((Instant::now(), state.backoff.next(), error.clone())),
        }
    }
}

/// Opens a connection at `begin`, or earlier after a failover.
async fn open_at(server: &Arc<Server>, begin: Instant) -> ConnectResult {
    let _ = timeout_at(begin, server.next_failover()).await;
    let result = Connection::open(server).await.map(Arc::new);
    result.inspect_err(|error| tracing::debug!(server = %server.config.server(), ?error, "no connection"))
}

/// Returns the silent connection or a new one, whichever replies first.
async fn probe_or_replace(silent: Arc<Connection>, begin: Instant, awaited: &Notify) -> ConnectResult {
    let replies = silent.replies();
    let replacement = async {
        // The ping gets a head start, unless a caller is already waiting.
        let _ = timeout(NO_REPLY_AFTER, awaited.notified()).await;
        open_at(&silent.server, begin).await
    };
    let opened = tokio::select! {
        biased;
        () = silent.ping() => return Ok(silent),
        opened = replacement => opened,
    };
    if silent.replies() != replies {
        // The connection is alive, and the reply to the ping is queued behind others.
        return Ok(silent);
    }
    opened.inspect(|_| tracing::debug!(server = %silent.server.config.server(), "a silent connection is replaced"))
}

/// A shared connection with a request in flight.
///
/// Dropping it without a reply probes the connection in the background, because the next caller's time limit may be
/// too short for that as well.
pub(super) struct Checkout<'a> {
    owner: &'a Arc<ReconnectingConnection>,
    connection: Arc<Connection>,
    /// The connection's reply count before the request, or `None` once the request is answered.
    replies: Option<u64>,
}

impl<'a> Checkout<'a> {
    pub(super) fn new(owner: &'a Arc<ReconnectingConnection>, connection: Arc<Connection>) -> Self {
        Self {
            owner,
            replies: Some(connection.replies()),
            connection,
        }
    }

    /// Ends the checkout after its request was answered.
    pub(super) fn check_in(mut self) {
        self.replies = None;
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
        if self.replies == Some(self.connection.replies()) && !self.is_closed() {
            // If the backoff allows no attempt by then, the next unanswered request starts one.
            let until = Instant::now() + NO_REPLY_AFTER * 4;
            self.owner.start_connecting(Some(self.id), Urgency::Ordinary, until);
        }
    }
}
