//! Finds the server programs, on the machine or among those that `.ci/stores` has unpacked.

use std::env;
use std::path::PathBuf;

/// The folder into which `.ci/stores` installs.
pub(crate) fn stores_folder() -> PathBuf {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/stores");
    env::var_os("LOCKKEEPER_STORES").unwrap_or(default.into()).into()
}

pub(crate) fn search_path() -> Vec<PathBuf> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect()
}

pub(crate) fn find_on_path(name: &str) -> Option<PathBuf> {
    find_in(search_path(), name)
}

/// Prefers the machine's own program to an unpacked one.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let unpacked = stores_folder().join(name).join("bin");
    find_on_path(name).or_else(|| find_in(["/usr/sbin".into(), unpacked], name))
}

fn find_in(folders: impl IntoIterator<Item = PathBuf>, name: &str) -> Option<PathBuf> {
    let mut programs = folders.into_iter().map(|folder| folder.join(name));
    programs.find(|program| program.is_file())
}
