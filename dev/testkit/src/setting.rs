//! Reads numeric settings of the random tests, such as the seed, from environment variables.

/// The number in an environment variable, if that is set.
///
/// # Panics
///
/// If it is set to something else.
#[must_use]
pub fn setting(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// The seed of a test's first run: `LOCKKEEPER_SEED`, or else a random one. Further runs can count up from it.
#[must_use]
pub fn first_seed() -> u64 {
    setting("LOCKKEEPER_SEED").unwrap_or_else(|| fastrand::u64(..1 << 48))
}
