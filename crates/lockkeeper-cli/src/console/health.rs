//! `GET /health` and `GET /health/live`, for health probes such as those of Kubernetes.
//!
//! These paths need no password. So a response reveals only whether the lock server replies. The result is cached, so
//! that frequent probes do not load that server.

use super::cache::Cache;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use lockkeeper::{Error, Keeper};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for the lock server's reply. Kubernetes gives a probe one second by default.
const CHECK_TIMEOUT: Duration = Duration::from_millis(750);
/// The shortest pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The name that a check inspects. Nothing is written.
const CHECKED_NAME: &str = "lockkeeper";
/// The texts with which Redis, etcd and ZooKeeper deny access to a key, as opposed to refusing a login.
const KEY_DENIALS: [&str; 3] = ["NOPERM", "permission denied", "not authorized"];

/// Responds to health probes.
#[derive(Debug)]
pub(super) struct Health {
    keeper: Keeper,
    is_available: Cache<bool>,
}

impl Health {
    pub(super) fn new(keeper: &Keeper) -> Self {
        Self {
            keeper: keeper.clone(),
            is_available: Cache::new(false),
        }
    }

    /// The response to a probe, or `None` for any other request.
    pub(super) async fn respond(&self, request: &Parts) -> Option<Response> {
        let is_healthy = match request.uri.path() {
            _ if !matches!(request.method, Method::GET | Method::HEAD) => return None,
            "/health" => {
                self.is_available
                    .get(CHECK_TIMEOUT * 2, check(self.keeper.clone()))
                    .await
            }
            "/health/live" => true,
            _ => return None,
        };

        let response = if is_healthy {
            (StatusCode::OK, "ok\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "the lock server is unavailable\n")
        };
        Some(response.into_response())
    }
}

/// Checks whether the lock server replies. Returns the result, and how long it may be cached.
async fn check(keeper: Keeper) -> (bool, Duration) {
    let is_available = match timeout(CHECK_TIMEOUT, keeper.inspect(CHECKED_NAME)).await {
        // The console's user may be restricted to other keys. Such a denial still shows that the server works.
        Ok(Err(Error::Refused { detail, .. })) => KEY_DENIALS.iter().any(|text| detail.contains(text)),
        reply => matches!(reply, Ok(Ok(_))),
    };
    (is_available, CHECK_INTERVAL)
}
