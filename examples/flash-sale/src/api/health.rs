//! Liveness and readiness probes.

use crate::app::State;
use crate::problem::{Kind, PROBLEM_JSON, Problem, ProblemBody};
use axum::extract::State as From;
use axum::http::StatusCode;

/// Checks that the process is alive. Ignores the database and the lock server, which a restart would not fix.
#[utoipa::path(get, path = "/health/live", tag = "health", responses((status = 204, description = "The process is alive")))]
pub(crate) async fn live() -> StatusCode {
    StatusCode::NO_CONTENT
}

/// Checks that the database and the lock server reply, and that the service is not shutting down.
#[utoipa::path(
    get,
    path = "/health/ready",
    tag = "health",
    responses(
        (status = 204, description = "The service is ready"),
        (status = 503, description = "The service is not ready", body = ProblemBody, content_type = PROBLEM_JSON),
    )
)]
pub(crate) async fn ready(From(state): From<State>) -> Result<StatusCode, Problem> {
    if state.stop.is_cancelled() {
        return Err(Problem::new(Kind::NotReady, "the service is shutting down"));
    }

    if let Some(outage) = state.shop.outage().await {
        return Err(Problem::new(Kind::NotReady, outage));
    }
    Ok(StatusCode::NO_CONTENT)
}
