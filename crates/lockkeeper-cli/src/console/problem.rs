//! The console's error responses, as JSON in the "problem details" format (RFC 9457).

use crate::output::{sanitized, to_json};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

/// An error response. `title` says what failed, and `detail` says what to do.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) status: StatusCode,
    pub(super) title: &'static str,
    pub(super) detail: String,
}

#[derive(Serialize)]
struct ProblemBody<'a> {
    title: &'a str,
    status: u16,
    detail: &'a str,
}

impl Problem {
    pub(super) fn new(status: StatusCode, title: &'static str, detail: impl Into<String>) -> Self {
        Self {
            status,
            title,
            detail: detail.into(),
        }
    }

    pub(super) fn internal(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal error", detail)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = ProblemBody {
            title: self.title,
            status: self.status.as_u16(),
            detail: &self.detail,
        };
        let headers = [(header::CONTENT_TYPE, "application/problem+json")];
        (self.status, headers, to_json(&body).unwrap_or_default()).into_response()
    }
}

impl From<lockkeeper::Error> for Problem {
    fn from(error: lockkeeper::Error) -> Self {
        let (status, title) = match &error {
            lockkeeper::Error::Invalid {
                what: lockkeeper::InvalidInput::Name,
                ..
            } => (StatusCode::BAD_REQUEST, "Invalid name or pattern"),
            lockkeeper::Error::WrongKind { .. } => (StatusCode::CONFLICT, "The key is now another kind of object"),
            lockkeeper::Error::Unsupported { .. } => (
                StatusCode::UNPROCESSABLE_ENTITY,
                "This deployment does not support the object",
            ),
            _ => (StatusCode::BAD_GATEWAY, "The request to the lock server failed"),
        };
        Self::new(status, title, sanitized(error))
    }
}
