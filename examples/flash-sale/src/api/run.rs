//! Handlers that start, watch and stop load runs.

use crate::app::State;
use crate::problem::{Kind, PROBLEM_JSON, Problem, ProblemBody};
use crate::run::{RunOrder, RunView};
use axum::Json;
use axum::extract::State as From;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;

const VIEW: &str = "/api/v1/runs/current";

/// Starts a run: each strategy sells the stock to requests that this instance sends to itself.
#[utoipa::path(
    post,
    path = "/api/v1/runs",
    tag = "runs",
    request_body = RunOrder,
    responses(
        (status = 202, description = "The run has started", body = RunView, headers(("Location" = String, description = "The URL of the run"))),
        (status = 400, description = "Invalid parameters", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 403, description = "Runs are switched off", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 409, description = "A run is in progress, here or on another instance", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 413, description = "The body is too large", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 415, description = "The body is not JSON", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 422, description = "The deployment does not support one of the strategies", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 503, description = "The lock server is unavailable", body = ProblemBody, content_type = PROBLEM_JSON),
    )
)]
pub(crate) async fn start(
    From(state): From<State>,
    body: Result<Json<RunOrder>, JsonRejection>,
) -> Result<impl IntoResponse, Problem> {
    let Json(order) = body?;
    let view = state.runs.start(order).await?;
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, VIEW)], Json(view)))
}

/// Returns the current run, or the last one.
///
/// The page polls this. A stream would occupy one of the six connections that a browser shares between its tabs.
#[utoipa::path(
    get,
    path = "/api/v1/runs/current",
    tag = "runs",
    responses((status = 200, description = "The run", body = RunView))
)]
pub(crate) async fn show(From(state): From<State>) -> Json<RunView> {
    Json(state.runs.view())
}

/// Stops the current run.
#[utoipa::path(
    delete,
    path = "/api/v1/runs/current",
    tag = "runs",
    responses(
        (status = 202, description = "The run is stopping"),
        (status = 404, description = "No run is in progress in this instance", body = ProblemBody, content_type = PROBLEM_JSON),
    )
)]
pub(crate) async fn stop(From(state): From<State>) -> Result<StatusCode, Problem> {
    if state.runs.stop() {
        Ok(StatusCode::ACCEPTED)
    } else {
        Err(Problem::new(Kind::NoRun, "it may be running in another instance"))
    }
}
