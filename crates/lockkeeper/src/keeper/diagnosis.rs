//! Diagnosing any deployment by its URL.

use futures_util::future::BoxFuture;

use super::KeeperBuilder;
use super::servers::ServerConfigs;
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::diagnosis::Diagnosis;
use crate::engine::redis::diagnose_all;
use crate::error::Error;

impl KeeperBuilder {
    /// Checks which guarantee the deployment at `url` gives, and what weakens it.
    ///
    /// Pass a lock name that the user may use. On Redis, this is [`diagnose_all`] with the builder's settings.
    ///
    /// On etcd and ZooKeeper, the first diagnosis covers the whole ensemble. One for each member in the URL follows.
    /// The permissions are tested by locking `name` with a random suffix. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Name`], and those of [`connect`](Self::connect). If the URL names several members, an unreachable one
    /// is a finding, not an error.
    ///
    /// # Cancelling
    /// The session and its lock end in the background.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// for diagnosis in lockkeeper::Keeper::builder().diagnose("etcd://one,two,three", "shop:order").await? {
    ///     println!("{}: {:?}", diagnosis.server, diagnosis.worst());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn diagnose(self, url: &str, name: &str) -> Result<Vec<Diagnosis>, Error> {
        self.diagnose_servers(ServerConfigs::from_url(url)?, name).await
    }

    fn diagnose_servers(mut self, servers: ServerConfigs, name: &str) -> BoxFuture<'_, Result<Vec<Diagnosis>, Error>> {
        Box::pin(async move {
            let nodes = match servers {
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
                    let unused = Name::new(&format!("{name}:doctor-{}", ProcessId::random()))?;
                    let keeper = self.build(ensemble)?;
                    let diagnoses = keeper.core.engine.diagnose(unused).await;
                    keeper.close().await;
                    return diagnoses.map_err(|error| error.into_nameless_error("connecting"));
                }
            };
            let nodes: Result<_, _> = nodes.into_iter().map(|node| self.with_settings(node)).collect();
            diagnose_all(nodes?, name).await
        })
    }
}
