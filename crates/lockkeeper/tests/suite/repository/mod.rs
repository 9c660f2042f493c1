//! Checks of the repository's own sources and pages.

mod determinism;
mod package;
mod structure;
mod wall_clock;
