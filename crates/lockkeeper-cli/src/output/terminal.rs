//! Reads the size of the terminal on standard output.

use std::io::{self, IsTerminal};

/// The terminal's columns and rows, or `None` if there is no terminal or its size is unknown.
#[must_use]
pub(crate) fn screen() -> Option<(u16, u16)> {
    if !io::stdout().is_terminal() {
        return None;
    }
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then_some((size.ws_col, size.ws_row))
}
