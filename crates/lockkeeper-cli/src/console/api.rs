//! What the page asks: what there is, as it changes, and to free a lock.

use super::freeing::{Freed, Wish};
use super::refusal::Refusal;
use super::views::Seen;
use super::{State, access, assets};
use crate::output::{LockReport, abbreviated, shown};
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Query, Request, State as From};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use futures_util::stream;
use lockkeeper::ObjectKind;
use lockkeeper_http::Peer;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::time::Duration;

/// Of a request's body, in bytes.
const BODY_LIMIT: usize = 8 * 1024;
/// For an answer that is no stream.
const TIME_LIMIT: Duration = Duration::from_secs(15);
const STILL_HERE: Duration = Duration::from_secs(15);
/// A pattern is no longer than what the library takes.
const LONGEST_PATTERN: usize = 1_024;

/// The routes, and what lies around them.
pub(super) fn router(state: State) -> Router {
    Router::new()
        .route("/", get(async || assets::file("page.html")))
        .route("/assets/{name}", get(assets::asset))
        .route("/api/session", get(session))
        .route("/api/locks", get(locks))
        .route("/api/locks/events", get(events))
        .route("/api/unlock", post(unlock))
        .fallback(async || Refusal::new(StatusCode::NOT_FOUND, "There is nothing here", "the page is at /"))
        .method_not_allowed_fallback(async || {
            Refusal::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "There is no such method here",
                "the page is at /",
            )
        })
        .layer(DefaultBodyLimit::max(BODY_LIMIT))
        .layer(middleware::from_fn(limit_time))
        .layer(middleware::from_fn_with_state(state.clone(), access::guard))
        .with_state(state)
}

async fn limit_time(request: Request, next: Next) -> Response {
    match tokio::time::timeout(TIME_LIMIT, next.run(request)).await {
        Ok(response) => response,
        Err(_) => {
            let detail = "the server of the locks may be slow; whether something was done is not known";
            Refusal::new(StatusCode::GATEWAY_TIMEOUT, "It took too long", detail).into_response()
        }
    }
}

#[derive(Serialize)]
struct Session {
    /// To be said with whatever changes something.
    page: String,
    server: String,
    pattern: String,
    read_only: bool,
}

async fn session(From(state): From<State>) -> Json<Session> {
    Json(Session {
        page: state.page_token.reveal().to_owned(),
        server: state.url.to_string(),
        pattern: state.pattern.to_string(),
        read_only: state.freeing.is_none(),
    })
}

#[derive(Debug, Deserialize)]
struct Asked {
    pattern: Option<String>,
}

impl Asked {
    fn pattern<'a>(&'a self, state: &'a State) -> Result<&'a str, Refusal> {
        match self.pattern.as_deref().filter(|pattern| !pattern.is_empty()) {
            None => Ok(&state.pattern),
            Some(pattern) if pattern.len() <= LONGEST_PATTERN => Ok(pattern),
            Some(_) => Err(Refusal::new(
                StatusCode::BAD_REQUEST,
                "The pattern is too long",
                format!("at most {LONGEST_PATTERN} bytes"),
            )),
        }
    }
}

/// What is shown of the locks.
#[derive(Serialize)]
struct Shown {
    /// As they were last seen; nothing if they never were, which is not the same as none.
    locks: Option<Vec<ShownLock>>,
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<String>,
}

#[derive(Serialize)]
struct ShownLock {
    #[serde(flatten)]
    lock: LockReport,
    /// Whether it can be freed by force.
    can_be_freed: bool,
    /// What its waiters do.
    waiters_are: &'static str,
}

impl Shown {
    fn new(seen: &Seen, read_only: bool) -> Self {
        let view = seen.view.clone();
        let more = view.as_ref().is_some_and(|view| view.more);
        let shown = |lock: LockReport| ShownLock {
            can_be_freed: !read_only
                && lock.kind.is_some_and(ObjectKind::has_holders)
                && (!lock.holders.is_empty() || lock.cooldown_ms.is_some()),
            waiters_are: match lock.kind {
                Some(ObjectKind::Mutex | ObjectKind::FairMutex) => "waiting, in this order",
                Some(ObjectKind::RwLock) => "writers waiting",
                Some(ObjectKind::Barrier) => "at the barrier",
                _ => "waiting",
            },
            lock: shortened(lock),
        };
        Self {
            locks: view.map(|view| view.locks.into_values().map(shown).collect()),
            more,
            trouble: seen.trouble.clone(),
        }
    }
}

/// The same with owners as people are shown them: nobody can free a lock with what the page knows.
pub(super) fn shortened(mut lock: LockReport) -> LockReport {
    for holder in &mut lock.holders {
        holder.owner = abbreviated(&holder.owner);
        holder.candidate = holder.candidate.as_ref().map(shown);
    }
    for waiter in &mut lock.waiters {
        waiter.owner = abbreviated(&waiter.owner);
    }
    lock
}

/// What there is now.
async fn locks(From(state): From<State>, Query(asked): Query<Asked>) -> Result<Json<Shown>, Refusal> {
    let mut seen = state.views.watch(asked.pattern(&state)?)?;
    let seen = seen
        .wait_for(|seen| seen.view.is_some() || seen.trouble.is_some())
        .await;
    match seen {
        Ok(seen) => Ok(Json(Shown::new(&seen, state.freeing.is_none()))),
        Err(_) => Err(Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The console stops",
            "start it again",
        )),
    }
}

/// The same as it changes, as events named `locks`.
async fn events(From(state): From<State>, Query(asked): Query<Asked>) -> Result<impl IntoResponse, Refusal> {
    let mut seen = state.views.watch(asked.pattern(&state)?)?;
    seen.mark_changed();
    let read_only = state.freeing.is_none();
    let events = stream::unfold((seen, state.stop), move |(mut seen, stop)| async move {
        loop {
            // Ends with the console, so that an open page does not keep it from stopping.
            stop.run_until_cancelled(seen.changed()).await?.ok()?;
            let shown = {
                let seen = seen.borrow_and_update();
                if seen.view.is_none() && seen.trouble.is_none() {
                    continue;
                }
                Shown::new(&seen, read_only)
            };
            let event = Event::default().event("locks").json_data(shown).ok()?;
            return Some((Ok::<_, Infallible>(event), (seen, stop)));
        }
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(STILL_HERE)))
}

/// Frees a lock by force.
async fn unlock(
    From(state): From<State>,
    Extension(Peer(peer)): Extension<Peer>,
    headers: HeaderMap,
    wish: Result<Json<Wish>, JsonRejection>,
) -> Result<Json<Freed>, Refusal> {
    state.page_token.check(&headers)?;
    if !headers.contains_key(header::ORIGIN) {
        let detail = "only the console's own page can do that, and browsers say where it is from";
        return Err(Refusal::new(StatusCode::FORBIDDEN, "The origin is missing", detail));
    }
    let Some(freeing) = state.freeing.clone() else {
        let detail = "it was started with --read-only";
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "Nothing can be freed from this console",
            detail,
        ));
    };
    let Json(wish) = wish
        .map_err(|rejection| Refusal::new(rejection.status(), "The request cannot be used", rejection.body_text()))?;
    // Carried through even if the page goes away: what is done is recorded.
    let work = tokio::spawn(async move { freeing.free(&state, peer, &wish).await });
    let freed = work.await.map_err(|_| {
        let detail = "whether something was freed is not known; look again";
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "The console is at fault", detail)
    })??;
    Ok(Json(freed))
}
