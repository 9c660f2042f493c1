//! One exact fault at a time, on real servers, sorted by back end.

mod certificates;
#[cfg(target_os = "linux")]
mod connection_pace;
mod handshakes;
mod kubernetes;
mod lost_replies;
pub(crate) mod redis;
pub(crate) mod session;
mod slow;
