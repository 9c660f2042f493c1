//! The back ends: the implementations of [`Engine`](crate::engine::Engine) for each store.
//!
//! - `recipes` defines how each object is stored on Redis, once as Lua scripts and once as a model in Rust.
//! - `redis` runs those scripts on one server, behind Sentinel or on a cluster.
//! - `quorum` runs them on several independent masters, of which a majority decides.
//! - `embedded` runs the Rust model in this process.
//! - `etcd`, `zookeeper` and `postgres` provide sessions, on which `session` implements the objects once.
//! - `kubernetes` implements only elections, on Lease objects.
//!
//! This file also has helpers that move a request to the keeper's runtime. Requests need tokio's timers and I/O, and a
//! caller may use another executor.

pub(crate) mod embedded;
#[cfg(feature = "etcd")]
pub(crate) mod etcd;
#[cfg(feature = "__leases")]
pub(crate) mod kubernetes;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "redis")]
pub(crate) mod quorum;
pub(crate) mod recipes;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(feature = "__sessions")]
pub(crate) mod session;
#[cfg(feature = "zookeeper")]
pub(crate) mod zookeeper;

#[cfg(test)]
mod tests;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::base::task::run_on;
use crate::engine::{Answer, Cause, StepError, StepFuture};

/// Runs a request on the keeper's runtime, as [`run_on`] does.
///
/// If that runtime shuts down first, the error says that the request may have run.
fn request_on<T: Send + 'static>(
    keeper: &Handle,
    work: impl Future<Output = Result<T, StepError>> + Send + 'static,
) -> BoxFuture<'static, Result<T, StepError>> {
    let task = run_on(keeper, work);
    Box::pin(async move { task.await.map_err(|_| keeper_ended())? })
}

/// Runs a step on the caller's tokio runtime, or on the keeper's if the caller has none.
async fn on_any_runtime(keeper: &Handle, work: StepFuture<'static>) -> Result<Answer, StepError> {
    match Handle::try_current() {
        Ok(_) => work.await,
        Err(_) => request_on(keeper, work).await,
    }
}

/// The error for a request whose task ended because the keeper's runtime shut down.
fn keeper_ended() -> StepError {
    StepError::possible(Cause::Unreachable("the keeper's runtime has shut down".to_owned()))
}
