//! Checks of the repository's own sources and pages.

mod attributes;
mod determinism;
mod items;
mod package;
mod structure;
mod test_script;
mod untimed;
