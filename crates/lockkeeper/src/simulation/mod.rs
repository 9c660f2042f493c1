//! Whole keepers on a simulated network, in virtual time. Only the repository's tests use this module.
//!
//! A keeper runs the shipped services on the caller's runtime, which must be a paused current-thread runtime. Its
//! requests cross a [`Network`], which injects faults, to a model of the server such as the [`RedisModel`].

#![allow(
    clippy::must_use_candidate,
    reason = "a fault is in force whether its rule is kept or not"
)]

#[cfg(test)]
mod bursts;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod network;
mod redis;
#[cfg(feature = "etcd")]
mod session;

#[cfg(feature = "kubernetes")]
pub use self::kubernetes::{KubernetesBackup, KubernetesModel};
pub use self::network::{Call, CallKind, Fault, Faults, Link, Matcher, Network, Rule};
pub use self::redis::{ModelOptions, ModelServer, RedisDefect, RedisModel};
#[cfg(feature = "etcd")]
pub use self::session::{Flavour, SessionBackup, SessionDefect, SessionModel, SessionOptions};
pub use crate::base::random::seeded::{Seeded, seed};

/// An [`Error::Busy`](crate::Error::Busy), which only the library can create.
pub fn busy(name: &str, time_left: Option<std::time::Duration>) -> crate::Error {
    crate::Error::busy(&name, time_left)
}
