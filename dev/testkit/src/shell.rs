//! Puts paths into shell scripts.

use std::ffi::OsStr;

/// Quotes a path or other text as one word for a shell.
///
/// # Panics
///
/// If it is not UTF-8, or contains a NUL.
#[must_use]
pub fn shell_quoted(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_str().expect("UTF-8");
    shlex::try_quote(text).expect("no NUL").into_owned()
}
