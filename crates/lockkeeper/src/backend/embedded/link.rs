//! The connection of one keeper to an embedded engine, which a test can cut to simulate an outage.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{EmbeddedEngine, signal_table};
use crate::base::clock::Clock;
use crate::base::pattern::Pattern;
use crate::engine::{
    Cause, Cursor, Engine, Listing, ProcessFuture, ProcessRequest, SignalTable, Step, StepError, StepFuture,
    StepOrigin, Subscription, Target, Topic,
};

/// Passes a keeper's steps to the engine, and the engine's messages to that keeper.
#[derive(Debug)]
pub(crate) struct EmbeddedLink {
    pub(crate) engine: Arc<EmbeddedEngine>,
    signals: Arc<SignalTable>,
    is_reachable: AtomicBool,
}

impl EmbeddedLink {
    pub(crate) fn to(engine: Arc<EmbeddedEngine>) -> Self {
        let link = Self {
            engine,
            signals: signal_table(),
            is_reachable: AtomicBool::default(),
        };
        link.switch(true);
        link
    }

    pub(crate) fn set_reachable(&self, is_reachable: bool) {
        // The renewals that were due until now must meet the link as it was.
        self.engine.run_due_work();
        self.switch(is_reachable);
        // Waiters retry, as they do when a real connection breaks or returns.
        self.signals.signal_all();
    }

    fn switch(&self, is_reachable: bool) {
        let mut state = self.engine.state();
        self.is_reachable.store(is_reachable, Ordering::Release);
        let subscribers = Arc::make_mut(&mut state.subscribers);
        subscribers.retain(|table| !Arc::ptr_eq(table, &self.signals));
        if is_reachable {
            subscribers.push(Arc::clone(&self.signals));
        }
    }

    /// The engine, unless the link is cut.
    pub(crate) fn reach(&self) -> Result<&EmbeddedEngine, StepError> {
        if self.is_reachable.load(Ordering::Acquire) {
            return Ok(&self.engine);
        }
        let detail = "this keeper is cut off from the embedded engine".to_owned();
        Err(StepError::none(Cause::Unreachable(detail)))
    }
}

impl Drop for EmbeddedLink {
    fn drop(&mut self) {
        self.switch(false);
    }
}

impl Engine for EmbeddedLink {
    fn clock(&self) -> &Arc<dyn Clock> {
        self.engine.clock()
    }

    fn perform(&self, _origin: StepOrigin, step: Step, _timeout: Duration) -> StepFuture<'_> {
        Box::pin(async move { self.reach()?.perform_now(step) })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a Pattern, timeout: Duration) -> Listing<'a> {
        Box::pin(async move { self.reach()?.list(cursor, pattern, timeout).await })
    }

    fn processes(&self, request: ProcessRequest, timeout: Duration) -> ProcessFuture<'_> {
        Box::pin(async move { self.reach()?.processes(request, timeout).await })
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    fn round_trips(&self) -> u64 {
        self.engine.round_trips()
    }
}
