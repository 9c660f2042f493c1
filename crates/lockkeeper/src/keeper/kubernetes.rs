//! Creates a keeper on Kubernetes, for `assembly.rs` and the doctor.

use std::sync::Arc;

use super::{Keeper, KeeperBuilder};
use crate::backend::kubernetes::KubernetesEngine;
use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::http::HttpTransport;
use crate::error::Error;

impl KeeperBuilder {
    /// Creates the keeper without connecting. It also returns the engine, through which the doctor sends its own
    /// requests.
    pub(crate) fn build_on_kubernetes(
        mut self,
        mut config: KubernetesConfig,
    ) -> Result<(Keeper, Arc<KubernetesEngine>), Error> {
        self.apply_to(&mut config.options);
        config.check()?;

        let (executor, clock) = self.start()?;
        self.settings.servers = config.address();
        let engine = KubernetesEngine::new(
            Arc::new(HttpTransport::new(config.clone())),
            &config,
            self.settings.writes_process_record,
            clock,
            executor.handle().clone(),
        );
        let keeper = self.assemble(Arc::clone(&engine) as _, executor, config.options.response_timeout);
        Ok((keeper, engine))
    }
}
