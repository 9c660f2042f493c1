//! Sends requests to the Kubernetes API server over HTTP/1.1, on streams from [`connect`](crate::connect).
//!
//! Each connection carries one request at a time, and then waits in a pool of idle connections for the next one. The
//! reply to a watch is a long stream of events, so its connection never returns to that pool.

use std::error::Error as _;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, slice};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use hyper_util::rt::TokioIo;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::api::{MAX_REPLY_BYTES, REPLY_TOO_LARGE};
use super::config::KubernetesConfig;
use super::token::TokenSource;
use super::transport::{ApiReply, ApiRequest, ApiTraffic, ApiTransport};
use crate::base::task;
use crate::base::timeouts::{CONNECT_INTERVAL, MAX_REQUEST_TIMEOUT, MIN_POLL_PAUSE};
use crate::connect::{ConnectPace, ConnectUrgency, HostAddress, HostSearch, IdleConnections, Reusable};
use crate::engine::{Cause, StepError, no_reply};
use crate::error::Effect;

/// The most requests of one class ([`ApiTraffic`]) that may wait for a reply at once. Each needs its own connection.
///
/// Each class has this limit for itself, so that a leader's renewals and releases never wait behind other requests.
const MAX_REQUESTS: usize = 16;

/// Some gateways reply 403 to an expired token. That status mostly blames the Role, so only so old a token is replaced.
const FORBIDDEN_TOKEN_AGE: Duration = Duration::from_mins(1);

/// The connections of one keeper to the API server.
///
/// Its requests must run on the keeper's runtime. A new connection is driven by a task on the runtime of the request
/// that opens it, and later requests depend on that task.
#[derive(Debug)]
pub(crate) struct HttpTransport {
    config: Arc<KubernetesConfig>,
    idle: Arc<IdleConnections<SendRequest<String>>>,
    /// Limits the requests in flight. There is one semaphore for each [`ApiTraffic`].
    slots: [Semaphore; 3],
    /// There is one pace for each [`ApiTraffic`] too.
    paces: [Arc<ConnectPace>; 3],
}

impl Reusable for SendRequest<String> {
    fn is_closed(&self) -> bool {
        self.is_closed()
    }
}

impl ApiTransport for HttpTransport {
    fn send(
        &self,
        request: ApiRequest,
        traffic: ApiTraffic,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ApiReply, StepError>> {
        Box::pin(async move {
            let mut effect = Effect::None;
            let exchange = self.exchange_with_login(&request, traffic, timeout, &mut effect);
            let reply = tokio::time::timeout(timeout, exchange).await;
            let reply = reply.unwrap_or_else(|_| Err(self.timed_out(timeout)));

            // After a failure, close the idle connections. The address may lead to several servers, as with a load
            // balancer. The idle connections may all go to a faulty one, while a new connection can reach a healthy
            // one. The statuses 404 (a missing Lease) and 409 (a conflict) are ordinary replies, and not failures.
            if !reply
                .as_ref()
                .is_ok_and(|reply| matches!(reply.status, 200 | 201 | 404 | 409))
            {
                self.idle.clear();
            }
            reply.map_err(|cause| StepError {
                cause: self.config.with_advice(cause),
                effect,
            })
        })
    }

    fn log_in(&self) -> BoxFuture<'_, Result<(), StepError>> {
        Box::pin(async {
            match self.config.token_source() {
                Some(source) => source.token().await.map(drop),
                None => Ok(()),
            }
        })
    }
}

impl HttpTransport {
    pub(crate) fn new(config: KubernetesConfig) -> Self {
        Self {
            config: Arc::new(config),
            idle: IdleConnections::new(3 * MAX_REQUESTS),
            slots: [const { Semaphore::const_new(MAX_REQUESTS) }; 3],
            paces: Default::default(),
        }
    }

    fn timed_out(&self, timeout: Duration) -> Cause {
        match self.config.token_source().and_then(TokenSource::running_program) {
            Some(program) => Cause::Unreachable(no_reply(&format!("token from {program}"), timeout)),
            None => Cause::no_reply("reply", self.config.address(), timeout),
        }
    }

    /// Like [`exchange`](Self::exchange). If a login program's token has expired, it tries once more with a new one.
    async fn exchange_with_login(
        &self,
        request: &ApiRequest,
        traffic: ApiTraffic,
        timeout: Duration,
        effect: &mut Effect,
    ) -> Result<ApiReply, Cause> {
        let current_token = async || self.config.current_token().await.map_err(|error| error.cause);

        let token = current_token().await?;
        let reply = self
            .exchange(request, token.as_deref(), traffic, timeout, effect)
            .await?;
        let min_age = match reply.status {
            401 => Duration::ZERO,
            // A Role need not allow watches.
            403 if traffic != ApiTraffic::Watch => FORBIDDEN_TOKEN_AGE,
            _ => return Ok(reply),
        };
        let login = self.config.token_source().zip(token);
        if !login.is_some_and(|(source, token)| source.replace(&token, min_age)) {
            return Ok(reply);
        }

        *effect = Effect::None;
        let token = current_token().await?;
        self.exchange(request, token.as_deref(), traffic, timeout, effect).await
    }

    /// Sends the request and reads its reply.
    ///
    /// Sets `effect` to `Possible` just before sending. It is a parameter because a timeout drops this future, and the
    /// caller must still learn whether the request may have reached the server.
    async fn exchange(
        &self,
        request: &ApiRequest,
        token: Option<&str>,
        traffic: ApiTraffic,
        timeout: Duration,
        effect: &mut Effect,
    ) -> Result<ApiReply, Cause> {
        let is_watch = matches!(request, ApiRequest::Watch(_));
        let request = self.with_headers(request, token)?;
        let _slot = self.slots[traffic as usize].acquire().await;
        let mut connection = self.connection(traffic, timeout).await?;

        *effect = Effect::Possible;
        let response = connection.send_request(request).await;
        let (head, body) = response.map_err(|error| http_error(&self.config, &error))?.into_parts();

        let mut reply = ApiReply {
            status: head.status.as_u16(),
            retry_after: (head.headers.get(RETRY_AFTER)).and_then(|value| value.to_str().ok()?.parse().ok()),
            ..ApiReply::default()
        };
        if is_watch && reply.status == 200 {
            // The stream of events ends at its first error.
            let chunks = body.into_data_stream().scan((), |(), chunk| ready(chunk.ok()));
            reply.chunks = Some(chunks.map(Vec::from).boxed());
        } else {
            let body = Limited::new(body, MAX_REPLY_BYTES).collect().await;
            reply.body = match body {
                Ok(body) => body.to_bytes().into(),
                Err(error) if error.is::<LengthLimitError>() => {
                    return Err(unreachable(&self.config, &REPLY_TOO_LARGE));
                }
                Err(error) => return Err(unreachable(&self.config, &error)),
            };
            if connection.ready().await.is_ok() {
                self.idle.put(connection);
            }
        }
        Ok(reply)
    }

    fn with_headers(&self, request: &ApiRequest, token: Option<&str>) -> Result<Request<String>, Cause> {
        let in_base = |path| format!("{}{path}", self.config.base_path);
        let (mut builder, body) = match request {
            ApiRequest::Get(path) | ApiRequest::Watch(path) => (Request::get(in_base(path)), String::new()),
            ApiRequest::Put(path, body) => {
                let builder = Request::put(in_base(path)).header(CONTENT_TYPE, "application/json");
                (builder, body.clone())
            }
        };
        if let Some(token) = token {
            builder = builder.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        for (name, value) in &self.config.headers {
            builder = builder.header(name, value);
        }

        let request = builder
            .header(HOST, self.config.address())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, concat!("lockkeeper/", env!("CARGO_PKG_VERSION")))
            .body(body);
        request.map_err(|_| {
            unreachable(
                &self.config,
                &"the token or the host has a character that HTTP does not allow",
            )
        })
    }

    /// Takes an idle connection that is still open, or opens a new one.
    async fn connection(&self, traffic: ApiTraffic, timeout: Duration) -> Result<SendRequest<String>, Cause> {
        let urgency = match traffic {
            // Behind a load balancer, the next attempt may reach a healthy server in time to save the term.
            ApiTraffic::Leader => {
                let interval = (timeout / 2).clamp(MIN_POLL_PAUSE, CONNECT_INTERVAL);
                ConnectUrgency::Renewal {
                    interval,
                    max_backoff: interval / 4,
                }
            }
            ApiTraffic::Watch | ApiTraffic::Other => ConnectUrgency::Ordinary,
        };
        let pace = &self.paces[traffic as usize];
        let open = || connect(Arc::clone(&self.config)).boxed();

        let taken = self.idle.take_or_open(pace, urgency, &Handle::current(), open).await;
        taken.map_err(|error| error.cause)
    }
}

/// Connects to the first of the host's addresses that responds.
async fn connect(config: Arc<KubernetesConfig>) -> Result<SendRequest<String>, StepError> {
    let search = HostSearch {
        timeout: Some(MAX_REQUEST_TIMEOUT.max(config.options.connect_timeout)),
        ..HostSearch::of(slice::from_ref(&config.server))
    };
    search.run(|address| open(&config, address).boxed()).await
}

async fn open(config: &KubernetesConfig, address: HostAddress) -> Result<SendRequest<String>, StepError> {
    let stream = address.open(config.options.tls.as_ref()).await;
    let stream = stream.map_err(|error| StepError::none(io_error(config, &error)))?;
    let opened = handshake(TokioIo::new(stream)).await;
    let (connection, driver) = opened.map_err(|error| StepError::none(http_error(config, &error)))?;

    // `driver` is hyper's future that does the connection's I/O. It ends once `connection` is dropped and no reply
    // is left to deliver.
    task::spawn(&Handle::current(), driver.map(drop));
    Ok(connection)
}

/// Converts an HTTP error, and reports it as a TLS failure if that is its real cause.
///
/// A TLS failure can surface as an HTTP error, after the TLS handshake seemed to succeed. With TLS 1.3, the client
/// learns only at its first read that the server has rejected the client's certificate.
fn http_error(config: &KubernetesConfig, error: &hyper::Error) -> Cause {
    match error.source().and_then(|source| source.downcast_ref()) {
        Some(error) => io_error(config, error),
        None => unreachable(config, error),
    }
}

fn io_error(config: &KubernetesConfig, error: &io::Error) -> Cause {
    let tls = config.options.tls.as_ref();
    let cause = tls.and_then(|tls| tls.cause(&config.address(), error));
    cause.unwrap_or_else(|| unreachable(config, error))
}

fn unreachable(config: &KubernetesConfig, reason: &dyn fmt::Display) -> Cause {
    Cause::Unreachable(format!("{}: {reason}", config.address()))
}
