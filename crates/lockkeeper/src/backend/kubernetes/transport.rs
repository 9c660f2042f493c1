//! The interface below the API client, which HTTP and the simulation's model implement.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use serde_json::Value;

use crate::base::clock::unix_time;
use crate::engine::StepError;

/// How much of a server's message an error quotes.
const MAX_MESSAGE_CHARS: usize = 300;

/// Carries requests to the API server.
pub(crate) trait ApiTransport: fmt::Debug + Send + Sync {
    /// Sends a request once, and returns the reply that arrives within `timeout`, whatever its status.
    ///
    /// The effect of an error is `None` if the request was certainly not sent, and `Possible` otherwise.
    fn send(
        &self,
        request: ApiRequest,
        traffic: ApiTraffic,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ApiReply, StepError>>;

    /// Waits until there is a token, which a login program may take a while to get.
    fn log_in(&self) -> BoxFuture<'_, Result<(), StepError>> {
        Box::pin(async { Ok(()) })
    }

    /// This machine's wall clock, for the times in a Lease.
    fn unix_time(&self) -> Duration {
        unix_time()
    }
}

/// An HTTP request. Its path includes the query.
#[derive(Clone, Debug)]
pub(crate) enum ApiRequest {
    Get(String),
    /// A `GET` whose reply is a stream of events.
    Watch(String),
    /// The path and the JSON body.
    Put(String, String),
}

/// An HTTP reply.
#[derive(Default)]
pub(crate) struct ApiReply {
    pub(crate) status: u16,
    /// The header `Retry-After`, in seconds.
    pub(crate) retry_after: Option<u64>,
    pub(crate) body: Vec<u8>,
    /// The body of a watch that has the status 200, piece by piece as it arrives. `body` is then unused. The stream
    /// ends when its connection does.
    pub(crate) chunks: Option<BoxStream<'static, Vec<u8>>>,
}

impl ApiReply {
    /// The body as JSON, or `null` if it is anything else.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Whether the API server reports that the requested object is missing. `kind` is `leases` or `namespaces`.
    ///
    /// The status 404 alone does not show that, because it may come from a proxy. So the body must name the kind.
    pub(super) fn is_missing(&self, kind: &str) -> bool {
        self.status == 404 && self.json()["details"]["kind"] == kind
    }

    /// The server's explanation.
    pub(super) fn message(&self) -> String {
        let json = self.json();
        let text = String::from_utf8_lossy(&self.body);
        quotable(json["message"].as_str().unwrap_or(&text))
    }
}

/// Shortens another program's message, and removes its control characters.
pub(super) fn quotable(message: &str) -> String {
    message
        .trim()
        .chars()
        .take(MAX_MESSAGE_CHARS)
        .map(|character| if character.is_control() { ' ' } else { character })
        .collect()
}

/// The classes of requests.
///
/// With the status 429, an overloaded server asks the client to pause. That pause applies only to the class of the
/// rejected request.
///
/// A server that is starting rejects watches for many seconds, although it already serves reads and writes. If that
/// paused all requests, this keeper could not renew its Leases, and would lose its leaderships.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ApiTraffic {
    /// The requests of an election's leader: renewals and releases. They must not wait behind other requests.
    Leader,
    Watch,
    Other,
}

impl ApiTraffic {
    /// The longest `Retry-After` that this class obeys.
    pub(super) const fn longest_pause(self) -> Duration {
        match self {
            // The server asks for up to 32 seconds, which would end a term.
            Self::Leader => Duration::from_secs(1),
            Self::Watch | Self::Other => Duration::from_mins(1),
        }
    }
}
