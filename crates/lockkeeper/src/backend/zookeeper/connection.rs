//! One connection to one ZooKeeper member. The connection ends at its first failure, and the session then opens a new
//! one.
//!
//! The driver normally spawns a background task that owns the socket. Left alone, that task would reconnect unnoticed,
//! stay with a member that replies only to pings, and send requests long after their callers gave up. So this module
//! catches the task when the driver spawns it, and runs it itself. To close the connection, it drops the task.

use std::cell::Cell;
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
use crate::base::lock;
use crate::base::random::HashMap;
use crate::base::task;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::base::timeouts::PING_INTERVAL;
use crate::connect::ServerStream;
use crate::engine::{SessionProof, StepError};

/// The most calls in flight. Further ones wait in the client.
///
/// A session has only one connection, on which replies arrive in order. So a heartbeat's reply waits behind those of
/// all requests in flight, and without a limit a burst of calls could delay it for too long.
const MAX_IN_FLIGHT: usize = 64;

/// With this version, ZooKeeper's `check` only requires that the node exists.
pub(super) const ANY_VERSION: i32 = -1;

/// The driver's task, which owns the socket.
type DriverTask = BoxFuture<'static, ()>;

/// A flag that is set when a connection closes.
///
/// It must be a `SetOnce`, because a wait for it must be ready whenever the flag is set. Most of tokio's other
/// primitives may return `Pending` anyway, to let other tasks run. `ZooKeeperConnection::event` would then go on to
/// poll one of the driver's watchers, which panics on a closed connection.
pub(super) type ClosedFlag = Arc<SetOnce<()>>;

/// A fake executor that catches the task which the driver spawns, instead of running it.
struct TaskCatcher(Cell<Option<DriverTask>>);

impl spawns_core::Spawn for TaskCatcher {
    fn spawn(&self, task: spawns_core::Task) {
        self.0.set(Some(Box::into_pin(task.future)));
    }
}

/// Like [`start`], but over the TLS stream `server`.
///
/// The driver connects through a [tunnel](super::tunnel), which the returned task also runs.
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
        // Keep the tunnel's port open until the driver's task is dropped. The driver may still have to read the last
        // reply, and if it reconnects, it must not find another program on that port.
        std::future::pending::<!>().await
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
        // While `_scope` exists, a task that the driver spawns goes to `catcher`.
        let catcher = TaskCatcher(Cell::new(None));
        let _scope = spawns_core::enter(&catcher);
        connecting.as_mut().poll(context).map(|client| match client {
            Ok(client) => Ok((client, catcher.0.take().ok_or(DriverError::ClientClosed)?)),
            // The driver has tried its only address, and has failed.
            Err(DriverError::NoHosts) => Err(DriverError::ConnectionLoss),
            Err(error) => Err(error),
        })
    })
    .await
}

/// Sends a write that changes nothing, to bring the member up to date.
///
/// A member may lag behind the leader. But it must catch up before it can reply to a write. So later reads on this
/// connection include every write that was confirmed to any client before.
///
/// ZooKeeper has the request `sync` for this purpose. That would not do, because a leader that has been replaced
/// replies to it without asking a quorum, and so may lack the new leader's writes.
///
/// The request is sent at once, even before the future is polled.
pub(super) fn empty_write(client: &Client) -> impl Future<Output = DriverResult<()>> {
    let mut writer = client.new_multi_writer();
    let sent = writer.add_check_version("/", ANY_VERSION).map(|()| writer.commit());
    async {
        match sent?.await {
            // The user may lack the permission to check `/`. That refusal serves just as well as a success. The leader
            // checks the session before the permission, and orders a refused write among the others like an accepted
            // one.
            Ok(_)
            | Err(MultiWriteError::OperationFailed {
                source: DriverError::NoAuth,
                ..
            }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The settings of a connection to one member, and the state that it shares with its session.
#[derive(Debug)]
pub(super) struct MemberTerms {
    pub(super) address: String,
    /// The servers' `tickTime`, as the URL states it or as it was estimated while connecting.
    pub(super) tick: Duration,
    /// How long requests may be pending without any reply, before the connection is closed.
    pub(super) silence_timeout: Duration,
    /// Until when the session is certain to last. The connection's heartbeats extend that time.
    pub(super) proof: Arc<SessionProof>,
    /// Where the connection notes that a slow member still replies. The services read it through
    /// `Ensemble::last_progress`, so that they do not give up on that member.
    pub(super) progress: Arc<AtomicMoment>,
    pub(super) clock: Arc<dyn Clock>,
}

/// The state of the watch on one entry's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeWatch {
    /// The member has not yet replied to the request for the watch.
    Requested,
    /// The node existed when the watch was set, and has not changed since.
    Present,
    /// The node has changed or is gone, or the connection has failed.
    Ended(Result<EventType, StepError>),
}

/// The nodes that a connection watches, by path.
///
/// Local callers share the watch of a node. The watch stays until the node changes, even if no caller is left. That
/// leaks nothing, because each node is an entry, and so is removed sooner or later. Cancelling the watch would only
/// cost one more request each time that the lock changes hands.
pub(super) type WatchedNodes = Mutex<HashMap<String, watch::Receiver<NodeWatch>>>;

/// An open connection of one session. Dropping it closes the socket.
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
    /// The driver's handle, until `end_session` takes it. Dropping the last reference makes the driver end the session
    /// on the servers, provided that its task still runs.
    client: Option<Arc<Client>>,
    last_reply: Instant,
    last_probe: Instant,
    /// The latest heartbeat, which does not extend the session's proof yet. Its own reply does not show that the leader
    /// has counted it. Only the reply to the next heartbeat *proves* that (see `liveness.rs`).
    unproven: SignOfLife,
}

impl ZooKeeperConnection {
    /// Starts the driver's task, and establishes the first proof of the session on this connection.
    ///
    /// `sent` is when the request to open or resume the session was sent. The reply to one write proves that the
    /// session's timeout counts from `sent` or later. Unlike a heartbeat, this write need not wait for a tick, because
    /// a member passes the request for a session to the leader at once.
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
            // Silence the driver, because it logs every path, and paths contain owner ids.
            //
            // Skip this if the application has no `tracing` subscriber. It may then rely on `tracing` forwarding events
            // to the `log` crate. Setting any subscriber, even an empty one, would end that in the whole process.
            if !tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
                driver = Box::pin(driver.with_subscriber(Dispatch::none()));
            }

            tokio::select! {
                biased;
                () = closing.wait() => {}
                // The driver has lost its connection, or the session has ended. Stop it before it reconnects.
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

    /// The error for a closed connection. Its effect is `None`, so it must not be used for a write that may have been
    /// sent.
    pub(super) fn lost(&self) -> StepError {
        StepError::none(step_error(&DriverError::ConnectionLoss, &self.terms.address).cause)
    }

    /// Runs requests, and closes the connection if the member stays silent for too long.
    pub(super) async fn run<T, F: Future<Output = DriverResult<T>>>(
        &self,
        requests: impl FnOnce(Arc<Client>) -> F,
    ) -> Result<T, StepError> {
        let _permit = self.in_flight.acquire().await;
        self.run_at_once(requests).await
    }

    /// Like [`run`](Self::run), but exempt from `MAX_IN_FLIGHT`, so that a heartbeat does not wait behind other calls.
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
                // Another call has got a reply meanwhile. Replies arrive in order, so the member is still working on
                // earlier requests. Count the timeout from that reply.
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

    /// Probes the member during a slow call, and counts each reply as progress.
    ///
    /// A call may take several round trips, but this connection sees only its final result. So a slow member would look
    /// silent until then. A *probe* is a `sync` request that is sent only to get a reply in the meantime.
    async fn follow_progress(&self, client: &Client) -> ! {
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

    /// Waits for an event, such as that of a watcher, and fails when the connection closes.
    ///
    /// The check for a closed connection comes first, because polling a watcher after the end of the driver's task
    /// would panic.
    pub(super) async fn event<T>(&self, event: impl Future<Output = T>) -> Result<T, StepError> {
        tokio::select! {
            biased;
            () = self.closed.wait() => Err(self.lost()),
            event = event => Ok(event),
            never = self.probe_while_silent() => match never {},
        }
    }

    /// Probes the member while a watch waits in silence. If the member were frozen or cut off, a waiter would otherwise
    /// never learn of a release.
    async fn probe_while_silent(&self) -> ! {
        loop {
            sleep(PING_INTERVAL / 2).await;
            if self.claim_probe(PING_INTERVAL) {
                // `sync` needs a reply from the leader, but no disk write. Without a reply, `run_at_once` closes the
                // connection.
                drop(self.run_at_once(async |client| client.sync("/").await).boxed().await);
            }
        }
    }

    /// Sends an `empty_write`, and returns when it was sent and when its reply arrived.
    async fn write_nothing(&self) -> Result<SignOfLife, StepError> {
        let sent = self.now();
        self.run_at_once(async |client| empty_write(&client).await).await?;
        Ok(SignOfLife {
            sent,
            answered: self.now(),
        })
    }

    /// Sends a heartbeat, whose reply proves the previous one. It first waits until a tick has passed since the
    /// previous heartbeat's reply, because only then has the member reported that heartbeat to the leader.
    pub(super) async fn heartbeat(&self) -> Result<(), StepError> {
        let due = lock(&self.traffic).unproven.provable_from(self.terms.tick);
        self.event(sleep(due.since(self.now()))).await?;

        let write = self.write_nothing().await?;
        if let Some(proven) = lock(&self.traffic).unproven.follow_with(write, self.terms.tick) {
            self.terms.proof.confirm(proven);
        }
        Ok(())
    }

    /// Ends the session on the servers, by dropping the driver's handle and waiting until its task has finished.
    pub(super) async fn end_session(&self) -> Result<(), StepError> {
        let client = lock(&self.traffic).client.take();
        let state = client.ok_or_else(|| self.lost())?.state_watcher();
        let _ = time::timeout(self.terms.silence_timeout, self.closed.wait()).await;
        self.close();

        // The connection has closed without a confirmation, so the session may or may not have ended.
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
