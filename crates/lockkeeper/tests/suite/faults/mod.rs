//! One exact fault at a time, on real servers, sorted by back end.

#[cfg(feature = "__full-tests")]
mod certificates;
#[cfg(all(feature = "__full-tests", target_os = "linux"))]
mod connection_pace;
#[cfg(feature = "__full-tests")]
mod handshakes;
#[cfg(feature = "__full-tests")]
mod kubernetes;
#[cfg(feature = "__full-tests")]
mod lost_replies;
pub(crate) mod redis;
#[cfg(feature = "__full-tests")]
pub(crate) mod session;
#[cfg(feature = "__full-tests")]
mod slow;
