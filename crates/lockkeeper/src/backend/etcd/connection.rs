//! One gRPC connection to one etcd member, and its login.
//!
//! `client.rs` opens these connections, applies the timeouts, and decides when to *retire* one. A retired connection is
//! never used again, and its pending requests and watches fail.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::poll_fn;
use tokio::sync::{Mutex, SetOnce, mpsc};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::keys::KeyRoot;
use super::messages::{AuthenticateRequest, RangeRequest, Rpc, WatchCreateRequest, WatchRequest, WatchResponse};
use super::{status, transport};
use crate::backend::session::config::SessionConfig;
use crate::base::lock;
use crate::connect::url::Login;
use crate::connect::{ConnectPace, HostAddress};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The size limit of a response. It is enough for the entries of about 400,000 waiters.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

const TLS_PORT_ADVICE: &str = " (check that this is etcd's client port, and whether it requires tls-cert=FILE)";
const PLAIN_PORT_ADVICE: &str = " (check that this is etcd's client port; if it expects TLS, use etcds://)";

/// The token that etcd returns for a login, and that each request then carries. `None` without authentication.
///
/// It has nothing to do with fencing tokens. All members accept it. It is marked as sensitive, so `Debug` hides it.
pub(super) type AuthToken = Option<AsciiMetadataValue>;

#[derive(Debug)]
pub(super) struct MemberConnection {
    pub(super) address: HostAddress,
    config: Arc<SessionConfig>,
    grpc: Grpc<Channel>,
    /// Locked during a login, so that concurrent requests share one. Each login costs the server a password hash.
    token: Mutex<AuthToken>,
    /// The user of the token, if this connection has logged in by itself.
    user: std::sync::Mutex<Option<String>>,
    /// The Raft term that the latest `probe` has seen, or 0 before the first. The term rises with each leader election.
    term: AtomicU64,
    /// Is set when the connection is retired, with the reason.
    retirement: SetOnce<Cause>,
}

impl MemberConnection {
    /// Connects, and checks that the server is a member that reaches a majority.
    ///
    /// `token` is that of an earlier connection, if any. The new connection logs in only if it has no token, or if the
    /// member rejects it. `pace` learns how long the TLS handshake took.
    pub(super) async fn open(
        config: Arc<SessionConfig>,
        address: HostAddress,
        token: AuthToken,
        pace: Option<&ConnectPace>,
    ) -> Result<Self, StepError> {
        let channel = transport::open(&address, pace, config.options.tls.as_ref()).await?;
        let needs_login = token.is_none();
        let connection = Self {
            address,
            config,
            grpc: Grpc::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES),
            token: Mutex::new(token),
            user: std::sync::Mutex::default(),
            term: AtomicU64::new(0),
            retirement: SetOnce::new(),
        };

        if needs_login {
            connection.log_in(None).await?;
        }
        connection.probe().await?;
        connection.reject_proxy().await?;
        Ok(connection)
    }

    /// Checks the member with a linearizable read, which succeeds only if a majority confirms the leader.
    ///
    /// Returns the Raft term of that leader, or a later term. `lease.rs` compares terms to notice a change of leader.
    pub(super) async fn probe(&self) -> Result<u64, StepError> {
        let read = RangeRequest::key(&KeyRoot::new(&self.config.root).probe_key());
        let term = self.call(&read).await?.header.raft_term;
        self.term.fetch_max(term, Ordering::Relaxed);
        Ok(term)
    }

    /// Fails if the server is etcd's gRPC proxy instead of a member.
    ///
    /// The proxy renews leases by itself, and may reply to a keep-alive (etcd's heartbeat) with the result of an
    /// earlier one. Its replies therefore cannot prove that a session is alive.
    ///
    /// To recognize the proxy, the client creates a watch with an id of its own choice. A member uses that id, but the
    /// proxy ignores it. The watched key does not matter.
    async fn reject_proxy(&self) -> Result<(), StepError> {
        let create = Some(WatchCreateRequest {
            key: KeyRoot::new(&self.config.root).probe_key().into(),
            watch_id: 1,
            ..WatchCreateRequest::default()
        });

        // Dropping `sender` would end the stream of requests, and the proxy would then stop replying. So it stays alive
        // until this function returns.
        let (sender, requests) = mpsc::unbounded_channel();
        drop(sender.send(WatchRequest { create, cancel: None }));

        let first = async { self.watch(requests).await?.message().await };
        match first
            .await
            .map_err(|status| StepError::none(self.error(&status).cause))?
        {
            // The request has asked for the id 1, so 0 means that the server has ignored it.
            Some(response) if response.watch_id == 0 && !response.canceled => {
                let why = "this is etcd's gRPC proxy, which merges keep-alives, so its replies cannot prove that a \
                           lock is still held; name the members in the URL, or use a TCP proxy such as etcd gateway";
                let detail = format!("{}: {why}", self.address);
                Err(StepError::refused(Refusal::Other, detail))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// The current token, which a new connection can reuse to save a login. `None` also while a login is under way.
    pub(super) fn token(&self) -> AuthToken {
        self.token.try_lock().ok()?.clone()
    }

    /// Sends a request without a timeout. If a new login may help, it logs in and sends the request again.
    pub(super) async fn call<R: Rpc>(&self, request: &R) -> Result<R::Response, StepError> {
        let token = self.token.lock().await.clone();
        let mut result = self.send(request.clone(), token.clone()).await;
        let may_login_help = match &result {
            Err(status) if status::needs_login(status) => true,
            Err(status) if status.code() == Code::PermissionDenied => Box::pin(self.has_user_changed(&token)).await,
            _ => false,
        };

        if may_login_help {
            let token = Box::pin(self.log_in(token)).await?;
            result = self.send(request.clone(), token).await;
        }
        result.map_err(|status| self.error(&status))
    }

    /// Whether the credentials function now names another user than the one whose token was `denied` a permission.
    ///
    /// A login as the same user would not help. It would cost the server a password hash, and delay all other requests.
    async fn has_user_changed(&self, denied: &AuthToken) -> bool {
        let options = &self.config.options;
        if options.credentials.is_none() {
            return false;
        }

        // The caller must get the denial, and not this error, which would retire a connection that works.
        let Ok(login) = options.current_login(&self.config.servers()).await else {
            return false;
        };

        let token = self.token.lock().await;
        *token != *denied || *lock(&self.user) != login.user
    }

    /// Opens a watch stream. The server responds only after the first request.
    pub(super) async fn watch(
        &self,
        mut requests: mpsc::UnboundedReceiver<WatchRequest>,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let requests = poll_fn(move |context| requests.poll_recv(context));
        let request = with_metadata(requests, self.token.lock().await.clone());
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let mut grpc = self.ready().await?;
        Ok(grpc.streaming(request, path, ProstCodec::default()).await?.into_inner())
    }

    async fn send<R: Rpc>(&self, request: R, token: AuthToken) -> Result<R::Response, Status> {
        let request = with_metadata(request, token);
        let path = PathAndQuery::from_static(R::PATH);
        let mut grpc = self.ready().await?;
        Ok(grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = self.grpc.clone();
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    /// Logs in to replace the token `rejected`, unless another request has already replaced it. Returns the new token.
    async fn log_in(&self, rejected: AuthToken) -> Result<AuthToken, StepError> {
        let mut token = self.token.lock().await;
        if *token != rejected {
            return Ok(token.clone());
        }

        let Login { user, password } = self.config.options.current_login(&self.config.servers()).await?;
        if user.is_none() && password.is_none() {
            return Ok(None);
        }

        let request = AuthenticateRequest {
            name: user.clone().unwrap_or_default(),
            password: password.unwrap_or_default(),
        };
        *token = match self.send(request, None).await {
            Ok(response) => response.token.parse().ok(),
            // The client has a password, but the cluster needs none. That is no error, because an operator who
            // introduces authentication must give the clients their passwords first.
            Err(status) if status.message().ends_with("authentication is not enabled") => None,
            Err(status) => return Err(StepError::none(self.error(&status).cause)),
        };
        if let Some(token) = &mut *token {
            token.set_sensitive(true);
        }
        *lock(&self.user) = user;
        Ok(token.clone())
    }

    /// Converts a gRPC status. If the server may not be etcd at all, it adds advice about the port.
    pub(super) fn error(&self, status: &Status) -> StepError {
        let mut error = status::to_error(&self.address.to_string(), status);

        // The advice is added if all of these hold:
        // - The error is `Unreachable`.
        // - The term is still 0, so this port has never replied to a `probe`.
        // - The status has a source, so it comes from the transport and not from a server's reply.
        if let (Cause::Unreachable(detail), 0, Some(_)) = (&mut error.cause, self.term(), status.source()) {
            detail.push_str(match self.config.options.tls {
                Some(_) => TLS_PORT_ADVICE,
                None => PLAIN_PORT_ADVICE,
            });
        }
        error
    }

    /// Retires the connection, which fails all its requests and watches.
    pub(super) fn retire(&self, cause: Cause) {
        if !self.is_retired() {
            tracing::debug!(member = %self.address, ?cause, "leaving a member");
            drop(self.retirement.set(cause));
        }
    }

    pub(super) fn is_retired(&self) -> bool {
        self.retirement.initialized()
    }

    /// Waits until the connection is retired, and returns why.
    pub(super) async fn retired(&self) -> Cause {
        self.retirement.wait().await.clone()
    }
}

fn with_metadata<T>(message: T, token: AuthToken) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    // With this header, a member that has no leader refuses the request at once, instead of keeping it waiting.
    metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
    if let Some(token) = token {
        metadata.insert("token", token);
    }
    request
}
