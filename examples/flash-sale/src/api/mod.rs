//! The service's HTTP handlers.

pub(crate) mod coupon;
pub(crate) mod health;
pub(crate) mod page;
pub(crate) mod run;
pub(crate) mod stock;
pub(crate) mod ticket;

use axum::http::HeaderMap;

/// The longest accepted buyer name, in bytes.
const MAX_NAME_LEN: usize = 64;

/// The buyer's name: the `X-Request-Id` header if it is valid, otherwise a random id.
fn buyer(headers: &HeaderMap) -> String {
    let given = headers.get("x-request-id").and_then(|value| value.to_str().ok());
    match given {
        Some(name) if !name.is_empty() && name.len() <= MAX_NAME_LEN => name.to_owned(),
        _ => format!("{:08x}", fastrand::u32(..)),
    }
}
