//! Runs whole keepers on a simulated network, in virtual time. Only the repository's tests use this module.
//!
//! With real servers, a test can hardly lose one particular reply, and must really wait for a lease to expire. Here a
//! keeper runs the library's real services, but its requests cross a [`Network`] that can inject faults. They arrive at
//! an in-memory *model* of the server, such as the [`RedisModel`].
//!
//! The simulation of Redis's deployments uses only [`use_network`], which keeps the real back end and replaces its
//! sockets.
//!
//! All tasks run on the caller's runtime, which must be a current-thread runtime with tokio's clock paused. That clock
//! is the *virtual time*: it jumps to the next timer whenever all tasks are idle.

#![allow(
    clippy::must_use_candidate,
    reason = "a fault is in force whether its rule is kept or not"
)]

#[cfg(test)]
mod bursts;
mod holds;
#[cfg(feature = "__leases")]
mod kubernetes;
mod network;
mod redis;
#[cfg(feature = "__sessions")]
mod session;

pub use self::holds::{ValidHold, valid_holds};
#[cfg(feature = "__leases")]
pub use self::kubernetes::{KubernetesBackup, KubernetesModel};
pub use self::network::{Call, CallKind, Fault, Faults, Link, Matcher, Network, Rule};
pub use self::redis::{ModelOptions, ModelServer, RedisDefect, RedisModel};
#[cfg(feature = "__sessions")]
pub use self::session::{Flavour, SessionBackup, SessionDefect, SessionModel, SessionOptions};
pub use crate::base::random::seeded::{Seeded, seed};
pub use crate::connect::simulated::{ByteNetwork, ByteStream, use_network};

/// Creates the error for a lost hold. A test outside this crate cannot do that, because the variant is not exhaustive.
#[must_use]
pub fn lost_error(reason: crate::LossReason) -> crate::Error {
    crate::Error::lost(&"any name", reason)
}
