//! Keepers for the simulation, which have no thread of their own.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use super::{Keeper, KeeperBuilder};
use crate::base::clock::Clock;
use crate::base::process::ProcessId;
use crate::engine::Engine;
use crate::service::executor::Executor;

impl KeeperBuilder {
    /// Creates a keeper as for a server, but on `runtime`. It uses `clock` unless the builder has one.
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

    /// What [`record_process`](Self::record_process) has set.
    #[cfg(any(feature = "etcd", feature = "kubernetes"))]
    pub(crate) const fn records_process(&self) -> bool {
        self.settings.records_process
    }
}
