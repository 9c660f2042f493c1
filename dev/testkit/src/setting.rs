//! Reads numeric settings of the random tests, such as the seed, from environment variables.

/// A constant, so that an unchanged commit gives the same result for everybody.
const DEFAULT_SEED: u64 = 1;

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

/// The seed of a test's first run: `LOCKKEEPER_SEED`, or else a constant. Further runs can count up from it.
#[must_use]
pub fn first_seed() -> u64 {
    setting("LOCKKEEPER_SEED").unwrap_or(DEFAULT_SEED)
}

/// Whether `LOCKKEEPER_THOROUGH=1` asks for all repetitions of the simulated runs, as `.ci/run` does.
#[must_use]
pub fn is_thorough() -> bool {
    setting("LOCKKEEPER_THOROUGH") == Some(1)
}

/// `all` in a [thorough](is_thorough) run, and otherwise a fifth of it.
#[must_use]
pub fn repetitions(all: u64) -> u64 {
    if is_thorough() { all } else { all.div_ceil(5) }
}
