//! Admits the calls of jobs that come due together a few at a time, so that the replicas share those jobs.
//!
//! If all replicas read all marks first, each would find none, and queue for every lock. So a call needs an *admission*
//! from its first read until it has the lock or finds it busy, and each replica admits its calls in a random order.
//! Most jobs are then done when the second replica comes to them, which learns that from one plain read.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::call::JobCall;
use crate::base::timeouts::RetryDeadline;
use crate::engine::{Cause, StepError};
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;

/// The longest of the random pauses that shuffle the calls which must wait anyway.
const SHUFFLE_TIME: Duration = Duration::from_millis(100);

/// How often the keeper checks whether an admitted call has found its lock busy.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// An admission ends when this is dropped.
pub(super) type Admission = oneshot::Sender<()>;

impl JobCall {
    /// Waits for an admission. It lasts for at most a response timeout, because the caller may stop being polled.
    pub(super) async fn admission(&self, mut retry_deadline: RetryDeadline) -> Result<Admission, FailureStreak> {
        if self.core().time.can_stand_still() {
            return Ok(oneshot::channel().0);
        }

        let (mut caller, admitted) = oneshot::channel();
        let queue = Arc::clone(&self.job.queue);

        self.core().executor.spawn(async move {
            let (core, name) = (&queue.core, &queue.target.name);
            let server = core.server_of(name);
            let waiting = async {
                if server.free_slot(RequestClass::DueJob).is_none() {
                    let shuffled = core.clock_now().plus(SHUFFLE_TIME.mul_f64(fastrand::f64()));
                    core.sleep_until(shuffled.min(retry_deadline.end())).await;
                }
                let slot = core
                    .turn(&server, name, RequestClass::DueJob, &mut retry_deadline)
                    .await?;

                // The jobs that have started go first.
                drop(
                    core.turn(&server, name, RequestClass::StartedJob, &mut retry_deadline)
                        .await?,
                );
                Ok(slot)
            };
            let slot = tokio::select! {
                biased;
                () = caller.closed() => return,
                slot = waiting => slot,
            };

            let (admission, mut ended) = oneshot::channel();
            drop(caller.send(slot.as_ref().map(|_| admission).map_err(FailureStreak::clone)));

            let began = core.clock_now();
            while !queue.was_busy(began) && core.clock_now().since(began) < core.settings.response_timeout {
                let next_check = core.clock_now().plus(CHECK_INTERVAL);
                if core.timeout_at(next_check, &mut ended).await.is_some() {
                    break;
                }
            }
        });

        let closed = || FailureStreak::of(StepError::none(Cause::Closed), self.core().clock_now());
        admitted.await.unwrap_or_else(|_| Err(closed()))
    }
}
