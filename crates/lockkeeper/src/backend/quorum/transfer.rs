//! Detaches a hold on a quorum, or extends a detached one. Either succeeds if a majority has performed it.
//!
//! A quorum cannot resume a hold. Several callers could each take a minority of the nodes. None would then have the
//! lock, although each would be told that another has it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use super::acquire::acquire_on_node;
use super::broadcast::Broadcast;
use super::tally::NodeTally;
use super::{Quorum, QuorumCall};
use crate::engine::{Acquire, Acquired, Cause, StepError, UseBy};
use crate::error::{Error, InvalidInput, NodeOutcome};

/// The least time that slow nodes get once a majority has replied. Nothing restores a detached hold on a node later.
const GRACE: Duration = Duration::from_millis(10);

impl Quorum {
    pub(super) fn check_transfer(&self, step: &Acquire) -> Result<(), Error> {
        if step.is_resume() {
            return Err(Error::unsupported_transfer(
                "a quorum cannot resume it; extend it while the work runs, and then release it",
            ));
        }

        // No keeper lives to tell the others of this time, so only their URL can cover it.
        match self.min_quarantine {
            Some(quarantine) if step.own_lease() > quarantine => {
                let detail = format!(
                    "{:?} is longer than the quorum's quarantine of {quarantine:?}; use a shorter time, or raise \
                     quarantine= in the URL of every client",
                    step.own_lease()
                );
                Err(Error::invalid(InvalidInput::Lease, detail))
            }
            _ => Ok(()),
        }
    }
}

pub(super) async fn transfer(call: &QuorumCall, step: Acquire) -> Result<Acquired, StepError> {
    let quorum = &call.quorum;
    // As for an acquire, the step stays unanswered, so that a revocation goes on until all nodes are clean.
    drop(step.requests.acquiring(call.sent, UseBy::Never)?);
    let state = quorum.owners.track(&step.owner, &step.requests, quorum.nodes.len());

    let mut broadcast = Broadcast::new();
    for node in 0..quorum.nodes.len() {
        let acquiring = state.acquiring(node);
        let (call, step, state) = (call.clone(), step.clone(), Arc::clone(&state));
        let request = async move { acquire_on_node(&call, node, step, &state).await };
        broadcast.send(node, request.inspect(|_| drop(acquiring)));
    }

    let mut tally = NodeTally::new(quorum);
    let mut busy_replies = Vec::new();
    while let Some((node, reply)) = broadcast.next().await {
        if let Some(Acquired::Busy(busy)) = tally.set_result(node, reply) {
            tally.set(node, NodeOutcome::NotThere);
            busy_replies.push(busy);
        }
        if tally.has_majority() || tally.is_gone() {
            broadcast.limit_wait(GRACE);
        }
    }

    // Other keepers act on a detached hold too, so this one's knowledge of the nodes would go out of date.
    if tally.has_majority() || step.from.as_ref() == Some(&step.owner) {
        quorum.owners.remove(&step.owner);
    }

    if tally.has_majority() {
        Ok(Acquired::WITHOUT_TOKEN)
    } else if !tally.is_gone() {
        Err(tally.no_quorum_with_effect())
    } else {
        let busy = busy_replies.get(quorum.majority - 1);
        busy.map(|busy| Acquired::Busy(*busy))
            .ok_or(StepError::none(Cause::NotHeld))
    }
}
