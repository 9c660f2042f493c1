//! A password that cannot be printed by accident.

use std::ffi::OsStr;
use std::path::Path;
use std::{fmt, io};

/// A password, a URL that contains one, or the text of a detached hold. Its `Debug` output is only `...`.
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

    /// Reads the first line of a file.
    pub(super) fn from_file(path: &Path) -> io::Result<Self> {
        let text = io::read_to_string(&lockkeeper::read_small_file(path)?[..])?;
        let line = text.lines().next().and_then(Self::of_line);
        line.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its first line is empty"))
    }

    /// Whether it begins or ends with a space. That may be meant, but is more often left from pasting.
    #[must_use]
    pub fn is_padded(&self) -> bool {
        self.0.trim() != self.0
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
