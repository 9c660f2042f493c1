//! The console's HTTP API: lists locks, and force-unlocks them.
//!
//! The page polls. A stream would occupy one of the six connections that a browser shares between all its tabs.

use super::pollers::PollResult;
use super::problem::Problem;
use super::search::{MAX_PATTERN_BYTES, pattern_for};
use super::table::{LockRow, TablePage, TableQuery};
use super::unlock::UnlockRequest;
use super::{ConsoleState, access, assets};
use crate::output::to_json;
use crate::report::report;
use crate::runtime::spawn;
use axum::extract::{DefaultBodyLimit, FromRequest, Query, Request};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use lockkeeper::{Inspection, ObjectKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

const MAX_BODY_BYTES: usize = 8 * 1024;
/// Timeout for producing a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a brief request waits for the first scan.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

/// The console's router. It has a single handler, because axum generates much code for each handler and layer.
pub(super) fn router(state: Arc<ConsoleState>) -> Router {
    Router::new().fallback(move |request: Request| handle(Arc::clone(&state), request))
}

/// Handles one request. Every response gets the security headers.
///
/// Health probes are served first, because they are exempt from the access check and the timeout.
async fn handle(state: Arc<ConsoleState>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    if let Some(mut response) = state.health.respond(&head).await {
        access::add_security_headers(response.headers_mut());
        return response;
    }

    let mut response = match state.access.check(&head).await {
        Ok(()) => {
            let routed = tokio::time::timeout(RESPONSE_TIMEOUT, route(state, Request::from_parts(head, body))).await;
            let detail = "the lock server may be slow; the request may or may not have taken effect";
            routed
                .unwrap_or_else(|_| Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "Timed out", detail)))
                .into_response()
        }
        Err(rejection) => rejection,
    };
    access::add_security_headers(response.headers_mut());
    response
}

async fn route(state: Arc<ConsoleState>, request: Request) -> Result<Response, Problem> {
    let uri = request.uri().clone();
    match uri.path() {
        "/api/unlock" if request.method() == Method::POST => unlock(state, request).await,
        "/api/unlock" => Ok(method_not_allowed("POST")),
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => Ok(method_not_allowed("GET,HEAD")),
        "/metrics" => Ok(state.metrics.respond().await),
        "/api/session" => json_response(&session(&state)),
        "/api/lock" => lock(&state, &uri).await,
        "/api/locks" => locks(&state, &uri).await,
        path => assets::file(path).ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "Not found", "the page is at /")),
    }
}

fn method_not_allowed(allowed: &'static str) -> Response {
    let problem = Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "Method not allowed",
        format!("use {allowed}"),
    );
    ([(header::ALLOW, allowed)], problem).into_response()
}

fn json_response(value: &impl Serialize) -> Result<Response, Problem> {
    let body = to_json(value).map_err(|error| Problem::internal(error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

#[derive(Serialize)]
struct Session<'a> {
    /// The CSRF token, which the page sends with each force-unlock request.
    page: &'a str,
    server: &'a str,
    pattern: &'a str,
    read_only: bool,
    /// The time between two polls, in milliseconds.
    every_ms: u128,
}

/// The page's settings, for `GET /api/session`.
fn session(state: &ConsoleState) -> Session<'_> {
    Session {
        page: state.csrf_token.reveal(),
        server: &state.url,
        pattern: &state.pattern,
        read_only: state.unlocker.is_none(),
        every_ms: state.every.as_millis(),
    }
}

fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Problem> {
    match Query::try_from_uri(uri) {
        Ok(Query(query)) => Ok(query),
        Err(rejection) => Err(Problem::new(
            rejection.status(),
            "Invalid request",
            rejection.body_text(),
        )),
    }
}

/// Parses the query string, and subscribes to its pattern or else to the console's default pattern.
fn subscribe(state: &ConsoleState, uri: &Uri) -> Result<(TableQuery, watch::Receiver<PollResult>), Problem> {
    let query: TableQuery = parse_query(uri)?;
    let of_part = query.part.as_deref().map(pattern_for);

    let latest = match of_part.as_deref().unwrap_or(&query.pattern) {
        "" => state.pollers.watch(&state.pattern),
        pattern if pattern.len() <= MAX_PATTERN_BYTES => state.pollers.watch(pattern),
        _ => Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "The pattern is too long",
            format!("at most {MAX_PATTERN_BYTES} bytes"),
        )),
    };
    Ok((query, latest?))
}

/// `GET /api/locks`: one page of the current locks.
async fn locks(state: &ConsoleState, uri: &Uri) -> Result<Response, Problem> {
    let (query, mut latest) = subscribe(state, uri)?;
    let has_result = latest.wait_for(|latest| latest.snapshot.is_some() || latest.error.is_some());
    let longest = if query.brief { BRIEF_WAIT } else { Duration::MAX };
    // End the wait on shutdown, so that it does not delay the exit.
    let waiting = state
        .stop
        .run_until_cancelled(tokio::time::timeout(longest, has_result));
    if waiting.await.is_none() {
        let title = "The console is shutting down";
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, title, "start it again"));
    }

    json_response(&TablePage::new(&latest.borrow(), &query, state.unlocker.is_none()))
}

#[derive(Deserialize)]
struct LockQuery {
    name: String,
}

/// `GET /api/lock`: one lock as it is now, for the force-unlock dialog.
async fn lock(state: &ConsoleState, uri: &Uri) -> Result<Response, Problem> {
    let LockQuery { name } = parse_query(uri)?;
    let mut found = state.foreign.classify(state.keeper.inspect(&name).await?);
    // Like the table, this reveals nothing of the application's data, not even that a key exists.
    if !found.kind.is_some_and(ObjectKind::has_holders) {
        found = Inspection::default();
        found.name = name;
    }

    state.keeper.look_up_holder_connections([&mut found]).await;
    json_response(&LockRow::new(&report(&found), state.unlocker.is_none()))
}

/// `POST /api/unlock`: force-unlocks a lock.
async fn unlock(state: Arc<ConsoleState>, mut request: Request) -> Result<Response, Problem> {
    let peer = access::peer(request.extensions())?;
    let headers = request.headers().clone();

    // Read the body even if the request is rejected. Closing a connection with unread data could lose the response.
    DefaultBodyLimit::max(MAX_BODY_BYTES).apply(&mut request);
    let body = Json::<UnlockRequest>::from_request(request, &()).await;

    state.csrf_token.check(&headers)?;
    if !headers.contains_key(header::ORIGIN) {
        let detail = "force unlock is allowed only from the console's page in a browser";
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "The Origin header is missing",
            detail,
        ));
    }
    let Some(unlocker) = state.unlocker.clone() else {
        let detail = "the console was started with --read-only";
        return Err(Problem::new(StatusCode::FORBIDDEN, "Force unlock is disabled", detail));
    };
    let Json(body) =
        body.map_err(|rejection| Problem::new(rejection.status(), "Invalid request", rejection.body_text()))?;

    // A separate task completes the unlock and its audit record even if the client disconnects.
    let (sender, result) = oneshot::channel();
    spawn(async move { drop(sender.send(unlocker.force_unlock(&state, peer, &body).await)) });
    let unlocked = result
        .await
        .map_err(|_| Problem::internal("the lock may or may not have been released; check its state"))??;
    json_response(&unlocked)
}
