//! Skips the tests of a server or tool that is not installed.

use std::collections::BTreeSet;
use std::env;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

/// Returns `is_installed`. If it is false, reports the test as skipped, and prints a notice once for each `what`.
///
/// # Panics
///
/// If `what` is missing and the environment has `CI=true`, because nothing may be skipped there.
#[must_use]
pub fn is_available(what: &str, is_installed: bool) -> bool {
    static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if !is_installed {
        assert!(
            !env::var("CI").is_ok_and(|value| value == "true"),
            "{what} is missing, and CI=true allows no skipping: install it, as .ci/stores does"
        );
        crate::lanes::skip(format!("{what} is missing"));
        if NAMED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(what.to_owned())
        {
            let _ = writeln!(io::stderr(), "SKIPPED: the tests that need {what}, which is missing");
        }
    }
    is_installed
}
