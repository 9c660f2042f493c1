//! One connection to one member, which ends at its first failure.
//!
//! Left alone, the driver would reconnect unnoticed, stay with a member that answers only pings, and send requests
//! long after their callers gave up. The client therefore runs the driver's task itself, and drops it in time.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SetOnce, watch};
use tokio::time::{self, Instant, sleep, timeout_at};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;
use zookeeper_client::{Client, Connector, Error as DriverError, EventType, MultiWriteError, SessionState};

use super::error::{DriverResult, step_error};
use super::liveness::SignOfLife;
use super::tunnel::Tunnel;
use crate::base::clock::{AtomicMoment, Clock, Moment};
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::base::timeouts::PING_INTERVAL;
use crate::base::lock;
use crate::base::random::HashMap;
use crate::base::task;
use crate::connect::ServerStream;
use crate::engine::{SessionProof, StepError};

/// Further calls wait in the client. A session has only one connection, so a heartbeat waits for those in flight.
const MAX_IN_FLIGHT: usize = 64;

/// The driver's task, which owns the socket.
type DriverTask = BoxFuture<'static, ()>;

/// Is set when a connection closes. A wait for it is then ready even if its task has used up its scheduling budget.
pub(super) type ClosedFlag = Arc<SetOnce<()>>;

/// Receives the task that the driver spawns.
struct TaskCatcher(Cell<Option<DriverTask>>);

impl spawns_core::Spawn for TaskCatcher {
    fn spawn(&self, task: spawns_core::Task) {
        self.0.set(Some(Box::into_pin(task.future)));
    }
}

/// Like [`start`], with TLS. The returned task also runs the tunnel.
pub(super) async fn start_encrypted(
    connector: Connector,
    session_timeout: Duration,
    server: ServerStream,
) -> io::Result<DriverResult<(Client, DriverTask)>> {
    let tunnel = Tunnel::bind().await?;
    let starting = start(connector, tunnel.secret_timeout(), tunnel.entrance()?);
    let mut forwarding = Box::pin(async move {
        if let Err(error) = tunnel.forward(server, session_timeout).await {
            tracing::debug!(%error, "the TLS connection has ended");
        }
        // The driver must still read the last reply, and must never find another program on the port.
        std::future::pending::<Infallible>().await
    });
    let started = tokio::select! {
        started = starting => started,
        never = &mut forwarding => match never {},
    };
    Ok(started.map(|(client, driver)| (client, select(driver, forwarding).map(drop).boxed())))
}

/// Connects, and returns the driver's task without starting it.
pub(super) async fn start(
    connector: Connector,
    session_timeout: Duration,
    address: SocketAddr,
) -> DriverResult<(Client, DriverTask)> {
    let endpoint = format!("tcp://{address}");
    let connector = connector.with_session_timeout(session_timeout).with_fail_eagerly();
    let mut connecting = Box::pin(connector.connect(&endpoint));
    poll_fn(|context| {
        let catcher = TaskCatcher(Cell::new(None));
        let _scope = spawns_core::enter(&catcher);
        connecting.as_mut().poll(context).map(|client| match client {
            Ok(client) => Ok((client, catcher.0.take().ok_or(DriverError::ClientClosed)?)),
            Err(DriverError::NoHosts) => Err(DriverError::ConnectionLoss),
            Err(error) => Err(error),
        })
    })
    .await
}

/// Sends a write that changes nothing. Later reads of the connection include every write that was answered before.
///
/// `sync` would not do, because a deposed leader answers it without asking a quorum.
pub(super) fn empty_write(client: &Client) -> impl Future<Output = DriverResult<()>> {
    let mut writer = client.new_multi_writer();
    let sent = writer.add_check_version("/", -1).map(|()| writer.commit());
    async {
        match sent?.await {
            // The leader checks the session first, and a refusal is committed like any other transaction.
            Ok(_)
            | Err(MultiWriteError::OperationFailed {
                source: DriverError::NoAuth,
                ..
            }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The member, the session and the timing of a connection.
#[derive(Debug)]
pub(super) struct MemberTerms {
    pub(super) address: String,
    pub(super) tick: Duration,
    /// How long requests may be pending without any of them being answered.
    pub(super) silence_timeout: Duration,
    pub(super) proof: Arc<SessionProof>,
    pub(super) progress: Arc<AtomicMoment>,
    pub(super) clock: Arc<dyn Clock>,
}

/// What the watch of an entry's node has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeWatch {
    Requested,
    Present,
    Ended(Result<EventType, StepError>),
}

/// The nodes that a connection watches, by path.
///
/// A watch is shared, and stays until its node changes. Every entry is removed sooner or later, so cancelling the watch
/// would only add a request to each hand-off.
pub(super) type WatchedNodes = Mutex<HashMap<String, watch::Receiver<NodeWatch>>>;

#[derive(Debug)]
pub(super) struct ZooKeeperConnection {
    terms: MemberTerms,
    pub(super) closed: ClosedFlag,
    pub(super) watched: WatchedNodes,
    traffic: Mutex<MemberTraffic>,
    in_flight: Semaphore,
}

#[derive(Debug)]
struct MemberTraffic {
    /// The driver ends the session when the last reference is dropped, if its task still runs.
    client: Option<Arc<Client>>,
    last_reply: Instant,
    last_probe: Instant,
    unproven: SignOfLife,
}

impl ZooKeeperConnection {
    /// Runs the driver's task, and proves the request for the session, which was `sent` then.
    pub(super) async fn establish(
        client: Client,
        mut driver: DriverTask,
        terms: MemberTerms,
        sent: Moment,
    ) -> Result<Self, StepError> {
        let closed = ClosedFlag::default();
        let mut state = client.state_watcher();
        let closing = Arc::clone(&closed);
        task::spawn(&Handle::current(), async move {
            // The driver logs every path, and paths contain owner ids. Without a subscriber this must be left alone,
            // because setting any makes `tracing` stop forwarding to `log` in the whole process.
            if !tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
                driver = Box::pin(driver.with_subscriber(Dispatch::none()));
            }
            tokio::select! {
                biased;
                () = closing.wait() => {}
                _ = state.changed() => {}
                () = &mut driver => {}
            }
            let _ = closing.set(());
        });
        let traffic = Mutex::new(MemberTraffic {
            client: Some(Arc::new(client)),
            last_reply: Instant::now(),
            last_probe: Instant::now(),
            unproven: SignOfLife { sent, answered: sent },
        });
        let connection = Self {
            terms,
            closed,
            watched: WatchedNodes::default(),
            traffic,
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
        };
        let write = connection.write_nothing().await?;
        lock(&connection.traffic).unproven = write;
        connection.terms.proof.confirm(sent);
        Ok(connection)
    }

    fn now(&self) -> Moment {
        Moment::of(&*self.terms.clock)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Closes the socket. The session lives on.
    pub(super) fn close(&self) {
        let _ = self.closed.set(());
    }

    /// The error for a request that was not sent, or for a watch.
    pub(super) fn lost(&self) -> StepError {
        StepError::none(step_error(&DriverError::ConnectionLoss, &self.terms.address).cause)
    }

    /// Makes requests, and closes the connection if they get no answer.
    pub(super) async fn run<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, StepError> {
        let _permit = self.in_flight.acquire().await;
        self.run_at_once(requests).await
    }

    /// Like [`run`](Self::run), ahead of the calls that wait in the client.
    pub(super) async fn run_at_once<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, StepError> {
        let client = lock(&self.traffic).client.clone().filter(|_| !self.is_closed());
        let client = client.ok_or_else(|| self.lost())?;
        let requests = pin!(requests(Arc::clone(&client)));
        let mut requests = pin!(async {
            tokio::select! {
                biased;
                result = requests => result,
                never = self.follow_progress(&client) => match never {},
            }
        });
        let timeout = self.terms.silence_timeout;
        let mut since = Instant::now();
        let result = loop {
            match timeout_at(since + timeout, &mut requests).await {
                Ok(result) => {
                    if matches!(result, Err(DriverError::SessionExpired)) {
                        self.terms.proof.mark_gone();
                    }
                    break result.map_err(|error| step_error(&error, &self.terms.address));
                }
                // Replies arrive in order, so the member is still working on earlier requests.
                Err(_) if lock(&self.traffic).last_reply > since => since = lock(&self.traffic).last_reply,
                Err(_) => {
                    break Err(StepError::no_answer(&self.terms.address, timeout));
                }
            }
        };
        match &result {
            Ok(_) => lock(&self.traffic).last_reply = Instant::now(),
            Err(error) if error.is_unanswered() => self.close(),
            Err(_) => {}
        }
        result
    }

    /// Notes that a slow member still answers, because a call of several round trips shows that only at its end.
    async fn follow_progress(&self, client: &Client) -> Infallible {
        loop {
            sleep(NO_REPLY_AFTER).await;
            if self.claim_probe(NO_REPLY_AFTER) && client.sync("/").boxed().await.is_ok() {
                self.terms.progress.raise(self.now());
                lock(&self.traffic).last_reply = Instant::now();
            }
        }
    }

    /// Whether the caller must send a probe, because there was neither a reply nor a probe within `interval`.
    fn claim_probe(&self, interval: Duration) -> bool {
        let mut traffic = lock(&self.traffic);
        let is_due = traffic.last_reply.max(traffic.last_probe).elapsed() >= interval;
        if is_due {
            traffic.last_probe = Instant::now();
        }
        is_due
    }

    /// Waits for the event of a watcher. Polling one after the end of the driver's task would panic.
    pub(super) async fn event<T>(&self, event: impl Future<Output = T>) -> Result<T, StepError> {
        tokio::select! {
            biased;
            () = self.closed.wait() => Err(self.lost()),
            event = event => Ok(event),
            never = self.probe_while_silent() => match never {},
        }
    }

    /// Finds a member that is frozen or cut off, which would leave a waiter unaware of a release.
    async fn probe_while_silent(&self) -> Infallible {
        loop {
            sleep(PING_INTERVAL / 2).await;
            if self.claim_probe(PING_INTERVAL) {
                // This needs the leader but not its disk. Without a reply, `run` closes the connection.
                drop(self.run_at_once(async |client| client.sync("/").await).boxed().await);
            }
        }
    }

    async fn write_nothing(&self) -> Result<SignOfLife, StepError> {
        let sent = self.now();
        self.run_at_once(async |client| empty_write(&client).await).await?;
        Ok(SignOfLife {
            sent,
            answered: self.now(),
        })
    }

    /// Proves the previous heartbeat, as soon as that is possible.
    pub(super) async fn heartbeat(&self) -> Result<(), StepError> {
        let due = lock(&self.traffic).unproven.provable_from(self.terms.tick);
        self.event(sleep(due.since(self.now()))).await?;
        let write = self.write_nothing().await?;
        if let Some(proven) = lock(&self.traffic).unproven.follow_with(write, self.terms.tick) {
            self.terms.proof.confirm(proven);
        }
        Ok(())
    }

    pub(super) async fn end_session(&self) -> Result<(), StepError> {
        let client = lock(&self.traffic).client.take();
        let state = client.ok_or_else(|| self.lost())?.state_watcher();
        let _ = time::timeout(self.terms.silence_timeout, self.closed.wait()).await;
        self.close();
        if !matches!(state.peek_state(), SessionState::Closed | SessionState::Expired) {
            return Err(StepError::possible(self.lost().cause));
        }
        self.terms.proof.mark_gone();
        Ok(())
    }
}

impl Drop for ZooKeeperConnection {
    fn drop(&mut self) {
        self.close();
    }
}
