//! The attempts that a semaphore makes for the waiters behind the head (`state/mode/concurrent_permits.rs`).

use std::mem::DropGuard;
use std::sync::Arc;

use super::WaitQueue;
use super::revocation::Withdrawal;
use super::state::AttemptPlan;
use super::waiter::LocalWaiter;
use crate::service::attempt::{Attempt, AttemptOutcome};
use crate::service::lock;
use crate::service::traffic::RequestClass;

impl WaitQueue {
    /// Makes an additional attempt for a semaphore, beside that of the head. It has no queue entry, and reports no
    /// error.
    ///
    /// Every grant goes to the current head of the queue, so the order of the replies does not matter.
    pub(super) async fn attempt_for_follower(self: &Arc<Self>, head: &LocalWaiter) {
        let request = &lock(&self.state).with_latest_total(&head.request);
        let retry_deadline = lock(&self.state).retry_deadline(request, &self.core.settings, self.core.clock_now());
        let attempt = Arc::new(Attempt::new(
            &self.core,
            &self.target,
            request,
            AttemptPlan::SINGLE.block,
        ));

        let cancelled = DropGuard::new((), |()| self.revoke(&attempt, Withdrawal::MaybeGranted));
        let outcome = attempt
            .run_in_turn(&self.core, RequestClass::Waiter, retry_deadline)
            .await;
        DropGuard::dismiss(cancelled);

        if let AttemptOutcome::Granted(grant) = outcome {
            return self.serve_head(grant, self.core.now());
        }
        lock(&self.state).follower_not_granted();
        if attempt.needs_revocation() {
            self.revoke(&attempt, Withdrawal::Failed);
        }
    }
}
