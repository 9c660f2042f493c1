//! Colours the CLI's output, but only on a terminal, and never if `NO_COLOR` is set.

use std::fmt::Display;
use std::io::{self, IsTerminal};

/// Whether to colour a stream. A non-empty `NO_COLOR` disables colour, as no-color.org specifies.
#[must_use]
pub(crate) fn colour_wanted(is_terminal: bool) -> bool {
    let variable = |name| std::env::var_os(name);
    decide(
        is_terminal,
        variable("NO_COLOR").is_some_and(|text| !text.is_empty()),
        variable("TERM").as_deref(),
    )
}

fn decide(is_terminal: bool, no_colour: bool, terminal: Option<&std::ffi::OsStr>) -> bool {
    is_terminal && !no_colour && terminal.is_none_or(|kind| kind != "dumb")
}

/// Adds ANSI colours to text, if colour is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Paint(bool);

impl Paint {
    /// Enables or disables colour explicitly.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn new(coloured: bool) -> Self {
        Self(coloured)
    }

    /// Enables colour if standard output supports it.
    #[must_use]
    pub(crate) fn for_output() -> Self {
        Self(colour_wanted(io::stdout().is_terminal()))
    }

    /// Whether colour is enabled.
    #[must_use]
    pub(crate) fn is_coloured(self) -> bool {
        self.0
    }

    /// For success.
    pub(crate) fn green(self, text: impl Display) -> String {
        self.wrap("32", text)
    }

    /// For errors.
    pub(crate) fn red(self, text: impl Display) -> String {
        self.wrap("31", text)
    }

    /// For warnings and busy locks.
    pub(crate) fn yellow(self, text: impl Display) -> String {
        self.wrap("33", text)
    }

    /// For headings.
    pub(crate) fn bold(self, text: impl Display) -> String {
        self.wrap("1", text)
    }

    fn wrap(self, code: &str, text: impl Display) -> String {
        if self.0 {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Paint, decide};

    #[test]
    fn only_a_capable_terminal_without_a_veto_gets_colour() {
        assert!(decide(true, false, Some("xterm".as_ref())));
        assert!(decide(true, false, None));
        assert!(!decide(false, false, Some("xterm".as_ref())));
        assert!(!decide(true, true, Some("xterm".as_ref())));
        assert!(!decide(true, false, Some("dumb".as_ref())));
        assert_eq!(Paint::new(false).red("x"), "x");
        assert_eq!(Paint::new(true).red("x"), "\u{1b}[31mx\u{1b}[0m");
    }
}
