//! Stores the latest total of a semaphore, when `state/total.rs` finds that no attempt will.

use std::sync::Arc;

use super::WaitQueue;
use crate::engine::{Action, Operation, StepOrigin};
use crate::service::lock;
use crate::service::operation::operate_until;
use crate::service::retry::FailureStreak;
use crate::service::traffic::RequestClass;

impl WaitQueue {
    /// Sends a declaration, if one is due.
    pub(super) async fn declare_total(self: &Arc<Self>) {
        let core = &self.core;
        let Some(total) = lock(&self.state).begin_declaration(core.clock_now()) else {
            return;
        };

        let declared = tokio::select! {
            biased;
            declared = Box::pin(self.send_declaration(total)) => declared,
            () = core.closes() => return,
        };
        self.update(|state| state.declaration_ended(total, declared, &core.settings, core.clock_now()));
    }

    async fn send_declaration(&self, total: u32) -> Result<(), FailureStreak> {
        let (core, name) = (&self.core, &self.target.name);
        let mut retry_deadline = lock(&self.state).retry_deadline(&core.settings, core.clock_now());
        let server = core.server_of(name);
        let _slot = core
            .turn(&server, name, RequestClass::Waiter, &mut retry_deadline)
            .await?;

        let step = Operation::new(&self.target, Action::DeclarePermits(total), &core.owners.next());
        operate_until(core, StepOrigin::Background, step, retry_deadline).await?;
        Ok(())
    }
}
