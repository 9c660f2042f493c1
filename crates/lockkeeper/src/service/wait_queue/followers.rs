//! The attempts for the waiters behind the head of a semaphore or a read lock (`state/mode/`).

use std::mem::DropGuard;
use std::sync::Arc;

use super::WaitQueue;
use super::revocation::Withdrawal;
use super::state::AttemptPlan;
use crate::engine::{Ticket, TicketRole};
use crate::service::attempt::{Attempt, AttemptOutcome, Request};
use crate::service::lock;
use crate::service::traffic::RequestClass;

impl WaitQueue {
    /// Makes an additional attempt beside that of the head. It has no queue entry, and reports no error.
    ///
    /// A grant goes to whoever waits for it then, so the order of the replies does not matter.
    pub(super) async fn attempt_for_follower(self: &Arc<Self>, request: &Request, ticket: Option<Ticket>) {
        let retry_deadline = lock(&self.state).retry_deadline(&self.core.settings, self.core.clock_now());
        let mut attempt = Attempt::new(&self.core, &self.target, request, AttemptPlan::SINGLE.block);
        if let Some(ticket) = ticket {
            attempt.step.ticket_role = TicketRole::Joins(ticket);
        }
        let attempt = Arc::new(attempt);

        let cancelled = DropGuard::new((), |()| self.revoke(&attempt, Withdrawal::MaybeGranted));
        let outcome = attempt
            .run_in_turn(&self.core, RequestClass::Waiter, retry_deadline)
            .await;
        DropGuard::dismiss(cancelled);

        if let AttemptOutcome::Granted(grant) = outcome {
            return self.serve(grant, self.core.now());
        }
        lock(&self.state).follower_not_granted();
        if attempt.needs_revocation() {
            self.revoke(&attempt, Withdrawal::Failed);
        }
    }
}
