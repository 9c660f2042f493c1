//! The mode of the readers of a read-write lock on Redis, which share one ticket while they wait.
//!
//! Readers need no order among themselves, so each first makes a side attempt. While they wait, only the head asks.
//! Once it has entered, those that were waiting then follow with its ticket (`state/place.rs`).

use std::collections::VecDeque;
use std::sync::Arc;

use super::{LocalMode, MAX_CONCURRENT_ATTEMPTS, QueueView, Route};
use crate::base::clock::Moment;
use crate::service::Settings;
use crate::service::attempt::{HoldSpec, Request};
use crate::service::wait_queue::state::DirectRole;
use crate::service::wait_queue::state::dispatching::AttemptPlan;
use crate::service::wait_queue::waiter::LocalWaiter;

#[derive(Debug)]
pub(super) struct Readers;

impl LocalMode for Readers {
    /// If a reader queued behind others, a steady stream of them would never return to direct attempts.
    fn admit(&mut self, _queue: &QueueView<'_>, _request: &Request, _now: Moment) -> Route {
        Route::Direct(DirectRole::Side)
    }

    fn plan_attempt(&mut self, queue: &QueueView<'_>, _settings: &Settings) -> AttemptPlan {
        let place = queue.dispatcher.place;
        let behind = queue.waiters.iter().take(MAX_CONCURRENT_ATTEMPTS).skip(1);
        let cohort = behind.take_while(|waiter| place.is_some_and(|place| place.admits(waiter)));
        AttemptPlan {
            followers: cohort.cloned().collect(),
            ..AttemptPlan::SINGLE
        }
    }

    fn receiver(&self, waiters: &VecDeque<Arc<LocalWaiter>>, spec: &HoldSpec) -> Option<usize> {
        waiters.iter().position(|waiter| waiter.request.spec == *spec)
    }
}
