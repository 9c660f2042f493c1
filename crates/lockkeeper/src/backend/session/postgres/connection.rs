//! One connection, and the search for the primary.

use std::future::poll_fn;
use std::mem::replace;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, NoTls, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::config::PostgresConfig;
use super::error::{PRIMARY_ADVICE, SETTLED, malformed_reply, session_gone, to_error};
use crate::base::{lock, task};
use crate::connect::{Duplex, HostAddress, HostSearch, ServerStream};
use crate::engine::{Cause, NO_REPLY_AFTER, StepError};
use crate::error::Refusal;
use crate::postgres::schema;

const OLDEST_SERVER: i32 = 14;

/// What `version()` in the schema returns.
const SCHEMA_VERSION: i32 = 1;

/// Receives the payload of each notification.
pub(super) type NotificationSink = Arc<dyn Fn(&str) + Send + Sync>;

type QueryValues<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A connection that has at most one request in flight, so that a warning belongs to that request.
pub(super) struct PostgresConnection {
    client: Client,
    config: Arc<PostgresConfig>,
    server: String,
    /// `None` for a unix socket.
    address: Option<HostAddress>,
    /// When the server was started.
    pub(super) started: Option<SystemTime>,
    /// Whether the server has warned that a commit may not have reached the standby.
    is_unconfirmed: Arc<AtomicBool>,
    /// Dropping it closes the socket, even during a request.
    pub(super) driver: oneshot::Sender<()>,
}

/// Opens the connections of one keeper.
#[derive(Debug)]
pub(super) struct PrimarySearch {
    pub(super) config: Arc<PostgresConfig>,
    pub(super) round_trips: AtomicU64,
    /// When the current server was started, which identifies it even behind a proxy. Only a flush reveals a deposed
    /// primary, so all connections follow the latest new connection or confirmed heartbeat.
    pub(super) current: watch::Sender<Option<SystemTime>>,
    /// The address of the current server, and whether a flush has failed there.
    last_used: Mutex<Option<(HostAddress, bool)>>,
}

impl PrimarySearch {
    pub(super) fn new(config: PostgresConfig) -> Self {
        Self {
            config: Arc::new(config),
            round_trips: AtomicU64::new(0),
            current: watch::Sender::new(None),
            last_used: Mutex::default(),
        }
    }

    /// Connects to a server that accepts writes, and creates the schema if it is missing.
    pub(super) async fn connect(&self, sink: Option<NotificationSink>) -> Result<PostgresConnection, StepError> {
        let last_used = lock(&self.last_used).clone();
        let search = HostSearch {
            previous: last_used
                .as_ref()
                .filter(|(_, has_failed)| *has_failed)
                .map(|(address, _)| address),
            first: last_used.as_ref().map_or(0, |(address, _)| address.index),
            ..HostSearch::of(&self.config.session.members)
        };
        let connected = async {
            let connection = PostgresConnection::open(&self.config, search, sink, true).await?;
            connection.prepare_schema().await?;
            self.follow(&connection);
            Ok(connection)
        };
        connected.await.map_err(|error: StepError| StepError::none(error.cause))
    }

    /// Makes a server the current one, because it has confirmed a flush.
    pub(super) async fn confirm(&self, connection: &mut PostgresConnection) {
        if !self.is_current(connection) {
            // A connection to a pooler outlives the server behind it.
            let Ok(started) = connection.check_server(true).await else {
                return;
            };
            connection.started = Some(started);
        }
        self.follow(connection);
    }

    fn follow(&self, connection: &PostgresConnection) {
        *lock(&self.last_used) = connection.address.clone().map(|address| (address, false));
        (self.current).send_if_modified(|current| replace(current, connection.started) != connection.started);
    }

    /// Makes the next search try this connection's server last, unless another is already in use.
    pub(super) fn avoid(&self, connection: &PostgresConnection) {
        if let Some((_, has_failed)) = &mut *lock(&self.last_used) {
            *has_failed |= self.is_current(connection);
        }
    }

    pub(super) fn is_current(&self, connection: &PostgresConnection) -> bool {
        *self.current.borrow() == connection.started
    }
}

impl PostgresConnection {
    /// Connects to the first of the hosts that responds, and that is a primary if `needs_primary`.
    pub(super) async fn open(
        config: &Arc<PostgresConfig>,
        search: HostSearch<'_>,
        sink: Option<NotificationSink>,
        needs_primary: bool,
    ) -> Result<Self, StepError> {
        let sink = &sink;
        let attempt = move |address: Option<HostAddress>| async move {
            let mode = config.driver.get_ssl_mode();
            let mut connection = Self::log_in(config, address.clone(), mode, sink.clone()).await;
            let is_tls_fault = |error: &StepError| matches!(error.cause, Cause::Tls(..));
            if config.may_be_plain() && connection.as_ref().is_err_and(is_tls_fault) {
                let plain = Self::log_in(config, address, SslMode::Disable, sink.clone()).await;
                connection = plain.or(connection);
            }
            let mut connection = connection?;
            connection.started = Some(connection.check_server(needs_primary).await?);
            Ok(connection)
        };
        let (hosts, limit) = (search.hosts, config.session.options.connect_limit);
        if hosts[0].0.starts_with('/') {
            let silence = |_| Err(StepError::none(Cause::no_reply("connection", &hosts[0].0, limit)));
            return timeout(limit, attempt(None)).await.unwrap_or_else(silence);
        }
        let search = HostSearch {
            stagger: NO_REPLY_AFTER.min(limit / 4),
            limit,
            ..search
        };
        search.run(|address| attempt(Some(address)).boxed()).await
    }

    async fn log_in(
        config: &Arc<PostgresConfig>,
        address: Option<HostAddress>,
        ssl_mode: SslMode,
        sink: Option<NotificationSink>,
    ) -> Result<Self, StepError> {
        let options = &config.session.options;
        let server = (address.as_ref()).map_or_else(|| config.session.servers(), HostAddress::authority);
        let (login, mut driver) = (options.current_login(&server).await?, config.driver.clone());
        if let Some(user) = login.user {
            driver.user(user);
        }
        if let Some(password) = login.password {
            driver.password(password);
        }
        let stream = match &address {
            Some(address) => address.open(None).await,
            None => open_socket(&config.session.members[0]).await,
        };
        let stream = stream.map_err(|error| StepError::not_sent(format!("{server}: {error}")))?;
        let is_unconfirmed = Arc::<AtomicBool>::default();
        let warned = Arc::clone(&is_unconfirmed);
        let receive = move |message| match message {
            AsyncMessage::Notification(message) => sink.iter().for_each(|sink| sink(message.payload())),
            // The text may be translated. Other warnings, such as those about vacuum, say nothing about the commit.
            AsyncMessage::Notice(notice) if *notice.code() == SqlState::WARNING => {
                warned.fetch_or(
                    notice.file().is_none_or(|file| file.contains("syncrep")),
                    Ordering::Relaxed,
                );
            }
            _ => {}
        };
        // As with libpq, a unix socket is never encrypted.
        let started = match options.tls.as_ref().zip(address.as_ref()) {
            Some((tls, address)) if ssl_mode != SslMode::Disable => {
                let tls_config = tls
                    .client_config()
                    .map_err(|error| StepError::not_sent(error.to_string()))?;
                let mut maker = MakeRustlsConnect::new(tls_config);
                let name = tls.server_name.as_deref().unwrap_or(&address.host);
                let Ok(connector) = MakeTlsConnect::<ServerStream>::make_tls_connect(&mut maker, name);
                start(driver, stream, connector, receive)
            }
            _ => start(driver.ssl_mode(SslMode::Disable).clone(), stream, NoTls, receive),
        };
        let (client, driver) = started
            .await
            .map_err(|error| StepError::none(to_error(config, &server, &error).cause))?;
        Ok(Self {
            client,
            config: Arc::clone(config),
            server,
            address,
            started: None,
            is_unconfirmed,
            driver,
        })
    }

    /// Returns when the server was started.
    async fn check_server(&self, needs_primary: bool) -> Result<SystemTime, StepError> {
        let facts = "SELECT pg_catalog.version(), current_setting('server_version_num')::int4 / 10000, \
            current_setting('transaction_read_only')::bool, pg_postmaster_start_time()";
        let row = self.query(facts, &[]).await?;
        let (program, major, is_read_only): (String, i32, bool) =
            (column(&row, 0)?, column(&row, 1)?, column(&row, 2)?);
        let (refusal, why) = if !program.starts_with("PostgreSQL") || program.contains("-YB-") {
            (
                Refusal::Unsupported,
                "it only imitates PostgreSQL, whose locks Lockkeeper relies on".to_owned(),
            )
        } else if major < OLDEST_SERVER {
            (
                Refusal::TooOld,
                format!("it is PostgreSQL {major}; use {OLDEST_SERVER} or later"),
            )
        } else if is_read_only && needs_primary {
            (
                Refusal::ReadOnly,
                format!("it is a standby, or read-only for this role; {PRIMARY_ADVICE}"),
            )
        } else {
            return column(&row, 3);
        };
        Err(StepError::none(Cause::Refused(
            refusal,
            format!("{}: {why}", self.server),
        )))
    }

    /// Looks before it creates, so that a role without the right to create gets no error.
    async fn prepare_schema(&self) -> Result<(), StepError> {
        let (name, quoted) = (&self.config.schema, &self.config.quoted_schema);
        let function = format!("{quoted}.version()");
        let found = (self.query("SELECT to_regprocedure($1) IS NOT NULL", &[(&function, Type::TEXT)])).await?;
        if !column::<bool>(&found, 0)? {
            let statement = schema(name).map_err(malformed_reply)?;
            let settings = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1500ms'";
            self.execute(&format!("{settings};\n{statement}")).await?;
        }
        let version: String = column(&self.query(&format!("SELECT {function}::text"), &[]).await?, 0)?;
        if version == SCHEMA_VERSION.to_string() {
            return Ok(());
        }
        let detail = format!(
            "{}: the schema {name} has version {version}, and this client knows only version {SCHEMA_VERSION}; upgrade \
             Lockkeeper, or choose another schema with ?schema=",
            self.server
        );
        Err(StepError::none(Cause::Refused(Refusal::Unsupported, detail)))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs a step of the schema's procedure, and returns its reply in JSON.
    pub(super) async fn perform(
        &self,
        step: &str,
        request: &str,
        lane: Option<i64>,
        limit: Duration,
    ) -> Result<String, StepError> {
        let call = format!("CALL {}.perform($1, $2::jsonb, $3, NULL)", self.config.quoted_schema);
        self.is_unconfirmed.store(false, Ordering::Relaxed);
        let values: &QueryValues<'_> = &[(&step, Type::TEXT), (&request, Type::TEXT), (&lane, Type::INT8)];
        let row = self.query_within(limit, &call, values).await?;
        if self.is_unconfirmed.load(Ordering::Relaxed) {
            let detail = format!("{}: the wait for the synchronous standby was cancelled", self.server);
            return Err(StepError::possible(Cause::Refused(Refusal::Durability, detail)));
        }
        match column(&row, 0)? {
            "\"gone\"" => Err(session_gone()),
            "\"settled\"" => Err(SETTLED),
            reply => Ok(reply.to_owned()),
        }
    }

    /// Returns the only row of a query. The statement has no name, which is safe behind a pooler.
    pub(super) async fn query(&self, sql: &str, values: &QueryValues<'_>) -> Result<Row, StepError> {
        self.query_within(self.config.session.options.response_limit, sql, values)
            .await
    }

    async fn query_within(&self, limit: Duration, sql: &str, values: &QueryValues<'_>) -> Result<Row, StepError> {
        let rows = self.within(limit, self.client.query_typed(sql, values)).await?;
        rows.into_iter().next().ok_or_else(|| malformed_reply("no row"))
    }

    /// Runs statements without parameters, in one transaction.
    pub(super) async fn execute(&self, sql: &str) -> Result<(), StepError> {
        self.within(
            self.config.session.options.response_limit,
            self.client.batch_execute(sql),
        )
        .await
    }

    /// It never sends a cancel request, which would end a wait for the standby as if that had confirmed.
    async fn within<T>(
        &self,
        limit: Duration,
        reply: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, StepError> {
        match timeout(limit, reply).await {
            Ok(reply) => reply.map_err(|error| to_error(&self.config, &self.server, &error)),
            Err(_) => Err(StepError::possible(Cause::no_reply("answer", &self.server, limit))),
        }
    }
}

pub(super) fn column<'a, T: tokio_postgres::types::FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, StepError> {
    row.try_get(index).map_err(malformed_reply)
}

/// Logs in, and drives the connection until it breaks or the returned sender is dropped.
fn start<S: Duplex + 'static, T: TlsConnect<S, Stream: Send + 'static, Future: Send> + Send + 'static>(
    driver: tokio_postgres::Config,
    stream: S,
    tls: T,
    receive: impl Fn(AsyncMessage) + Send + 'static,
) -> BoxFuture<'static, Result<(Client, oneshot::Sender<()>), tokio_postgres::Error>> {
    Box::pin(async move {
        let (client, mut connection) = driver.connect_raw(stream, tls).await?;
        let (sender, mut dropped) = oneshot::channel();
        let drive = poll_fn(move |context| {
            while let Poll::Ready(message) = connection.poll_message(context) {
                let Some(Ok(message)) = message else {
                    return Poll::Ready(());
                };
                receive(message);
            }
            dropped.poll_unpin(context).map(drop)
        });
        task::spawn(&Handle::current(), drive);
        Ok((client, sender))
    })
}

async fn open_socket((folder, port): &(String, u16)) -> std::io::Result<ServerStream> {
    let path = format!("{folder}/.s.PGSQL.{port}");
    #[cfg(unix)]
    return Ok(Box::new(tokio::net::UnixStream::connect(path).await?));
    #[cfg(not(unix))]
    Err(std::io::Error::other(format!(
        "this system has no unix sockets such as {path}"
    )))
}
