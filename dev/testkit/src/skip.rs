//! Skips the tests of a server or tool that is not installed.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use crate::{lanes, setting};

/// Returns `is_installed`. If it is false, reports the test as skipped.
///
/// # Panics
///
/// If `what` is missing and the environment has `LOCKKEEPER_FORBID_SKIPS=1`, as in `.ci/run`.
#[must_use]
pub fn is_available(what: &str, is_installed: bool) -> bool {
    if is_installed {
        return true;
    }

    assert!(
        setting("LOCKKEEPER_FORBID_SKIPS") != Some(1),
        "{what} is missing, and LOCKKEEPER_FORBID_SKIPS=1 allows no skipping: install it, as .ci/stores does"
    );
    if lanes::is_in_our_runner() {
        lanes::skip(format!("{what} is missing"));
    } else {
        print_notice_once(what);
    }
    false
}

/// Rust's own runner, which the tests with peers use, knows no skips and would hide a `println!`.
fn print_notice_once(what: &str) {
    static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut named = NAMED.lock().unwrap_or_else(PoisonError::into_inner);
    if named.insert(what.to_owned()) {
        let _ = writeln!(io::stdout(), "SKIPPED: the tests that need {what}, which is missing");
    }
}
