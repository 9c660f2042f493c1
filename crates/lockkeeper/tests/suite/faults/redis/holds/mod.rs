//! The life of a hold on one server: hand-off, renewal, loss, cancelling and dropping.

mod abandoned;
mod cancelled;
mod clocks;
mod holders;
mod late_grants;
mod local_handoff;
mod ownership;
mod remote_handoff;
mod renewal;
mod renewal_batches;
mod stalled;
mod wake_ups;
