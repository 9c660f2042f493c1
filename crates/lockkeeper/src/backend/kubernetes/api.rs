//! The requests to the Kubernetes API server, and the meaning of its replies.
//!
//! [`ApiClient`] knows the paths and the status codes. It sends through an [`ApiTransport`], which is HTTP in a real
//! keeper and a model of the server in the simulation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::BoxStream;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;

use super::config::KubernetesConfig;
use super::lease::{LeaseObject, LeaseWrite, UnusableLease, holder_of};
use super::transport::{ApiReply, ApiRequest, ApiTraffic, ApiTransport};
use crate::base::clock::{AtomicMoment, Clock, Moment};
use crate::base::lease::DEFAULT_LEASE;
use crate::base::timeouts::ReplyPace;
use crate::engine::{Cause, StepError, no_reply};
use crate::error::{Effect, Refusal};

/// The largest reply or watch event that the client accepts.
///
/// Parsed JSON can take a hundred times the memory of its text. A usual Lease has about a kilobyte, and the server
/// limits its annotations to 256 KiB.
pub(super) const MAX_REPLY_BYTES: usize = 1 << 20;

/// A request's timeout grows to at most the lease divided by this number.
///
/// That is longer than on other stores, because a dead admission webhook delays every write by several seconds.
pub(super) const TIMEOUTS_PER_LEASE: u32 = 3;

/// How long each watch lasts. The client asks the server to end the watch after this time, and then starts a new one.
pub(super) const WATCH_DURATION: Duration = Duration::from_mins(5);

/// The error for a reply above [`MAX_REPLY_BYTES`].
pub(super) const REPLY_TOO_LARGE: &str = "the reply is larger than 1 MiB";

/// Where a listing continues.
#[derive(Clone, Debug)]
pub(crate) struct LeasePage {
    /// The server's token for the page. It is empty for the first one.
    token: String,
    /// How many Leases to ask for. It falls for the rest of the listing if they do not fit into one reply.
    size: usize,
}

impl Default for LeasePage {
    fn default() -> Self {
        Self {
            token: String::new(),
            size: 100,
        }
    }
}

/// The pause after the status 429, in seconds, if the reply has no `Retry-After`.
const DEFAULT_RETRY_AFTER_SECS: u64 = 1;

/// For how long the server may still be starting, after a request has failed without a reply.
///
/// Such a failure may mean that the server is restarting. A starting server denies every request with the status 401 or
/// 403, until it has loaded the accounts and their permissions (Roles). So during this time a denial counts as
/// transient, and its request is retried.
const STARTUP_TIME: Duration = Duration::from_secs(30);

/// The class and the timeouts of the requests of one step. A step may need several, such as a read and a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOptions {
    traffic: ApiTraffic,
    /// The timeout of each single request.
    each: Duration,
    /// The timeout of all requests together, counted from `began`.
    total: Option<Duration>,
    began: Instant,
}

impl RequestOptions {
    /// Gives all requests together this time from now.
    pub(crate) fn within(total: Duration) -> Self {
        Self {
            traffic: ApiTraffic::Other,
            each: total,
            total: Some(total),
            began: Instant::now(),
        }
    }

    /// Also limits each single request to `timeout`.
    pub(super) fn each_within(self, timeout: Duration) -> Self {
        let each = self.each.min(timeout);
        Self { each, ..self }
    }

    /// Puts the requests into this class.
    pub(super) const fn of(self, traffic: ApiTraffic) -> Self {
        Self { traffic, ..self }
    }

    fn next_timeout(self) -> Duration {
        let time_left = self.total.map(|total| total.saturating_sub(self.began.elapsed()));
        time_left.map_or(self.each, |left| left.min(self.each))
    }
}

/// The client for the Leases of one namespace.
///
/// It puts names into URLs without escaping them, so callers must [check](super::lease::check_name) each name first.
#[derive(Debug)]
pub(crate) struct ApiClient {
    transport: Arc<dyn ApiTransport>,
    pub(super) clock: Arc<dyn Clock>,
    /// The server's address, for errors.
    server: String,
    namespace: String,
    kubectl_advice: &'static str,
    /// The end of the pause that the server has asked for with the status 429, for each [`ApiTraffic`].
    throttled_until: [AtomicMoment; 3],
    /// Until when a denial counts as transient (see [`STARTUP_TIME`]).
    may_be_starting_until: AtomicMoment,
    response_timeout: Duration,
    /// How long the previous write took, or a slower read since then.
    pace: ReplyPace,
    round_trips: AtomicU64,
}

impl ApiClient {
    pub(super) fn new(transport: Arc<dyn ApiTransport>, config: &KubernetesConfig, clock: Arc<dyn Clock>) -> Self {
        Self {
            transport,
            clock,
            server: config.address(),
            namespace: config.namespace.clone(),
            kubectl_advice: config.kubectl_advice(),
            throttled_until: Default::default(),
            may_be_starting_until: AtomicMoment::default(),
            response_timeout: config.options.response_timeout,
            pace: ReplyPace::new(),
            round_trips: AtomicU64::new(0),
        }
    }

    pub(super) fn unix_time(&self) -> Duration {
        self.transport.unix_time()
    }

    pub(super) fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    pub(super) fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }

    /// The options for a step of the keeper's background work, such as a renewal.
    ///
    /// Each request gets the whole `timeout`, and the step has no total timeout. The reason is that one renewal can
    /// need three requests. If the reply to the previous renewal was lost, the client does not know the Lease's new
    /// version. It then sends a write that conflicts, a read, and another write. If these shared one `timeout`, the
    /// leader could never renew on a slow server.
    ///
    /// On a slow server, each request gets the [`needed_timeout`](Self::needed_timeout) instead.
    pub(super) fn in_background(&self, timeout: Duration, lease: Duration) -> RequestOptions {
        RequestOptions {
            total: None,
            ..RequestOptions::within(timeout.max(self.needed_timeout(lease)))
        }
    }

    /// The timeout that suits the server's recent speed, up to a third of `lease` or of the default lease.
    pub(super) fn needed_timeout(&self, lease: Duration) -> Duration {
        self.pace.timeout_up_to(lease.min(DEFAULT_LEASE) / TIMEOUTS_PER_LEASE)
    }

    /// Returns the server's version, such as `v1.34.3`, or `None` if this account may not read it.
    ///
    /// This is a keeper's first request. So it waits for the login, and only then starts its `timeout`.
    pub(crate) async fn server_version(&self, timeout: Duration) -> Result<Option<String>, StepError> {
        self.transport.log_in().await?;

        let options = RequestOptions::within(timeout);
        let reply = self.send(ApiRequest::Get("/version".to_owned()), options).await?;
        match (reply.status, reply.json()["gitVersion"].as_str()) {
            (200, Some(version)) => Ok(Some(version.to_owned())),
            (403, _) => Ok(None),
            _ => Err(self.error(&reply, Effect::None)),
        }
    }

    /// Reads a Lease, or returns `None` if it is missing. The read sees every write that the server has confirmed.
    pub(crate) async fn get(&self, name: &str, options: RequestOptions) -> Result<Option<LeaseObject>, StepError> {
        let reply = self
            .send(ApiRequest::Get(self.path(&format!("/{name}"))), options)
            .await?;
        if reply.is_missing("leases") {
            return Ok(None);
        }
        self.lease_in(&reply, name, Effect::None).map(Some)
    }

    /// Writes a Lease, and returns it with its new version. Returns `None` if the write was based on an old version.
    ///
    /// The same `PUT` also creates a missing Lease. Kubernetes clients usually create objects with `POST`, but the path
    /// of a `POST` has no name. So an account whose Role allows only one Lease, by its name, could not use it.
    pub(super) async fn put(
        &self,
        name: &str,
        write: &LeaseWrite,
        options: RequestOptions,
    ) -> Result<Option<LeaseObject>, StepError> {
        self.put_with_query(name, "", write, options).await
    }

    /// Asks the server whether it would let this account create or update a Lease. Nothing is stored.
    #[cfg(feature = "doctor")]
    pub(crate) async fn check_write(&self, name: &str, options: RequestOptions) -> Result<(), StepError> {
        let write = LeaseWrite::creating(name, self.unix_time());
        self.put_with_query(name, "?dryRun=All", &write, options)
            .await
            .map(drop)
    }

    async fn put_with_query(
        &self,
        name: &str,
        query: &str,
        write: &LeaseWrite,
        options: RequestOptions,
    ) -> Result<Option<LeaseObject>, StepError> {
        let request = ApiRequest::Put(self.path(&format!("/{name}{query}")), write.0.to_string());
        let reply = self.send(request, options).await?;
        if reply.status == 409 {
            return Ok(None);
        }
        let stored = self.lease_in(&reply, name, Effect::Possible)?;

        // A cluster may have plug-ins (admission webhooks) that change an object before it is stored. If one has
        // changed the holder or shortened the duration, another candidate could take over while this one still leads.
        // So such a write counts as failed.
        if !write.is_stored_in(&stored) {
            let detail = format!(
                "{} changed the holder or the duration of the written Lease",
                self.server
            );
            return Err(StepError::possible(Cause::Unreachable(detail)));
        }
        Ok(Some(stored))
    }

    /// Starts to watch a Lease. The first event is its current state, if it exists.
    pub(crate) async fn watch(
        &self,
        name: &str,
        options: RequestOptions,
    ) -> Result<BoxStream<'static, Vec<u8>>, StepError> {
        let seconds = WATCH_DURATION.as_secs();
        let query = format!("?watch=1&fieldSelector=metadata.name%3D{name}&timeoutSeconds={seconds}");
        let request = ApiRequest::Watch(self.path(&query));
        let mut reply = self.send(request, options.of(ApiTraffic::Watch)).await?;
        reply.chunks.take().ok_or_else(|| self.error(&reply, Effect::None))
    }

    /// Reads one page of the namespace's Leases, and returns the names of those that have a holder.
    ///
    /// The second result is the next page, or `None` after the last one. If this one is too large, there are no names,
    /// and the next page is a smaller one at the same place.
    pub(crate) async fn list_held(
        &self,
        LeasePage { token, size }: LeasePage,
        options: RequestOptions,
    ) -> Result<(Vec<String>, Option<LeasePage>), StepError> {
        let query = format!(
            "?limit={size}&continue={}",
            utf8_percent_encode(&token, NON_ALPHANUMERIC)
        );
        let reply = match self.send(ApiRequest::Get(self.path(&query)), options).await {
            Err(error) if size > 1 && is_too_large(&error) => {
                let size = size.div_ceil(4);
                return Ok((Vec::new(), Some(LeasePage { token, size })));
            }
            reply => reply?,
        };
        let page = reply.json();
        if reply.status != 200 || page["kind"] != "LeaseList" {
            return Err(self.error(&reply, Effect::None));
        }

        let leases = page["items"].as_array().into_iter().flatten();
        let held = leases.filter(|lease| holder_of(lease).is_some());
        let names = held.filter_map(|lease| lease["metadata"]["name"].as_str());
        let next = page["metadata"]["continue"].as_str().filter(|next| !next.is_empty());
        let next = next.map(str::to_owned).map(|token| LeasePage { token, size });
        Ok((names.map(str::to_owned).collect(), next))
    }

    fn path(&self, rest: &str) -> String {
        format!(
            "/apis/coordination.k8s.io/v1/namespaces/{}/leases{rest}",
            self.namespace
        )
    }

    /// Sends a request, unless the step has no time left or the server has asked for a pause.
    async fn send(&self, request: ApiRequest, options: RequestOptions) -> Result<ApiReply, StepError> {
        let throttled_until = &self.throttled_until[options.traffic as usize];
        if self.now() < throttled_until.get() {
            return Err(self.throttled());
        }

        let time_left = options.next_timeout();
        if time_left.is_zero() {
            let timeout = options.total.unwrap_or(options.each);
            return Err(StepError::none(Cause::no_reply("reply", &self.server, timeout)));
        }

        self.round_trips.fetch_add(1, Ordering::Relaxed);
        let is_write = matches!(request, ApiRequest::Put(..));
        let sent = Instant::now();
        let reply = self.transport.send(request, options.traffic, time_left).await;
        if is_write {
            self.pace.note(sent.elapsed());
        } else {
            // Reads skip the admission webhooks, so a quick one says nothing about the next write.
            self.pace.note_if_longer(sent.elapsed());
        }

        match reply {
            Ok(reply) if reply.status == 429 => {
                let seconds = reply.retry_after.unwrap_or(DEFAULT_RETRY_AFTER_SECS);
                let pause = Duration::from_secs(seconds).min(options.traffic.longest_pause());
                throttled_until.raise(self.now().plus(pause));
                Err(self.throttled())
            }
            Ok(reply) => Ok(reply),
            Err(error) => {
                self.may_be_starting_until.raise(self.now().plus(STARTUP_TIME));

                // A read has no effect, even if it has reached the server.
                Err(if is_write {
                    self.write_error(error)
                } else {
                    StepError::none(error.cause)
                })
            }
        }
    }

    /// Turns the timeout of a write into a failure, unless the caller's wait timeout has cut that write short.
    ///
    /// The services excuse a timeout while other requests get replies. A candidate that can read but not write would
    /// then never report an error.
    fn write_error(&self, mut error: StepError) -> StepError {
        if let Some(silence) = error.silence().filter(|silence| *silence >= self.response_timeout) {
            let timed_out = no_reply("reply to a write of the Lease", silence);
            let advice = "if only writes are slow, check the cluster's admission webhooks";
            error.cause = Cause::Unreachable(format!("{}: {timed_out}; {advice}", self.server));
        }
        error
    }

    fn throttled(&self) -> StepError {
        let detail = format!("{} is overloaded, and has asked for a pause (HTTP 429)", self.server);
        StepError::refused(Refusal::TooManyClients, detail)
    }

    /// The Lease in a successful reply. `effect` is as for [`error`](Self::error).
    fn lease_in(&self, reply: &ApiReply, name: &str, effect: Effect) -> Result<LeaseObject, StepError> {
        match (reply.status, LeaseObject::parse(reply.json(), name)) {
            (200 | 201, Ok(lease)) => Ok(lease),
            (200 | 201, Err(UnusableLease::Version)) => {
                // The Lease's version serves as the fencing token, so it must be an integer below 2^53.
                let detail = format!("the resourceVersion of the Lease \"{name}\" is no integer below 2^53");
                let cause = Cause::Refused(Refusal::TokenExhausted, detail);
                Err(StepError { cause, effect })
            }
            _ => Err(self.error(reply, effect)),
        }
    }

    /// The error for an unexpected reply.
    ///
    /// `effect` is `Possible` for a write, and `None` for a read. The error has that effect only if the reply does not
    /// show whether the request ran. A clear refusal has no effect.
    fn error(&self, reply: &ApiReply, effect: Effect) -> StepError {
        let Self { server, namespace, .. } = self;
        let status = reply.status;
        let message = reply.message();

        // A malformed reply or a server error counts as no reply at all, because it leaves the outcome open. After the
        // status 504, for example, a write can still run much later.
        let unanswered = |detail| StepError {
            cause: Cause::Unreachable(detail),
            effect,
        };

        let is_lasting = self.now() >= self.may_be_starting_until.get();
        let denial = if is_lasting {
            Refusal::Permission
        } else {
            Refusal::NotReady
        };

        match status {
            401 => StepError::refused(
                denial,
                format!(
                    "{server} did not accept the token (HTTP 401); it is missing, invalid or expired{}",
                    self.kubectl_advice
                ),
            ),
            403 => StepError::refused(
                denial,
                format!(
                    "{message}; a Role in the namespace \"{namespace}\" must grant get, create and update on this \
                     Lease (check its resourceNames), and for listing also list"
                ),
            ),
            404 if reply.is_missing("namespaces") => StepError::refused(
                Refusal::Other,
                format!("the namespace \"{namespace}\" does not exist; create it, or correct the URL"),
            ),
            404 if reply.json()["kind"] != "Status" => StepError::refused(
                Refusal::Other,
                format!("{server} replied with HTTP 404; is it a Kubernetes API server?"),
            ),
            200..300 => unanswered(format!(
                "{server} sent a malformed reply; is it a Kubernetes API server?"
            )),
            408 | 500.. => unanswered(format!("{server} failed with HTTP {status}: {message}")),
            _ => StepError::refused(
                Refusal::Other,
                format!("{server} replied with HTTP {status}: {message}"),
            ),
        }
    }
}

fn is_too_large(error: &StepError) -> bool {
    matches!(&error.cause, Cause::Unreachable(text) if text.contains(REPLY_TOO_LARGE))
}
