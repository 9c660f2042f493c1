//! Skips the tests of a server or tool that is not installed.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use crate::setting;

/// Returns `is_installed`. If it is false, reports the test as skipped, and prints a notice once for each `what`.
///
/// # Panics
///
/// If `what` is missing and the environment has `LOCKKEEPER_FORBID_SKIPS=1`, as in `.ci/run`.
#[must_use]
pub fn is_available(what: &str, is_installed: bool) -> bool {
    static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if !is_installed {
        assert!(
            setting("LOCKKEEPER_FORBID_SKIPS") != Some(1),
            "{what} is missing, and LOCKKEEPER_FORBID_SKIPS=1 allows no skipping: install it, as .ci/stores does"
        );
        crate::lanes::skip(format!("{what} is missing"));
        if NAMED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(what.to_owned())
        {
            // Rust's own runner, which the tests with peers use, knows no skips and would hide a `println!`.
            let _ = writeln!(io::stdout(), "SKIPPED: the tests that need {what}, which is missing");
        }
    }
    is_installed
}
