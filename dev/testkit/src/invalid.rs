//! An assertion for calls that the client must reject as invalid input.

use std::fmt::Display;

/// Asserts that a call was rejected as invalid, with a message that contains `fault`.
///
/// # Panics
/// If the call succeeded, or failed in another way.
#[track_caller]
pub fn assert_invalid<T, E: Display>(result: Result<T, E>, fault: &str) {
    let message = result.map_or_else(|error| error.to_string(), |_| "the call succeeded".to_owned());
    assert!(
        message.starts_with("invalid ") && message.contains(fault),
        "expected {fault:?}, but: {message}"
    );
}
