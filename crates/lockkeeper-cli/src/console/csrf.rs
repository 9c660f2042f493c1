//! Protection against cross-site request forgery (CSRF), by a token that only the console's page can read.
//!
//! Pages of other sites can send requests, but they can neither read a response nor set the token's header. All pages
//! share one token, so there is no session table that an attacker could overflow.

use super::problem::Problem;
use axum::http::{HeaderMap, StatusCode};

/// The request header that carries the token.
const HEADER: &str = "x-lockkeeper-page";

/// The token of all pages of one console.
pub(super) struct CsrfToken(String);

impl std::fmt::Debug for CsrfToken {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("CsrfToken").finish_non_exhaustive()
    }
}

impl CsrfToken {
    pub(super) fn new() -> Self {
        Self(random_token())
    }

    /// The token itself, for the page.
    pub(super) fn reveal(&self) -> &str {
        &self.0
    }

    /// Checks that a request carries the token.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let given = headers.get(HEADER).and_then(|value| value.to_str().ok());
        if given.is_some_and(|given| constant_time_eq(given, &self.0)) {
            return Ok(());
        }
        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "Invalid page token",
            "reload the console's page and retry",
        ))
    }
}

/// 128 random bits as hexadecimal digits.
///
/// # Panics
/// If the system's random number generator fails.
pub(super) fn random_token() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system has randomness");
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares two secrets in constant time. The timing reveals only their lengths.
pub(super) fn constant_time_eq(one: &str, other: &str) -> bool {
    let differences = one
        .bytes()
        .zip(other.bytes())
        .fold(0, |seen, (one, other)| seen | (one ^ other));
    one.len() == other.len() && std::hint::black_box(differences) == 0
}

#[cfg(test)]
mod tests {
    use super::{constant_time_eq, random_token};

    #[test]
    fn secrets_are_compared_whole() {
        assert!(constant_time_eq("abc", "abc") && constant_time_eq("", ""));
        assert!(!constant_time_eq("abc", "abd") && !constant_time_eq("abc", "ab") && !constant_time_eq("", "a"));
        assert_eq!(random_token().len(), 32);
        assert_ne!(random_token(), random_token());
    }
}
