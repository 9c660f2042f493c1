//! One connection, from its making to its end.

mod evaluation;

pub(super) use self::evaluation::Then;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, PushInfo, PushKind, Value};
use tokio::time::{Instant, timeout, timeout_at};

use super::config::RedisConfig;
use super::endpoint::Endpoint;
use super::offset::ServerOffset;
use super::quarantine::Quarantine;
#[cfg(feature = "tls")]
use super::refusal::not_tls;
use super::refusal::{broken, is_replica, no_master, no_server, not_connected, server_refused, too_old};
use super::reply::{is_master, not_understood, time_reply};
use super::server::Server;
use super::version::{check, is_sentinel};
use crate::engine::{Cause, StepError};
use crate::error::Effect;

/// The id of the next connection of this process.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// One connection that was made, with what is known of the server behind it. It is used until it is over, and then
/// replaced by its link.
pub(super) struct Connection {
    id: u64,
    server: Arc<Server>,
    endpoint: Arc<Endpoint>,
    quarantine: Option<Quarantine>,
    driver: MultiplexedConnection,
    offset: ServerOffset,
    closed: Arc<AtomicBool>,
    replies: AtomicU64,
}

/// Why a request has no good answer.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: StepError,
    /// Whether the request can do nothing more: it was answered, or never sent.
    pub(super) settled: bool,
}

impl Connection {
    /// Connects within the connect limit, on the runtime that it is called in. `on_push` must not block.
    pub(super) async fn open(server: &Arc<Server>) -> Result<Self, StepError> {
        Self::open_with_pushes(server, |_| {}).await
    }

    pub(super) async fn open_with_pushes(
        server: &Arc<Server>,
        on_push: impl Fn(PushInfo) + Send + Sync + 'static,
    ) -> Result<Self, StepError> {
        let limit = server.config.connect_limit;
        let too_slow = || StepError::none(Cause::Unreachable(format!("no connection within {limit:?}")));
        let opening = async {
            let endpoint = server.endpoint().await?;
            tokio::select! {
                biased;
                () = endpoint.ended() => Err(StepError::none(moved())),
                error = spoken_to_in_plain_text(&endpoint, limit / 2) => Err(error),
                outcome = Self::open_at(server, &endpoint, on_push) => {
                    let mut connection = outcome?;
                    if let Some(longest) = server.config.quarantine {
                        let looking = Quarantine::look(&connection, longest, Instant::now() + limit);
                        connection.quarantine = Some(looking.await?);
                    }
                    Ok(connection)
                }
            }
        };
        timeout(limit, opening).await.unwrap_or_else(|_| Err(too_slow()))
    }

    async fn open_at(
        server: &Arc<Server>,
        endpoint: &Arc<Endpoint>,
        on_push: impl Fn(PushInfo) + Send + Sync + 'static,
    ) -> Result<Self, StepError> {
        let closed = Arc::new(AtomicBool::new(false));
        let closing = SetOnDrop(Arc::clone(&closed));
        let client = endpoint
            .config
            .client()
            .map_err(|error| StepError::none(Cause::Unreachable(error.to_string())))?;
        let config = endpoint
            .config
            .connection_config()
            .set_push_sender(move |push: PushInfo| {
                if push.kind == PushKind::Disconnection {
                    closing.0.store(true, Ordering::Release);
                }
                on_push(push);
                Ok::<(), ()>(())
            });
        let mut driver = client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .map_err(|error| not_connected(&server.config, &error))?;
        // From here on the closure belongs to the driver's task alone, and ends with it.
        drop(config);

        let mut handshake = redis::pipe();
        handshake.cmd("HELLO").arg(3);
        handshake
            .cmd("CLIENT")
            .arg("SETNAME")
            .arg(server.config.name_on_server());
        handshake.cmd("TIME");
        if endpoint.must_be_master {
            handshake.cmd("ROLE");
        }
        server.count_request();
        let sent = server.now();
        let replies = driver
            .send_packed_commands(&handshake, 0, handshake.len())
            .await
            .map_err(|error| not_connected(&server.config, &error))?;
        let received = server.now();
        let [hello, _name, time, role @ ..] = replies.as_slice() else {
            return Err(StepError::none(Cause::Unreachable(
                "the handshake was not understood".to_owned(),
            )));
        };
        if is_sentinel(hello) {
            return Err(StepError::none(no_server()));
        }
        for value in [hello, time].into_iter().chain(role) {
            if let Value::ServerError(error) = value {
                return Err(StepError {
                    effect: Effect::None,
                    ..server_refused(&server.config, error)
                });
            }
        }
        check(hello).map_err(|told| StepError::none(too_old(&told)))?;
        let server_time = time_reply(time)
            .ok_or_else(|| StepError::none(Cause::Unreachable("the server's time was not understood".to_owned())))?;
        // A master that is on its way to be one, or was one until lately, has nothing to say.
        if role.first().is_some_and(|role| !is_master(role)) {
            return Err(StepError::none(no_master()));
        }
        server.note_reply();
        let connection = Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            server: Arc::clone(server),
            endpoint: Arc::clone(endpoint),
            quarantine: None,
            driver,
            offset: ServerOffset::new(server_time, sent, received),
            closed,
            replies: AtomicU64::new(0),
        };
        connection.learn_uptime().await?;
        Ok(connection)
    }

    /// Asks which run of the server this is, where that matters. A refusal is kept; without an answer there is no connection.
    async fn learn_uptime(&self) -> Result<(), StepError> {
        if !self.server.config.learns_uptime() {
            return Ok(());
        }
        let until = Instant::now() + self.server.config.connect_limit;
        let info = match self.request(redis::cmd("INFO").arg("server"), until).await {
            Err(failure) if !failure.settled => return Err(failure.error),
            settled => settled.map_err(|failure| failure.error),
        };
        self.server.uptime.learn(&info, self.server.now());
        Ok(())
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Counts replies. The same count again means that the connection was silent in between.
    pub(super) fn replies(&self) -> u64 {
        self.replies.load(Ordering::Relaxed)
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// The server that it leads to, which sentinels may have named.
    pub(super) fn endpoint_config(&self) -> &RedisConfig {
        &self.endpoint.config
    }

    pub(super) fn offset(&self) -> &ServerOffset {
        &self.offset
    }

    /// Whether it is broken, its runtime ended, or the state is kept elsewhere by now.
    pub(super) fn is_over(&self) -> bool {
        self.closed.load(Ordering::Acquire) || self.endpoint.is_over()
    }

    pub(super) fn quarantine(&self) -> Option<&Quarantine> {
        self.quarantine.as_ref()
    }

    /// Uses it no more: the next connection begins anew.
    pub(super) fn give_up(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Ends when the state is kept elsewhere.
    pub(super) async fn moved(&self) {
        self.endpoint.ended().await;
    }

    /// What comes of a request; nothing if the state moves away before.
    async fn unless_moved<T>(&self, reply: impl Future<Output = T>) -> Result<T, Failure> {
        if !self.endpoint.can_end() {
            return Ok(reply.await);
        }
        tokio::select! {
            biased;
            () = self.endpoint.ended() => Err(Failure {
                error: StepError::possible(moved()),
                settled: false,
            }),
            reply = reply => Ok(reply),
        }
    }

    /// The server's own error. One that says that it is a replica ends the connection: the next one may find the master.
    fn refused(&self, error: &redis::ServerError) -> StepError {
        let error = server_refused(&self.server.config, error);
        if is_replica(&error.cause) {
            self.server.note_demotion();
            self.give_up();
        }
        error
    }

    /// Sends one command and waits for its reply until `until`. Dropping the future does no harm to the connection.
    pub(super) async fn request(&self, command: &Cmd, until: Instant) -> Result<Value, Failure> {
        within(until, self.send(command)).await
    }

    /// Sends commands together and waits for all replies until `until`; an error of the server's stands in the place of its reply.
    pub(super) async fn request_all(&self, commands: &redis::Pipeline, until: Instant) -> Result<Vec<Value>, Failure> {
        within(until, self.send_all(commands)).await
    }

    /// As [`request`](Self::request), without a limit.
    async fn send(&self, command: &Cmd) -> Result<Value, Failure> {
        if self.server.config.asking {
            return self.send_on_the_way(command).await;
        }
        let mut driver = self.driver.clone();
        self.server.count_request();
        let reply = self.unless_moved(driver.send_packed_command(command)).await?;
        match self.received(reply)? {
            Value::ServerError(error) => Err(Failure {
                error: self.refused(&error),
                settled: true,
            }),
            value => Ok(value),
        }
    }

    /// As [`send`](Self::send), for a slot that is on its way to this server.
    async fn send_on_the_way(&self, command: &Cmd) -> Result<Value, Failure> {
        let mut both = redis::pipe();
        both.cmd("ASKING").add_command(command.clone());
        let mut replies = self.send_all(&both).await?;
        match replies.pop() {
            Some(Value::ServerError(error)) => Err(Failure {
                error: self.refused(&error),
                settled: true,
            }),
            Some(value) => Ok(value),
            None => Err(not_understood()),
        }
    }

    /// As [`request_all`](Self::request_all), without a limit.
    async fn send_all(&self, commands: &redis::Pipeline) -> Result<Vec<Value>, Failure> {
        let mut driver = self.driver.clone();
        self.server.count_request();
        let replies = driver.send_packed_commands(commands, 0, commands.len());
        let replies = self.unless_moved(replies).await?;
        self.received(replies)
    }

    /// Notes a reply. An error of the connection ends it.
    fn received<T>(&self, reply: redis::RedisResult<T>) -> Result<T, Failure> {
        match reply {
            Ok(reply) => {
                // Two replies at once may count as one, which is enough.
                self.replies.store(self.replies() + 1, Ordering::Relaxed);
                self.server.note_reply();
                Ok(reply)
            }
            Err(error) => {
                self.give_up();
                Err(Failure {
                    error: broken(&self.server.config, &error),
                    settled: false,
                })
            }
        }
    }

    /// Returns once the server replies to a ping on this connection, and never if it does not.
    pub(super) async fn ping(&self) {
        let mut driver = self.driver.clone();
        // A refusal is a reply too.
        let reply = driver.send_packed_command(&redis::cmd("PING")).await;
        if self.received(reply).is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Ends the wait for a reply at `until`.
async fn within<T>(until: Instant, reply: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let began = Instant::now();
    timeout_at(until, reply).await.unwrap_or_else(|_| {
        Err(Failure {
            error: StepError::possible(Cause::NoReply("answer", began.elapsed())),
            settled: false,
        })
    })
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("node", &self.server)
            .field("over", &self.is_over())
            .finish_non_exhaustive()
    }
}

/// Set when the driver's task ends, however it ends: with its connection, or with its runtime.
struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Ends when a port that was to speak TLS has answered in plain text, with that error.
#[cfg(feature = "tls")]
async fn spoken_to_in_plain_text(endpoint: &Endpoint, delay: Duration) -> StepError {
    if endpoint.config.is_encrypted() {
        super::tls::answers_in_plain_text(endpoint.config.connection_info(), delay).await;
        return not_tls(&endpoint.config);
    }
    std::future::pending().await
}

#[cfg(not(feature = "tls"))]
async fn spoken_to_in_plain_text(_place: &Endpoint, _delay: Duration) -> StepError {
    std::future::pending().await
}

fn moved() -> Cause {
    Cause::Unreachable("the master has moved".to_owned())
}
