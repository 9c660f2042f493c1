//! The routes, their middleware and the OpenAPI description.

use crate::api::{coupon, health, page, run, stock, ticket};
use crate::layers::{self, Hosts};
use crate::problem::{Kind, Problem};
use crate::run::Runs;
use crate::sale::Shop;
use axum::extract::DefaultBodyLimit;
use axum::routing::get;
use axum::{Router, middleware};
use std::process::ExitCode;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The largest accepted request body. Valid bodies have about 200 bytes at most.
const MAX_BODY_BYTES: usize = 4 * 1024;

/// What the handlers share.
#[derive(Clone)]
pub(crate) struct State {
    pub(crate) shop: Shop,
    pub(crate) runs: Runs,
    /// Cancelled when shutdown begins.
    pub(crate) stop: CancellationToken,
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Flash sale",
        description = "Sells a limited stock under Lockkeeper's locks, or without them. Errors follow RFC 9457."
    ),
    tags(
        (name = "sale", description = "Buying"),
        (name = "stock", description = "Reading and resetting the stock"),
        (name = "runs", description = "Sales under generated load"),
        (name = "health", description = "Liveness and readiness probes"),
    )
)]
struct Description;

/// Builds the routes and their OpenAPI description from the same handlers, so that they always agree.
fn api() -> OpenApiRouter<State> {
    OpenApiRouter::with_openapi(Description::openapi())
        .routes(routes!(coupon::add))
        .routes(routes!(ticket::sell))
        .routes(routes!(stock::show, stock::put))
        .routes(routes!(run::start))
        .routes(routes!(run::show, run::stop))
        .routes(routes!(health::live))
        .routes(routes!(health::ready))
}

/// The description of the HTTP API as pretty-printed OpenAPI JSON.
///
/// # Panics
/// Never, because the description always serializes.
#[must_use]
pub fn description() -> String {
    let (_, description) = api().split_for_parts();
    description.to_pretty_json().expect("a description is plain text")
}

/// Prints the description.
pub fn print_description() -> ExitCode {
    use std::io::Write;
    match writeln!(std::io::stdout().lock(), "{}", description()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// The whole application.
pub(crate) fn router(state: State, hosts: Hosts, request_timeout: Duration) -> Router {
    let (api, _) = api().split_for_parts();
    let described = get(async || ([("content-type", "application/json")], description()));

    api.route("/", get(page::page))
        .route("/assets/{name}", get(page::asset))
        .route("/openapi.json", described)
        .fallback(async || Problem::new(Kind::NotFound, "see /openapi.json for the available routes"))
        .method_not_allowed_fallback(async || {
            Problem::new(Kind::MethodNotAllowed, "see /openapi.json for the available routes")
        })
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::from_fn_with_state(request_timeout, layers::enforce_timeout))
        .layer(middleware::from_fn(layers::reject_cross_site))
        .layer(middleware::from_fn_with_state(hosts, layers::check_host))
        .layer(middleware::from_fn(layers::protect))
        .layer(middleware::from_fn(layers::observe))
        .with_state(state)
}

/// The routes of the metrics port.
pub(crate) fn metrics_router(handle: metrics_exporter_prometheus::PrometheusHandle, hosts: Hosts) -> Router {
    const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
    let metrics = get(async move || ([("content-type", TEXT)], handle.render()));
    Router::new()
        .route("/metrics", metrics)
        .fallback(async || Problem::new(Kind::NotFound, "the metrics are at /metrics"))
        .layer(middleware::from_fn_with_state(hosts, layers::check_host))
}
