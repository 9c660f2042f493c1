//! A password that cannot be printed by accident.

use std::ffi::OsStr;
use std::fmt;

/// A password, or a URL that contains one. Its `Debug` output is only `...`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub(super) const fn new(text: String) -> Self {
        Self(text)
    }

    /// Removes what an editor or a secret store puts around a line. Returns `None` if nothing is left.
    pub(super) fn of_line(line: &str) -> Option<Self> {
        let text = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        (!text.is_empty()).then(|| Self(text.to_owned()))
    }

    /// Reads an environment variable. Returns `None` if it is unset or empty.
    pub(super) fn from_environment(variable: &str) -> Option<Self> {
        Self::of_line(&std::env::var(variable).ok()?)
    }

    /// The password in plain text. Use it for authentication only.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("...")
    }
}

impl AsRef<OsStr> for Secret {
    fn as_ref(&self) -> &OsStr {
        self.0.as_ref()
    }
}
