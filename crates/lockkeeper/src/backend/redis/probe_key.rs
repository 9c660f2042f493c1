//! The short-lived keys by which a keeper finds out which server has which data.

use crate::base::random::bytes;

pub(crate) const PROBE_PREFIX: &str = "lockkeeper_probe:";

pub(super) fn probe_key(number: u64) -> String {
    format!("{PROBE_PREFIX}{{{number:016x}}}")
}

/// The name comes from the operating system. The thread's generator may have been given a fixed seed by the
/// application, and two clients could then choose the same key.
pub(super) fn random_probe_key() -> String {
    probe_key(u64::from_ne_bytes(bytes()))
}
