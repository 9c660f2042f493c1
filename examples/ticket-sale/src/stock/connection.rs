//! The stock's connection to the server, with reconnects and retries.

use crate::backoff::Backoff;
use crate::error::SaleError;
use crate::server::{PASSWORD_VARIABLE, Server};
use futures_util::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, ErrorKind, FromRedisValue, IntoConnectionInfo, Pipeline, RedisError,
    ServerErrorKind, Value,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Timeout for one reply, and for one connection attempt.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A Lua script and its SHA-1 hash.
#[derive(Debug)]
pub(super) struct Script {
    text: &'static str,
    hash: String,
}

impl Script {
    pub(super) fn new(text: &'static str) -> Self {
        let hash = redis::Script::new(text).get_hash().to_owned();
        Self { text, hash }
    }
}

/// The commands of one round trip.
#[derive(Debug)]
pub(super) enum StockRequest<'a> {
    /// Plain commands.
    Commands(Pipeline),
    /// A script on one key.
    Script(&'a Script, &'a str, Vec<String>),
}

/// One connection shared by all buyers of this process.
#[derive(Debug)]
pub(super) struct ReconnectingConnection {
    client: Client,
    current: Mutex<Option<(u64, MultiplexedConnection)>>,
    trips: AtomicU64,
}

impl ReconnectingConnection {
    pub(super) fn new(server: &Server) -> Result<Self, SaleError> {
        // The driver encrypts with the process's provider, and would panic in a build that has two.
        #[cfg(feature = "tls")]
        #[allow(deprecated, reason = "ring has no post-quantum algorithms, but is quick to build")]
        drop(rustls::crypto::ring::default_provider().install_default());

        let misread = |_| SaleError::Refused("invalid server URL".to_owned());
        let info = server.url.as_str().into_connection_info().map_err(misread)?;

        // With RESP2, the driver does not show the reply to a login, which may quote the password.
        let mut settings = info
            .redis_settings()
            .clone()
            .set_protocol(redis::ProtocolVersion::RESP2);
        if let Some(password) = &server.password {
            settings = settings.set_password(password);
        }

        let info = info
            .set_redis_settings(settings)
            .set_tcp_settings(TcpSettings::default().set_nodelay(true));
        Ok(Self {
            client: Client::open(info).map_err(misread)?,
            current: Mutex::new(None),
            trips: AtomicU64::new(0),
        })
    }

    /// How many requests were sent so far.
    pub(super) fn trips(&self) -> u64 {
        self.trips.load(Ordering::Relaxed)
    }

    /// Opens a dedicated connection.
    pub(super) fn connect(&self) -> BoxFuture<'_, Result<MultiplexedConnection, SaleError>> {
        // The driver's future is large. Boxing keeps it out of the future of every request.
        Box::pin(async {
            let config = AsyncConnectionConfig::new()
                .set_connection_timeout(Some(REPLY_TIMEOUT))
                .set_response_timeout(Some(REPLY_TIMEOUT));

            // The driver has no timeout for the handshake that follows the TCP connect.
            let connecting = self.client.get_multiplexed_async_connection_with_config(&config);
            match tokio::time::timeout(REPLY_TIMEOUT, connecting).await {
                Ok(result) => result.map_err(|error| sale_error(&error)),
                Err(_) => Err(SaleError::Unreachable("timed out connecting".to_owned())),
            }
        })
    }

    /// Sends an idempotent request. Retries until it gets a reply, the backoff times out, or `until` is reached.
    pub(super) async fn query(&self, request: &StockRequest<'_>, until: Option<Instant>) -> Result<Value, SaleError> {
        let mut backoff = Backoff::until(until);
        loop {
            match self.send(request).await {
                Ok(answer) => return Ok(answer),
                Err(error) => backoff.wait_after(error).await?,
            }
        }
    }

    /// Sends the request once, on the shared connection.
    async fn send(&self, request: &StockRequest<'_>) -> Result<Value, SaleError> {
        let (number, mut connection) = self.connection().await?;
        let answer = self.send_over(&mut connection, request).await;
        if answer.as_ref().is_err_and(SaleError::is_transient) {
            self.forget(number).await;
        }
        answer
    }

    /// Sends the request once, on the given connection.
    pub(super) async fn send_over(
        &self,
        connection: &mut MultiplexedConnection,
        request: &StockRequest<'_>,
    ) -> Result<Value, SaleError> {
        self.trips.fetch_add(1, Ordering::Relaxed);

        let answer = match request {
            StockRequest::Commands(commands) => commands.query_async(connection).await,
            StockRequest::Script(script, key, arguments) => {
                let call = |command: &str, script: &str| {
                    let mut call = redis::cmd(command);
                    call.arg(script).arg(1).arg(key).arg(arguments);
                    call
                };
                match call("EVALSHA", &script.hash).query_async(connection).await {
                    Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                        self.trips.fetch_add(1, Ordering::Relaxed);
                        call("EVAL", script.text).query_async(connection).await
                    }
                    answer => answer,
                }
            }
        };
        answer.map_err(|error| sale_error(&error))
    }

    async fn connection(&self) -> Result<(u64, MultiplexedConnection), SaleError> {
        let mut current = self.current.lock().await;
        if let Some((number, connection)) = &*current {
            return Ok((*number, connection.clone()));
        }

        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let connection = self.connect().await?;
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        *current = Some((number, connection.clone()));
        Ok((number, connection))
    }

    /// Drops a broken connection, unless another caller has replaced it already.
    async fn forget(&self, number: u64) {
        self.current.lock().await.take_if(|(current, _)| *current == number);
    }
}

/// Classifies an error of the driver.
fn sale_error(error: &RedisError) -> SaleError {
    let text = error.to_string();
    let is_transient = error.is_io_error()
        || error.is_connection_dropped()
        || error.is_timeout()
        || matches!(
            error.kind(),
            ErrorKind::Server(
                ServerErrorKind::BusyLoading
                    | ServerErrorKind::MasterDown
                    | ServerErrorKind::TryAgain
                    | ServerErrorKind::ClusterDown
            )
        );

    if is_transient {
        SaleError::Unreachable(text)
    } else if text.contains("NOAUTH") {
        SaleError::Refused(format!("{text} (set {PASSWORD_VARIABLE}, or use --password-file)"))
    } else {
        SaleError::Refused(text)
    }
}

/// Converts a reply to the expected type.
pub(super) fn decode<T: FromRedisValue>(reply: Value) -> Result<T, SaleError> {
    T::from_redis_value(reply).map_err(|error| SaleError::Refused(error.to_string()))
}
