//! What every object needs and none should write again: the wait queue, waiting, renewal and clean-up.

pub(crate) mod attempt;
pub(crate) mod barrier;
pub(crate) mod cleanup;
pub(crate) mod core;
pub(crate) mod executor;
pub(crate) mod force;
pub(crate) mod guard;
pub(crate) mod hold;
pub(crate) mod in_flight;
pub(crate) mod meters;
pub(crate) mod operation;
pub(crate) mod parking;
pub(crate) mod registry;
pub(crate) mod release;
pub(crate) mod renewal;
pub(crate) mod request;
pub(crate) mod retry;
pub(crate) mod wait_queue;
pub(crate) mod waiting;
pub(crate) mod watch;
