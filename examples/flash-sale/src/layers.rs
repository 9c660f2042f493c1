//! The middleware around every handler.

use crate::meters;
use crate::problem::{Kind, Problem};
use axum::extract::{MatchedPath, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Allows only this service's own scripts and assets, and forbids framing the page.
const CONTENT_SECURITY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                                form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

/// The names that `--host` allows.
pub(crate) type Hosts = Arc<[String]>;

/// Counts and times requests.
pub(crate) async fn observe(request: Request, next: Next) -> Response {
    let method = match *request.method() {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        _ => "other",
    };
    let route = request.extensions().get::<MatchedPath>().cloned();

    let begun = Instant::now();
    let response = next.run(request).await;

    let route = route.as_ref().map_or("none", MatchedPath::as_str);
    meters::request(method, route, response.status().as_u16(), begun.elapsed());
    response
}

/// Times out slow requests. This cancels a wait for the lock, but a sale that holds the lock completes.
pub(crate) async fn enforce_timeout(State(timeout): State<Duration>, request: Request, next: Next) -> Response {
    match tokio::time::timeout(timeout, next.run(request)).await {
        Ok(response) => response,
        Err(_) => Problem::new(Kind::TimedOut, format!("timed out after {timeout:?}")).into_response(),
    }
}

/// Rejects unknown host names to prevent DNS rebinding, by which another site's page could pass as this service's.
pub(crate) async fn check_host(State(hosts): State<Hosts>, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST);
    let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if authority.is_some_and(|authority| is_allowed(authority.host(), &hosts)) {
        return next.run(request).await;
    }

    Problem::new(
        Kind::Misdirected,
        "use the service's IP address, or allow the name with --host",
    )
    .into_response()
}

fn is_allowed(host: &str, hosts: &[String]) -> bool {
    // An IP address cannot be rebound.
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || hosts.iter().any(|name| name.eq_ignore_ascii_case(host))
}

/// Rejects API requests from other sites' pages. Only browsers send `Sec-Fetch-Site`, so other clients are unaffected.
pub(crate) async fn reject_cross_site(request: Request, next: Next) -> Response {
    let site = request.headers().get("sec-fetch-site").map(HeaderValue::as_bytes);
    match site {
        Some(b"cross-site" | b"same-site") if request.uri().path().starts_with("/api/") => {
            Problem::new(Kind::CrossSite, "open the service's own page instead").into_response()
        }
        _ => next.run(request).await,
    }
}

/// Adds security headers for browsers.
pub(crate) async fn protect(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;

    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }

    response
        .headers_mut()
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}
