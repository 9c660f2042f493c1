//! Creates keepers for the simulation tests (`simulation/`).
//!
//! Such a keeper has no thread of its own. Its background work runs on the test's runtime, so that a seed replays a
//! test exactly.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use super::{Keeper, KeeperBuilder};
use crate::base::clock::Clock;
use crate::base::process::ProcessId;
use crate::engine::Engine;
use crate::service::executor::Executor;

impl KeeperBuilder {
    /// Creates a keeper as for a real server, but with its background work on `runtime`.
    ///
    /// The function `engine` builds the simulated engine. The keeper uses `clock`, unless the builder has a clock of
    /// its own.
    pub(crate) fn simulated(
        mut self,
        address: &str,
        runtime: &Handle,
        clock: Arc<dyn Clock>,
        response_timeout: Duration,
        engine: impl FnOnce(Arc<dyn Clock>, ProcessId, Handle) -> Arc<dyn Engine>,
    ) -> Keeper {
        self.process = ProcessId::random();
        self.settings.servers = address.to_owned();
        let engine = engine(self.clock.take().unwrap_or(clock), self.process, runtime.clone());
        self.assemble(engine, Executor::shared(runtime.clone()), response_timeout)
    }

    #[cfg(any(feature = "__sessions", feature = "__leases"))]
    pub(crate) const fn writes_process_record(&self) -> bool {
        self.settings.writes_process_record
    }
}
