use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::connection::Connection;
use super::hedging::MIN_PATIENCE;
use super::server::Server;
use crate::base::backoff::Backoff;
use crate::engine::{Cause, NO_REPLY_AFTER, StepError};

type Outcome = Result<Arc<Connection>, StepError>;

/// A connection that is made when it is first needed, and replaced when it is over or dead.
///
/// Its driver lives on one runtime. Callers that need a connection while there is none share the attempt that is under
/// way; attempts that fail are spaced out.
///
/// A silent connection may be dead, or its server slow. To find out, the link sends a ping on it and opens another connection at the same
/// time, and keeps the one that replies first.
pub(super) struct ReconnectingConnection {
    server: Arc<Server>,
    runtime: Handle,
    state: RwLock<State>,
}

struct State {
    connection: Option<Arc<Connection>>,
    dialling: Option<Dialling>,
    backoff: Backoff,
    /// Before this no new attempt begins; with the reason why the last one failed.
    failed: Option<(Instant, StepError)>,
}

/// An attempt to connect that is under way.
#[derive(Clone)]
struct Dialling {
    outcome: Shared<BoxFuture<'static, Outcome>>,
    /// Notified when a caller waits for the outcome.
    urgent: Arc<Notify>,
    /// After this time another attempt may begin beside this one, and may take twice as long.
    hangs_from: Instant,
    patience: Duration,
}

impl ReconnectingConnection {
    pub(super) fn new(server: &Arc<Server>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            server: Arc::clone(server),
            runtime,
            state: RwLock::new(State {
                connection: None,
                dialling: None,
                backoff: Backoff::reconnecting(),
                failed: None,
            }),
        })
    }

    /// The present connection, or a new one if it can be had before `until`. A refused attempt is told at once. Nothing
    /// has been sent when this fails.
    pub(super) async fn connection(self: &Arc<Self>, until: Instant) -> Outcome {
        match self.present() {
            Some(connection) => Ok(connection),
            None => self.dialled(None, until).await,
        }
    }

    /// As [`connection`](Self::connection), for a request whose reply shows that the connection is alive.
    pub(super) async fn checkout(self: &Arc<Self>, until: Instant) -> Result<Checkout<'_>, StepError> {
        Ok(Checkout::new(self, self.connection(until).await?))
    }

    /// Replaces a silent connection. Returns the same one if it replies first.
    pub(super) async fn checkout_beside(
        self: &Arc<Self>,
        silent: u64,
        until: Instant,
    ) -> Result<Checkout<'_>, StepError> {
        Ok(Checkout::new(self, self.dialled(Some(silent), until).await?))
    }

    async fn dialled(self: &Arc<Self>, silent: Option<u64>, until: Instant) -> Outcome {
        let began = Instant::now();
        let mut attempts = FuturesUnordered::new();
        // A single lost packet can hold up an attempt for longer than a lease, so another one begins beside it.
        while attempts.is_empty() || Instant::now() < until {
            let dialling = self.dial(silent, until)?;
            dialling.urgent.notify_one();
            attempts.push(dialling.outcome);
            if let Ok(Some(outcome)) = timeout_at(until.min(dialling.hangs_from), attempts.next()).await {
                return outcome;
            }
        }
        // Why the last attempt failed tells more than that there is no time for the next.
        let slow = || Cause::NoReply("connection", self.server.silence(began.elapsed()));
        Err(self.last_failure().unwrap_or_else(|| StepError::none(slow())))
    }

    pub(super) const fn server(&self) -> &Arc<Server> {
        &self.server
    }

    fn last_failure(&self) -> Option<StepError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.failed.as_ref().map(|(_, error)| error.clone())
    }

    fn present(&self) -> Option<Arc<Connection>> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state
            .connection
            .as_ref()
            .filter(|connection| !connection.is_over())
            .cloned()
    }

    /// Whether there is neither a connection nor an attempt to make one.
    pub(super) fn is_down(&self) -> bool {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.connection.as_ref().is_none_or(|connection| connection.is_over())
            && state
                .dialling
                .as_ref()
                .is_none_or(|dialling| dialling.outcome.peek().is_some())
    }

    /// The state has moved: the connection to where it was is let go, and nothing that went wrong there counts any more.
    pub(super) fn moved(&self) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if state.connection.as_ref().is_some_and(|connection| connection.is_over()) {
            state.connection = None;
        }
        state.failed = None;
        state.backoff.reset();
    }

    /// Returns the present connection unless it is the silent one, else the attempt that is under way, or a new one.
    fn dial(self: &Arc<Self>, silent: Option<u64>, until: Instant) -> Result<Dialling, StepError> {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        state.connection.take_if(|connection| connection.is_over());
        let now = Instant::now();
        if let Some(connection) = &state.connection
            && silent != Some(connection.id())
        {
            let connection = Arc::clone(connection);
            let there = futures_util::future::ready(Ok(connection)).boxed();
            return Ok(Dialling::new(there, Arc::default(), now, NO_REPLY_AFTER));
        }
        let under_way = state.dialling.as_ref().filter(|one| one.outcome.peek().is_none());
        let patience = match under_way {
            Some(dialling) if now < dialling.hangs_from => return Ok(dialling.clone()),
            Some(hanging) => hanging.patience * 2,
            // Another attempt must still fit into the caller's time.
            None => ((until - now) / 4).clamp(MIN_PATIENCE, NO_REPLY_AFTER),
        };
        let begin = match &state.failed {
            Some((not_before, error)) if *not_before > until => return Err(error.clone()),
            Some((not_before, _)) => now.max(*not_before),
            None => now,
        };
        let urgent = Arc::new(Notify::new());
        let attempt = Attempt {
            reconnecting: Arc::downgrade(self),
            server: Arc::clone(&self.server),
            begin,
            silent: state.connection.clone(),
            urgent: Arc::clone(&urgent),
        };
        let attempt = self.runtime.spawn(attempt.run());
        let outcome = async move {
            attempt.await.unwrap_or_else(|_| {
                Err(StepError::none(Cause::Unreachable(
                    "the runtime of the connection has ended".to_owned(),
                )))
            })
        };
        let dialling = Dialling::new(outcome.boxed(), urgent, begin, patience);
        state.dialling = Some(dialling.clone());
        Ok(dialling)
    }

    fn finished(&self, attempt: &Attempt, outcome: &Outcome) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        // Another one may have begun beside it.
        state.dialling.take_if(|one| Arc::ptr_eq(&one.urgent, &attempt.urgent));
        match outcome {
            Ok(connection) => {
                state.connection = Some(Arc::clone(connection));
                state.backoff.reset();
                state.failed = None;
            }
            Err(error) => {
                let pause = state.backoff.next();
                state.failed = Some((Instant::now() + pause, error.clone()));
            }
        }
    }
}

impl Dialling {
    fn new(outcome: BoxFuture<'static, Outcome>, urgent: Arc<Notify>, begin: Instant, patience: Duration) -> Self {
        Self {
            outcome: outcome.shared(),
            urgent,
            hangs_from: begin + patience,
            patience,
        }
    }
}

/// A connection with a request in flight. If it is dropped without a reply, the link checks the connection in the background: the next
/// caller may not have the time for that either.
pub(super) struct Checkout<'a> {
    reconnecting: &'a Arc<ReconnectingConnection>,
    connection: Arc<Connection>,
    /// The count of replies before the request.
    replies: u64,
    unanswered: bool,
}

impl<'a> Checkout<'a> {
    fn new(reconnecting: &'a Arc<ReconnectingConnection>, connection: Arc<Connection>) -> Self {
        Self {
            reconnecting,
            replies: connection.replies(),
            connection,
            unanswered: true,
        }
    }

    pub(super) fn give_back(mut self, unanswered: bool) {
        self.unanswered = unanswered;
    }
}

impl Deref for Checkout<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Drop for Checkout<'_> {
    fn drop(&mut self) {
        if self.unanswered && !self.connection.is_over() && self.connection.replies() == self.replies {
            // If no attempt may begin soon, the next request without a reply causes one.
            drop(
                self.reconnecting
                    .dial(Some(self.connection.id()), Instant::now() + NO_REPLY_AFTER * 4),
            );
        }
    }
}

/// One attempt to connect; it runs in a task of its own, so that nobody's impatience ends it for the others.
struct Attempt {
    reconnecting: Weak<ReconnectingConnection>,
    server: Arc<Server>,
    begin: Instant,
    /// The present connection, if it may be dead.
    silent: Option<Arc<Connection>>,
    urgent: Arc<Notify>,
}

impl Attempt {
    async fn run(self) -> Outcome {
        let outcome = match &self.silent {
            Some(silent) => self.beside(silent).await,
            None => self.open().await,
        };
        if let Err(error) = &outcome {
            tracing::debug!(server = %self.server.config.server(), ?error, "no connection");
        }
        if let Some(reconnecting) = self.reconnecting.upgrade() {
            reconnecting.finished(&self, &outcome);
        }
        outcome
    }

    /// Returns the silent connection or a new one, whichever replies first.
    async fn beside(&self, silent: &Arc<Connection>) -> Outcome {
        let replies = silent.replies();
        let opened = tokio::select! {
            biased;
            () = silent.ping() => return Ok(Arc::clone(silent)),
            opened = async {
                // A caller that waits for the outcome has already been patient.
                drop(timeout(NO_REPLY_AFTER, self.urgent.notified()).await);
                self.open().await
            } => opened,
        };
        if silent.replies() != replies {
            // It is alive: the reply to the ping is queued behind others.
            return Ok(Arc::clone(silent));
        }
        if opened.is_ok() {
            tracing::debug!(server = %self.server.config.server(), "a silent connection is replaced");
        }
        opened
    }

    async fn open(&self) -> Outcome {
        tokio::select! {
            () = sleep_until(self.begin) => {}
            () = self.server.moves() => {}
        }
        Connection::open(&self.server).await.map(Arc::new)
    }
}

impl fmt::Debug for ReconnectingConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("node", &self.server)
            .finish_non_exhaustive()
    }
}
