//! Access control for the console: checks each request's host, origin and password, and sets the security headers.

use super::http::{Hosts, Peer};
use super::problem::Problem;
use super::throttle::Throttle;
use crate::arguments::Secret;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::net::SocketAddr;

/// The content security policy: load and run only the console's own files, and forbid framing.
const CONTENT_SECURITY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                                form-action 'none'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The access rules of one console.
#[derive(Debug)]
pub(super) struct Access {
    hosts: Hosts,
    password: Option<Secret>,
    is_encrypted: bool,
    throttle: Throttle,
}

impl Access {
    pub(super) fn new(hosts: Hosts, password: Option<Secret>, is_encrypted: bool) -> Self {
        Self {
            hosts,
            password,
            is_encrypted,
            throttle: Throttle::default(),
        }
    }

    /// Checks a request. The error is the response that rejects it.
    pub(super) async fn check(&self, request: &Parts) -> Result<(), Response> {
        self.check_host(&request.headers)
            .and_then(|authority| self.check_origin(request, &authority))
            .map_err(Problem::into_response)?;
        self.check_password(request).await
    }

    fn check_host(&self, headers: &HeaderMap) -> Result<Authority, Problem> {
        self.hosts.check(headers).ok_or_else(|| {
            Problem::new(
                StatusCode::MISDIRECTED_REQUEST,
                "Host not allowed",
                "use the address that the console listens on, or allow the name with --host",
            )
        })
    }

    /// Rejects cross-site requests, which browsers identify by `Sec-Fetch-Site` and `Origin`.
    fn check_origin(&self, request: &Parts, authority: &Authority) -> Result<(), Problem> {
        let headers = &request.headers;
        let is_page = request.uri.path() == "/" && request.method == Method::GET;
        let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
        let foreign_site = match site {
            None | Some(b"same-origin" | b"none") => false,
            // Other sites may link to the page.
            Some(_) => !is_page,
        };

        let scheme = if self.is_encrypted { "https" } else { "http" };
        let own = format!("{scheme}://{authority}");
        let origin = headers.get(header::ORIGIN).map(HeaderValue::as_bytes);
        // Behind a proxy that terminates TLS, the browser's scheme is https although the console serves http.
        let is_own = |origin: &[u8]| origin == own.as_bytes() || origin == format!("https://{authority}").as_bytes();

        if foreign_site || origin.is_some_and(|origin| !is_own(origin)) {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "Cross-site request rejected",
                "open the console's own page instead",
            ));
        }
        Ok(())
    }

    async fn check_password(&self, request: &Parts) -> Result<(), Response> {
        let Some(password) = &self.password else {
            return Ok(());
        };

        let given = request.headers.get(header::AUTHORIZATION);
        if let Some(given) = given.and_then(|value| basic_password(value.to_str().ok()?)) {
            let peer = peer(&request.extensions).map_err(Problem::into_response)?;
            let verified = self.throttle.verify(peer.ip(), &given, password.reveal()).await;
            if verified.map_err(Problem::into_response)? {
                return Ok(());
            }
        }

        let detail = "enter the console's password with any user name";
        let mut response = Problem::new(StatusCode::UNAUTHORIZED, "Password required", detail).into_response();
        let challenge = HeaderValue::from_static("Basic realm=\"lockkeeper console\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        Err(response)
    }
}

/// The address from which a request came.
pub(super) fn peer(extensions: &Extensions) -> Result<SocketAddr, Problem> {
    let peer = extensions.get().map(|Peer(address)| *address);
    peer.ok_or_else(|| Problem::internal("the client's address is unknown"))
}

/// The password of a `Basic` authorization.
fn basic_password(value: &str) -> Option<String> {
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    decoded.split_once(':').map(|(_, password)| password.to_owned())
}

/// Adds the security headers that every response carries.
pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
}

#[cfg(test)]
mod tests {
    use super::basic_password;

    #[test]
    fn basic_passwords_are_read_whatever_the_user_is() {
        assert_eq!(basic_password("Basic eDpwOnc="), Some("p:w".to_owned()));
        assert_eq!(basic_password("basic OnB3"), Some("pw".to_owned()));
        for other in ["Bearer eDpwOnc=", "Basic", "Basic ?", "Basic eA=="] {
            assert_eq!(basic_password(other), None, "{other}");
        }
    }
}
