//! Checks the settings of any deployment by its URL.

use futures_util::future::BoxFuture;

use super::KeeperBuilder;
use super::servers::ServerConfigs;
use crate::backend::redis::diagnose_all;
use crate::engine::diagnosis::Diagnosis;
use crate::error::Error;

impl KeeperBuilder {
    /// Checks which guarantee the deployment gives, and what weakens it. The first diagnosis covers all of it.
    pub(crate) fn check_settings(mut self, url: &str) -> BoxFuture<'_, Result<Vec<Diagnosis>, Error>> {
        Box::pin(async move {
            let nodes = match ServerConfigs::from_url(url)? {
                ServerConfigs::One(node) => vec![*node],
                ServerConfigs::Cluster(nodes) => nodes,
                ServerConfigs::Quorum(config) => {
                    let quarantine = self.quarantine.take().unwrap_or(config.quarantine);
                    let nodes = config.nodes.into_iter();
                    nodes.map(|node| node.into_quorum_node(quarantine)).collect()
                }
                #[allow(
                    unreachable_patterns,
                    clippy::match_wildcard_for_single_variants,
                    reason = "it depends on the features"
                )]
                ensemble => {
                    let keeper = self.build(ensemble)?;
                    let diagnoses = keeper.core.engine.diagnose().await;
                    keeper.close().await;
                    return diagnoses.map_err(|error| error.into_nameless_error("connecting"));
                }
            };
            let nodes: Result<_, _> = nodes.into_iter().map(|node| self.with_settings(node)).collect();
            diagnose_all(nodes?).await
        })
    }
}
