//! Checks of the repository's own sources and pages.

mod package;
mod structure;
mod wall_clock;
