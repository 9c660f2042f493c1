//! What the callers and the faults of one run share.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use lockkeeper_redis_model::{FaultId, ProcessId};
use tokio::task::AbortHandle;

use super::calls::{Journal, Turn};
use super::scenario::Scenario;
use crate::fixture::{Client, Model};

pub(super) struct RunContext {
    pub(super) scenario: Scenario,
    pub(super) model: Model,
    pub(super) journal: Journal,
    /// The task of each process.
    pub(super) tasks: RefCell<Vec<AbortHandle>>,
    /// The one fault that outlasts the others, and that the deployment can bear.
    pub(super) lasting_fault: Cell<Option<FaultId>>,
}

impl RunContext {
    pub(super) fn new(scenario: Scenario, seed: u64) -> Self {
        Self {
            model: Model::of(scenario.setup, scenario.deployment, seed),
            scenario,
            journal: Journal::default(),
            tasks: RefCell::default(),
            lasting_fault: Cell::default(),
        }
    }

    pub(super) fn processes(&self) -> Range<ProcessId> {
        0..self.scenario.keepers.len().try_into().unwrap()
    }

    pub(super) async fn take_turn(&self, client: &Client, turn: &Turn) -> Result<(), String> {
        self.journal.take_turn(&self.model, &self.scenario, client, turn).await
    }
}
