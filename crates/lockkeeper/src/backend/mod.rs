//! The implementations of [`Engine`](crate::engine::Engine).
//!
//! Redis, the quorum and the embedded engine run the `recipes`. etcd, ZooKeeper and PostgreSQL share one implementation
//! of the objects, in `session`. `kubernetes` stands alone, and has only elections.

pub(crate) mod embedded;
#[cfg(feature = "kubernetes")]
pub(crate) mod kubernetes;
#[cfg(feature = "redis")]
pub(crate) mod quorum;
pub(crate) mod recipes;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
pub(crate) mod session;

#[cfg(test)]
mod tests;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::base::task::run_on;
use crate::engine::{Answer, Cause, StepError, StepFuture};

/// Like [`run_on`], for a request on the keeper's runtime. If that shuts down first, the request may have run.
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

fn keeper_ended() -> StepError {
    StepError::possible(Cause::Unreachable("the keeper's runtime has shut down".to_owned()))
}
