//! Paces the first reads of jobs that come due together, so that the replicas share those jobs.
//!
//! If all replicas read all marks first, each would find none, and queue for every lock. So only a few first reads
//! proceed at a time, behind the requests of the jobs that have started, and each replica takes them in an order of its
//! own. Most jobs are then done when the second replica comes to them, which learns that from one plain read.

use std::sync::Arc;
use std::time::Duration;

use crate::base::timeouts::RetryDeadline;
use crate::engine::{Answer, Operation, Outcome, StepOrigin};
use crate::service::Core;
use crate::service::operation::operate_until;
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;

/// The longest of the random pauses that shuffle the reads which must wait anyway.
const SHUFFLE_TIME: Duration = Duration::from_millis(100);

/// Reads the mark of a job that has come due.
pub(super) async fn read_when_due(
    core: &Arc<Core>,
    read: Operation,
    mut retry_deadline: RetryDeadline,
) -> Result<Answer<Outcome>, FailureStreak> {
    let name = read.target.name.clone();
    let server = core.server_of(&name);
    if let Some(_slot) = server.direct_slot(RequestClass::DueJob) {
        return operate_until(core, StepOrigin::Caller, read, retry_deadline).await;
    }

    let own = Arc::clone(core);
    let reading = async move {
        if server.free_slot(RequestClass::DueJob).is_none() {
            let pause = SHUFFLE_TIME.mul_f64(fastrand::f64());
            own.sleep_until(own.clock_now().plus(pause).min(retry_deadline.end()))
                .await;
        }

        let _admission = own
            .turn(&server, &name, RequestClass::DueJob, &mut retry_deadline)
            .await?;
        let _slot = own
            .turn(&server, &name, RequestClass::StartedJob, &mut retry_deadline)
            .await?;
        operate_until(&own, StepOrigin::Background, read, retry_deadline).await
    };
    core.overflow(reading, drop).await?
}
