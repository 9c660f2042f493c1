//! A small HTTP client with a connection pool.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::{Request, Response, header};
use hyper_util::client::legacy::Client as Connections;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

/// The client. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client(Connections<HttpConnector, Full<Bytes>>);

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
#[error("no response: {0}")]
pub struct NoResponse(pub(super) String);

impl Client {
    /// A client without connections yet.
    #[must_use]
    pub fn new() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);

        let mut builder = Connections::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new());
        // Close idle connections before the service does, which is after 30 seconds.
        builder.pool_idle_timeout(Duration::from_secs(10));
        Self(builder.build(connector))
    }

    /// Sends a request with an optional JSON body, and reads the whole response.
    ///
    /// # Errors
    /// If no response arrives within a minute, or it is larger than 1 MiB.
    pub async fn send(
        &self,
        method: &str,
        address: SocketAddr,
        path: &str,
        buyer: Option<&str>,
        body: Option<&serde_json::Value>,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut request = Request::builder().method(method).uri(format!("http://{address}{path}"));
        if let Some(buyer) = buyer {
            request = request.header("x-request-id", buyer);
        }
        let body = match body {
            Some(body) => {
                request = request.header(header::CONTENT_TYPE, "application/json");
                Bytes::from(body.to_string())
            }
            None => Bytes::new(),
        };
        let request = request
            .body(Full::new(body))
            .map_err(|error| NoResponse(error.to_string()))?;

        let answer = async {
            let response = self
                .0
                .request(request)
                .await
                .map_err(|error| NoResponse(root_cause(&error)))?;
            let (parts, body) = response.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
            let body = body.map_err(|error| NoResponse(error.to_string()))?;
            Ok(Response::from_parts(parts, body.to_bytes()))
        };

        match tokio::time::timeout(RESPONSE_TIMEOUT, answer).await {
            Ok(answer) => answer,
            Err(_) => Err(NoResponse(format!("timed out after {RESPONSE_TIMEOUT:?}"))),
        }
    }
}

/// The innermost error, because the outer ones name only the steps that failed.
fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

impl Default for Client {
    fn default() -> Self {
        Self::new()
    }
}
