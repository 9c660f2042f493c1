//! Liveness and readiness probes.

use crate::app::State;
use crate::problem::{Kind, PROBLEM_JSON, Problem, ProblemBody};
use axum::extract::State as From;
use axum::http::StatusCode;
use std::time::Duration;

/// A dependency that takes longer to reply counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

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

    let database = tokio::time::timeout(PROBE_TIMEOUT, state.shop.stock.ping());
    let locks = tokio::time::timeout(PROBE_TIMEOUT, state.shop.keeper.inspect("lock:health"));
    let (database, locks) = tokio::join!(database, locks);

    if !matches!(database, Ok(Ok(()))) {
        return Err(Problem::new(Kind::NotReady, "the database is unreachable"));
    }
    if !matches!(locks, Ok(Ok(_))) {
        return Err(Problem::new(Kind::NotReady, "the lock server is unreachable"));
    }
    Ok(StatusCode::NO_CONTENT)
}
