//! A shared connection that is opened on demand, and replaced when it fails.
//!
//! The engine's foreground and background connections are of this type. A connection is replaced in two cases:
//!
//! - It has closed. The next caller then starts an *attempt* to connect, and all other callers wait for the same
//!   attempt.
//! - It is silent. The server may only be slow, so the old connection is pinged while a new one is opened. The one that
//!   responds first is kept.
//!
//! Its [`ConnectPace`] says when an attempt may start.

use std::ops::Deref;
use std::sync::{Arc, RwLock, Weak};

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::confirmation::MasterConnection;
use super::connection::Connection;
use super::server::Server;
use crate::base::task::spawn;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::base::{read_lock, write_lock};
use crate::connect::{AttemptSuccess, ConnectPace, ConnectUrgency, SilentConnection};
use crate::engine::{Cause, StepError};

type ConnectResult = Result<Arc<Connection>, StepError>;

/// A connection that reconnects. Its background tasks all run on `runtime`.
///
/// During an outage, the pauses between the attempts to connect grow. This type does not notice by itself that a
/// request goes unanswered. [`hedging`](super::hedging) times the requests of steps, and calls `reconnect` when it
/// finds the connection silent.
pub(super) struct ReconnectingConnection {
    pub(super) server: Arc<Server>,
    pub(super) runtime: Handle,
    state: RwLock<ReconnectState>,
    pace: Arc<ConnectPace>,
}

struct ReconnectState {
    connection: Option<Arc<Connection>>,
    /// Shows whether a task is pinging the connection, so that no second one starts. That task owns the `Arc`.
    ping: Weak<()>,
}

impl ReconnectState {
    fn open_connection(&self) -> Option<Arc<Connection>> {
        self.connection.clone().filter(|connection| !connection.is_closed())
    }
}

impl ReconnectingConnection {
    pub(super) fn new(server: &Arc<Server>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            server: Arc::clone(server),
            runtime,
            state: RwLock::new(ReconnectState {
                connection: None,
                ping: Weak::new(),
            }),
            pace: Arc::default(),
        })
    }

    /// The open connection, if there is one.
    pub(super) fn current(&self) -> Option<Arc<Connection>> {
        read_lock(&self.state).open_connection()
    }

    /// Returns the current connection, or connects before `until`. A failed attempt is reported without a retry.
    pub(super) fn connection(self: &Arc<Self>, until: Instant) -> BoxFuture<'_, ConnectResult> {
        self.reconnect(None, ConnectUrgency::Ordinary, until)
    }

    /// Like [`connection`](Self::connection), but returns a [`Checkout`], which has the connection pinged and perhaps
    /// replaced if the caller's request gets no reply.
    pub(super) async fn checkout(self: &Arc<Self>, until: Instant) -> Result<Checkout<'_>, StepError> {
        Ok(Checkout::new(self, self.connection(until).await?))
    }

    /// Like [`checkout`](Self::checkout), but also waits for the survey that a handshake may have requested.
    pub(super) async fn surveyed(self: &Arc<Self>, until: Instant, is_last: bool) -> Result<Checkout<'_>, StepError> {
        loop {
            let connection = self.connection(until).await?;
            self.server.master.survey.wait(until, is_last).await?;
            if !connection.master.retired.initialized() {
                return Ok(Checkout::new(self, connection));
            }
        }
    }

    /// Like [`surveyed`](Self::surveyed), but fails in a standoff.
    pub(super) async fn for_read(self: &Arc<Self>, until: Instant) -> Result<Checkout<'_>, StepError> {
        let connection = self.surveyed(until, true).await;
        self.server.master.check_standoff().and(connection)
    }

    /// Returns an open connection. If there is none, waits for an attempt to connect, and starts one if necessary.
    ///
    /// `silent` is the id of a connection that the caller has found silent. That one is returned only if it replies
    /// before a new one is open. Dropping the future does not cancel an attempt.
    pub(super) fn reconnect(
        self: &Arc<Self>,
        mut silent: Option<u64>,
        urgency: ConnectUrgency,
        until: Instant,
    ) -> BoxFuture<'_, ConnectResult> {
        Box::pin(async move {
            let began = Instant::now();
            let mut last_error = self.pace.last_error();
            loop {
                if let Some(connection) = self.current().filter(|connection| Some(connection.id) != silent) {
                    return Ok(connection);
                }

                let due = self.start_connecting(silent, urgency);

                // Give up at the timeout. Give up at once if the last attempt has failed, and the next one would start
                // too late for this caller.
                let is_hopeless = due > until && self.pace.has_failed();
                if is_hopeless || Instant::now() >= until {
                    // The error of the last attempt says more than a timeout.
                    let silence = Cause::no_reply("connection", self.server.description(), until - began);
                    return Err(last_error.borrow().clone().unwrap_or(StepError::none(silence)));
                }

                if timeout_at(due.min(until), last_error.changed()).await.is_ok() {
                    // An attempt has ended, or a failover has reset the state. Even the connection that was silent will
                    // do from here on, because an attempt keeps it only if it has replied after all.
                    if let Some(error) = last_error.borrow().clone() {
                        return Err(error);
                    }
                    silent = None;
                }
            }
        })
    }

    /// Whether there is neither an open connection nor a running attempt.
    pub(super) fn is_down(&self) -> bool {
        let state = read_lock(&self.state);
        state.open_connection().is_none() && !self.pace.is_connecting()
    }

    /// Drops a connection to a retired master, and if it `is_urgent`, also the backoff from that master.
    pub(super) fn reset(&self, is_urgent: bool) {
        let mut state = write_lock(&self.state);
        state.connection = state.open_connection();
        if is_urgent {
            self.pace.reset();
        }
    }

    /// Starts an attempt to connect if the pace allows it, unless there is an open connection other than `silent`.
    ///
    /// A connection that waits for replicas is not silent yet. A new one would only wait too, and load the master. A
    /// very short lease cannot wait to find out.
    ///
    /// Returns when the caller should call again.
    fn start_connecting(self: &Arc<Self>, silent: Option<u64>, urgency: ConnectUrgency) -> Instant {
        let mut state = write_lock(&self.state);
        state.connection = state.open_connection();

        let current = state.connection.clone();
        if current.as_ref().is_some_and(|current| Some(current.id) != silent) {
            return Instant::now();
        }
        if let Some(silent_since) = current.as_ref().map(|current| current.rounds().silent_since())
            && silent_since > Instant::now()
            && urgency.interval() >= NO_REPLY_AFTER
        {
            return silent_since;
        }

        let attempt = match self.pace.try_begin(urgency, current.as_deref().map(as_silent)) {
            Ok(attempt) => attempt,
            Err(due) => return due,
        };

        let this = Arc::downgrade(self);
        let server = Arc::clone(&self.server);
        let pace = Arc::clone(&self.pace);
        let connecting = async move {
            let connection = connect_beside(current, &server, &pace).await?;
            Ok(this
                .upgrade()
                .map_or(AttemptSuccess::Connected, |this| this.store(&connection)))
        };

        // The attempt has its own task, so a caller that times out does not cancel it for the others.
        spawn(&self.runtime, attempt.run(connecting));
        Instant::now() + urgency.interval()
    }

    /// Makes the result of an attempt the current connection.
    fn store(&self, connection: &Arc<Connection>) -> AttemptSuccess {
        match write_lock(&self.state).connection.replace(Arc::clone(connection)) {
            Some(previous) if previous.id == connection.id => AttemptSuccess::LateReply(as_silent(connection)),
            // The handshake could not tell whether the server has restarted.
            Some(_silent) if self.server.master.run().is_err() => {
                self.server.master.note_broken_connection();
                AttemptSuccess::Connected
            }
            _ => AttemptSuccess::Connected,
        }
    }

    /// Pings a connection in the background, and starts to replace it if it stays silent.
    fn ping_in_background(self: &Arc<Self>, connection: &Arc<Connection>) {
        let mut state = write_lock(&self.state);
        if state.ping.strong_count() > 0 {
            return;
        }

        let running = Arc::new(());
        let this = Arc::downgrade(self);
        let connection = Arc::clone(connection);
        state.ping = Arc::downgrade(&running);

        spawn(&self.runtime, async move {
            let _running = running;
            let replies = connection.replies();
            drop(timeout(NO_REPLY_AFTER, connection.ping()).await);
            if let Some(this) = this.upgrade()
                && connection.replies() == replies
            {
                // If the pace allows no attempt now, the next unanswered request starts one.
                this.start_connecting(Some(connection.id), ConnectUrgency::Ordinary);
            }
        });
    }
}

fn as_silent(connection: &Connection) -> SilentConnection {
    SilentConnection {
        replies: connection.replies(),
    }
}

/// Opens a new connection, and pings the `silent` one meanwhile. Returns the one that responds first.
///
/// So a server that is only slow keeps its connection.
async fn connect_beside(silent: Option<Arc<Connection>>, server: &Arc<Server>, pace: &ConnectPace) -> ConnectResult {
    let replies = silent.as_ref().map(|silent| silent.replies());
    let opening = Connection::open(server, pace).map_ok(Arc::new);
    let result = if let Some(silent) = &silent {
        server.master.note_overdue_connection();

        // The caller of the unanswered request may have given up, and then its late reply would not be counted.
        tokio::select! {
            biased;
            () = silent.ping() => Ok(Arc::clone(silent)),
            opened = opening => opened,
        }
    } else {
        opening.await
    };

    let server = server.config.server();
    match (silent, &result) {
        // The old connection has received a reply meanwhile, so it works, and is kept even if the new one has won the
        // race. The reply to the ping may merely be queued behind the replies to other requests.
        (Some(slow), _) if Some(slow.replies()) != replies && !slow.is_closed() => return Ok(slow),
        (Some(_), Ok(_)) => tracing::debug!(%server, "a silent connection is replaced"),
        (None, Ok(_)) => {}
        (_, Err(error)) => tracing::debug!(%server, ?error, "no connection"),
    }
    result
}

/// A shared connection that a caller is using for one request.
///
/// If this value is dropped and no reply has arrived since it was created, the connection may be dead. It is then
/// pinged in the background, and replaced if it stays silent. Otherwise callers with very short timeouts would use a
/// dead connection forever, because none of them waits long enough to replace it.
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
            self.owner.ping_in_background(&self.connection);
        }
    }
}
