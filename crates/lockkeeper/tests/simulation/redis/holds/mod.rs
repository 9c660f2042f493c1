//! The life of a hold on one server: hand-off, renewal, loss, cancelling and dropping.

mod cancelled;
mod clocks;
mod distant;
mod failovers;
mod late_grants;
mod local_handoff;
mod ownership;
mod remote_handoff;
mod renewal;
mod renewal_batches;
mod stalled;
mod unknown_waiters;
mod wake_ups;
mod yields;

use std::time::Duration;

use crate::fixture::{ms, secs};

/// How long a holder relies on a lease: without the drift allowance and the default margin.
fn trusted(lease: Duration) -> Duration {
    lease - lease / 100 - ms(2) - (lease / 10).clamp(ms(20), secs(1))
}
