//! Appends parameters to the URL of a server.

/// Appends `parameters`, such as `replicas=1&response-timeout=500ms`, to a URL that may already have some.
#[must_use]
pub fn with_parameters(url: &str, parameters: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{parameters}")
}
