//! Errors as JSON, in the form of RFC 9457.
//!
//! A response says what the client can do. Internal details go only to the log.

use crate::sale::SaleError;
use crate::stock::StockError;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

/// The media type of a problem.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    BadRequest,
    Contended,
    CrossSite,
    Database,
    DatabaseLocked,
    FencedOff,
    Internal,
    LockServer,
    MethodNotAllowed,
    Misdirected,
    NoConnection,
    NoRun,
    Unsupported,
    NotFound,
    NotReady,
    OtherStrategy,
    RunInProgress,
    RunsOff,
    SaleTimeout,
    SoldOut,
    StockReset,
    Stopping,
    TimedOut,
    TooLarge,
    TooManyWaiters,
    LockLost,
    LockTimeout,
    WrongMediaType,
}

impl Kind {
    /// The status, name and title. Clients match on the name, so its meaning must not change.
    const fn facts(self) -> (StatusCode, &'static str, &'static str) {
        use StatusCode as Is;
        match self {
            Self::BadRequest => (Is::BAD_REQUEST, "bad-request", "Invalid request"),
            Self::Contended => (Is::SERVICE_UNAVAILABLE, "contended", "Too many write conflicts"),
            Self::CrossSite => (Is::FORBIDDEN, "cross-site", "Cross-site requests are forbidden"),
            Self::Database => (
                Is::SERVICE_UNAVAILABLE,
                "database-unavailable",
                "The database request failed",
            ),
            Self::DatabaseLocked => (Is::SERVICE_UNAVAILABLE, "database-locked", "The database is locked"),
            Self::FencedOff => (
                Is::SERVICE_UNAVAILABLE,
                "fenced-off",
                "The lock expired before the sale was written",
            ),
            Self::Internal => (Is::INTERNAL_SERVER_ERROR, "internal", "Internal error"),
            Self::LockServer => (
                Is::SERVICE_UNAVAILABLE,
                "lock-server-unavailable",
                "The lock server is unavailable",
            ),
            Self::MethodNotAllowed => (Is::METHOD_NOT_ALLOWED, "method-not-allowed", "Method not allowed"),
            Self::Misdirected => (Is::MISDIRECTED_REQUEST, "misdirected", "Unknown host name"),
            Self::NoConnection => (
                Is::SERVICE_UNAVAILABLE,
                "no-database-connection",
                "Timed out waiting for a database connection",
            ),
            Self::NoRun => (Is::NOT_FOUND, "no-run", "No run is in progress here"),
            Self::Unsupported => (
                Is::UNPROCESSABLE_ENTITY,
                "strategy-unsupported",
                "The deployment does not support that strategy",
            ),
            Self::NotFound => (Is::NOT_FOUND, "not-found", "Not found"),
            Self::NotReady => (Is::SERVICE_UNAVAILABLE, "not-ready", "The service is not ready"),
            Self::OtherStrategy => (
                Is::UNPROCESSABLE_ENTITY,
                "other-strategy",
                "The stock is sold under another strategy",
            ),
            Self::RunInProgress => (Is::CONFLICT, "run-in-progress", "A run is in progress"),
            Self::RunsOff => (Is::FORBIDDEN, "runs-off", "Runs are switched off"),
            Self::SaleTimeout => (
                Is::SERVICE_UNAVAILABLE,
                "sale-timeout",
                "The database took too long for the sale",
            ),
            Self::SoldOut => (Is::CONFLICT, "sold-out", "Sold out"),
            Self::StockReset => (Is::CONFLICT, "stock-reset", "The stock was reset during the purchase"),
            Self::Stopping => (Is::SERVICE_UNAVAILABLE, "stopping", "The service is shutting down"),
            Self::TimedOut => (Is::SERVICE_UNAVAILABLE, "timed-out", "The request timed out"),
            Self::TooLarge => (Is::PAYLOAD_TOO_LARGE, "too-large", "The body is too large"),
            Self::TooManyWaiters => (Is::TOO_MANY_REQUESTS, "too-many-waiters", "Too many buyers are waiting"),
            Self::LockLost => (
                Is::SERVICE_UNAVAILABLE,
                "lock-lost",
                "The lock was lost during the sale",
            ),
            Self::LockTimeout => (Is::CONFLICT, "lock-timeout", "Timed out waiting for the lock"),
            Self::WrongMediaType => (Is::UNSUPPORTED_MEDIA_TYPE, "wrong-media-type", "The body must be JSON"),
        }
    }

    /// The `Retry-After` value in seconds, if a retry may help.
    const fn retry_after(self) -> Option<u16> {
        match self {
            Self::Contended
            | Self::FencedOff
            | Self::TooManyWaiters
            | Self::LockTimeout
            | Self::LockLost
            | Self::StockReset => Some(1),
            Self::Database
            | Self::DatabaseLocked
            | Self::LockServer
            | Self::NoConnection
            | Self::NotReady
            | Self::SaleTimeout
            | Self::Stopping
            | Self::TimedOut => Some(5),
            _ => None,
        }
    }
}

/// An error response.
#[derive(Debug)]
pub(crate) struct Problem {
    kind: Kind,
    detail: String,
}

/// The body of an error response.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemBody {
    /// The kind of problem, as `/problems/<name>`.
    #[serde(rename = "type")]
    kind: String,
    /// A readable summary of the kind.
    title: &'static str,
    /// The HTTP status code.
    status: u16,
    /// What went wrong with this request, and what to do.
    detail: String,
}

impl Problem {
    pub(crate) fn new(kind: Kind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
        }
    }

    /// Logs an internal error and returns a response without its details.
    pub(crate) fn internal(error: &dyn std::fmt::Display) -> Self {
        tracing::error!(%error, "a request could not be answered");
        Self::new(Kind::Internal, "the details are in the service's log")
    }

    /// The response when the stock is sold out.
    pub(crate) fn sold_out() -> Self {
        Self::new(
            Kind::SoldOut,
            "nothing is left; PUT /api/v1/stock puts more up for sale",
        )
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let (status, name, title) = self.kind.facts();
        let body = ProblemBody {
            kind: format!("/problems/{name}"),
            title,
            status: status.as_u16(),
            detail: self.detail,
        };

        let mut response = (status, axum::Json(body)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(seconds) = self.kind.retry_after() {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

impl From<SaleError> for Problem {
    fn from(error: SaleError) -> Self {
        match error {
            SaleError::Crowded => Self::new(Kind::TooManyWaiters, "the shop is full; come back in a moment"),
            SaleError::Lock(error) => error.into(),
            SaleError::Stock(StockError::Reset) => Self::new(Kind::StockReset, "nothing was sold; try again"),
            SaleError::Stock(StockError::Locked) => Self::new(Kind::DatabaseLocked, "nothing was sold"),
            SaleError::Stock(StockError::OtherStrategy(strategy)) => Self::new(
                Kind::OtherStrategy,
                format!("nothing was sold; use strategy={strategy}, or reset the stock with PUT /api/v1/stock"),
            ),
            SaleError::Stock(StockError::Database(sqlx::Error::PoolTimedOut)) => Self::new(
                Kind::NoConnection,
                "all connections are in use, or none can be opened; nothing was sold",
            ),
            SaleError::Stock(error) => {
                tracing::warn!(%error, "database request failed");
                Self::new(
                    Kind::Database,
                    "if the failure happened during the commit, the ticket may have been sold",
                )
            }
            SaleError::Contended { attempts } => Self::new(
                Kind::Contended,
                format!("all {attempts} attempts conflicted with other buyers; nothing was sold"),
            ),
            SaleError::FencedOff => Self::new(
                Kind::FencedOff,
                "the holder was too late, so the database refused the sale; nothing was sold",
            ),
            SaleError::MaxHoldExceeded(limit) => {
                tracing::warn!(?limit, "sale timed out: the database is slow or hung");
                Self::new(
                    Kind::SaleTimeout,
                    "the sale exceeded --max-hold; it is recorded only if its commit had already started",
                )
            }
        }
    }
}

impl From<lockkeeper::Error> for Problem {
    fn from(error: lockkeeper::Error) -> Self {
        use lockkeeper::Error as Lock;
        match error {
            Lock::Closed => Self::new(Kind::Stopping, "retry on another instance"),
            error if error.is_lost() => {
                tracing::warn!(%error, "lock lost during a sale");
                Self::new(
                    Kind::LockLost,
                    "the sale is recorded only if its commit had already started",
                )
            }
            Lock::Unsupported { .. } => Self::new(Kind::Unsupported, error.to_string()),
            error if error.is_busy() => Self::new(Kind::LockTimeout, "other buyers held the lock; nothing was sold"),
            error if error.is_retryable() => {
                tracing::warn!(%error, "lock request failed");
                Self::new(Kind::LockServer, "nothing was sold")
            }
            error => Self::internal(&error),
        }
    }
}

impl From<QueryRejection> for Problem {
    fn from(rejection: QueryRejection) -> Self {
        Self::new(Kind::BadRequest, rejection.body_text())
    }
}

impl From<JsonRejection> for Problem {
    fn from(rejection: JsonRejection) -> Self {
        let kind = match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Kind::TooLarge,
            StatusCode::UNSUPPORTED_MEDIA_TYPE => Kind::WrongMediaType,
            _ => Kind::BadRequest,
        };
        Self::new(kind, rejection.body_text())
    }
}
