//! Checks of the repository's own sources and pages.

mod advice;
mod determinism;
mod items;
mod package;
mod structure;
mod untimed;
