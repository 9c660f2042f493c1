use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Keeper;
use crate::base::clock::{Clock, SystemClock};
use crate::engine::Engine;
use crate::engine::embedded::EmbeddedEngine;
use crate::engine::quorum::QuorumEngine;
use crate::engine::redis::cluster::ClusterEngine;
use crate::engine::redis::{Deployment, QuorumConfig, RedisConfig, RedisEngine};
use crate::error::Error;
use crate::service::core::{Core, HandoffBudget, Settings};
use crate::service::executor::Executor;

/// The settings of a [`Keeper`].
///
/// ```
/// use std::time::Duration;
///
/// let keeper = lockkeeper::Keeper::builder()
///     .response_limit(Duration::from_millis(500))
///     .local_handoff(false)
///     .embedded();
/// # let _ = keeper;
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "a builder does nothing until it builds"]
pub struct KeeperBuilder {
    settings: Settings,
    clock: Option<Arc<dyn Clock>>,
    flush: Option<Duration>,
    password: Option<RedactedPassword>,
    response_limit: Option<Duration>,
    replicas: Option<u32>,
    quarantine: Option<Duration>,
}

/// The servers to connect to.
enum ServerConfigs {
    One(Box<RedisConfig>),
    Cluster(Vec<RedisConfig>),
    Quorum(QuorumConfig),
}

/// Keeps a secret out of every log.
#[derive(Clone)]
struct RedactedPassword(String);

impl std::fmt::Debug for RedactedPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl KeeperBuilder {
    /// How long one request may take until its outcome counts as unknown and it is repeated; at most, and by default, 2
    /// seconds. A request also carries this limit to the server, which refuses a copy that arrives later.
    ///
    /// It goes before what a URL or a [`RedisConfig`] says.
    pub const fn response_limit(mut self, limit: Duration) -> Self {
        self.settings.response_limit = limit;
        self.response_limit = Some(limit);
        self
    }

    /// How long a waiting call that has no [wait](crate::Mutex::wait) of its own puts up with a server that does not
    /// answer; by default 10 seconds.
    pub const fn unreachable_after(mut self, limit: Duration) -> Self {
        self.settings.unreachable_after = limit;
        self
    }

    /// The longest time and the most hand-overs for which this process may keep a lock among its own callers before it
    /// gives other processes their chance; by default 1.5 ms and 4000. More is faster on a hot name, and less fair. The time is
    /// a second at most: a longer one would only keep others out.
    pub fn handoff_budget(mut self, time: Duration, handoffs: u32) -> Self {
        self.settings.turn = HandoffBudget {
            count: handoffs,
            time: time.min(Duration::from_secs(1)),
        };
        self
    }

    /// Switches local hand-over off: every unlock then frees the lock on the server.
    pub fn local_handoff(mut self, on: bool) -> Self {
        self.settings.turn = if on {
            HandoffBudget::default()
        } else {
            HandoffBudget {
                count: 1,
                time: Duration::ZERO,
            }
        };
        self
    }

    /// The longest sleep of a waiter between two looks at the lock while its subscription works; by default 30 seconds. While it
    /// does not, a waiter looks every second.
    pub const fn recheck(mut self, interval: Duration) -> Self {
        self.settings.recheck = interval;
        self
    }

    /// How long a [fair mutex](crate::Keeper::fair_mutex) keeps the place of a waiter that is not heard of; by default 5 seconds,
    /// at least 2 and at most a day. A waiter that died holds up those behind it for no longer than this.
    pub const fn fair_grace(mut self, grace: Duration) -> Self {
        const MAX_GRACE_SECS: u64 = 24 * 60 * 60;
        self.settings.fair_grace = match grace.as_secs() {
            0..2 => Duration::from_secs(2),
            MAX_GRACE_SECS.. => Duration::from_secs(MAX_GRACE_SECS),
            _ => grace,
        };
        self
    }

    /// The clock for deadlines, instead of the system's; for tests.
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Some(Arc::new(clock));
        self
    }

    /// When the last handle of this keeper is dropped, block for up to `limit` until pending releases are sent. Without it,
    /// a lock whose guard was dropped right before the process ends may stay until its lease is over.
    pub const fn flush_on_drop(mut self, limit: Duration) -> Self {
        self.flush = Some(limit);
        self
    }

    /// The password, instead of one in the URL, which may be seen where URLs are logged.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(RedactedPassword(password.into()));
        self
    }

    /// How many replicas must confirm a grant, and each renewal of it, for it to count; none unless set here or by the
    /// parameter `replicas` of the URL.
    ///
    /// Replication is behind by nature: a master can say yes, die, and be replaced by a replica that never heard of it. With *all*
    /// replicas that can be promoted confirming, that cannot happen; the [guide](crate::guide::failover) has the
    /// exact conditions. The number is what the deployment has, not what is connected at the moment: if one is missing, nothing
    /// is granted ([`Error::Unconfirmed`]), and holds end for want of renewal.
    ///
    /// Such requests wait on connections of their own, so that others are not held up. The embedded engine has no replicas
    /// and does not ask for any.
    pub const fn replicas(mut self, count: u32) -> Self {
        self.replicas = Some(count);
        self
    }

    /// Holds new grants off for the longest lease after the server lost its data or was replaced: then whatever was granted before is over,
    /// also if nobody there knows of it. Off unless set.
    ///
    /// `longest_lease` must be no shorter than the longest lease of *any* client of this database, and all clients should have it
    /// set: a longer lease of this keeper is refused, those of others are not known. Meanwhile calls end with
    /// [`Error::Quarantined`], or wait until it is over if their budget allows. A server that no client of this kind has used before counts as one that
    /// lost its data. For one server or Sentinel, not for a cluster; the embedded engine loses nothing.
    ///
    /// With [several independent masters](Self::connect_quorum) it is how long at least *one node* that restarted does not count, while the
    /// others go on: 32 seconds unless set, and the longest lease that this keeper ever asked for if that is longer. Nodes that
    /// keep every write are marked by [`RedisConfig::durable`] instead, and count at once.
    pub const fn quarantine(mut self, longest_lease: Duration) -> Self {
        self.quarantine = Some(longest_lease);
        self
    }

    /// A keeper on an embedded engine; see [`Keeper::embedded`].
    #[must_use]
    pub fn embedded(self) -> Keeper {
        let engine = match self.clock {
            Some(clock) => EmbeddedEngine::on(clock),
            None => EmbeddedEngine::new(),
        };
        Keeper::on_embedded(Arc::new(engine), self.settings, self.flush)
    }

    /// Connects; see [`Keeper::connect`].
    ///
    /// # Errors
    /// Those of [`Keeper::connect`], and [`Error::Url`] for a limit that is zero or too long.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect(self, url: &str) -> Result<Keeper, Error> {
        let servers = match Deployment::of(url) {
            Deployment::Cluster => ServerConfigs::Cluster(RedisConfig::from_cluster_url(url)?),
            Deployment::Quorum => ServerConfigs::Quorum(QuorumConfig::from_url(url)?),
            Deployment::One => ServerConfigs::One(Box::new(RedisConfig::from_url(url)?)),
        };
        self.open(servers).await
    }

    /// Connects to a cluster by some of its nodes, which tell of the others. All of them are used with the same credentials
    /// and limits, those of the first.
    ///
    /// # Errors
    /// Those of [`connect`](Self::connect), if none of the nodes answers.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_cluster(self, nodes: Vec<RedisConfig>) -> Result<Keeper, Error> {
        self.open(ServerConfigs::Cluster(nodes)).await
    }

    /// Connects to several independent masters, an odd number of them and at least three, of which a majority decides; see the
    /// guide's chapter on [failover](crate::guide::failover). Mutexes can be kept there; other objects are refused with
    /// [`Error::Unsupported`].
    ///
    /// Nodes may have addresses, credentials and settings of their own. All names must be the same lock on each of them, so the
    /// database number should be the same too.
    ///
    /// ```no_run
    /// use lockkeeper::Keeper;
    /// use lockkeeper::redis::RedisConfig;
    ///
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// let hosts = ["redis://one.example", "redis://two.example", "redis://three.example:6380"];
    /// let nodes = hosts.map(RedisConfig::from_url).into_iter().collect::<Result<Vec<_>, _>>()?;
    /// let keeper = Keeper::builder().connect_quorum(nodes).await?;
    /// let guard = keeper.mutex("order:1001").lock().await?;
    /// # drop(guard); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if half of them or more cannot be reached, [`Error::Url`] for an even number of nodes, fewer than three, or
    /// the same server twice.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_quorum(self, nodes: Vec<RedisConfig>) -> Result<Keeper, Error> {
        self.open(ServerConfigs::Quorum(QuorumConfig::new(nodes)?)).await
    }

    /// A node's configuration with what was set here.
    fn with_settings(&self, mut config: RedisConfig) -> Result<RedisConfig, Error> {
        if let Some(RedactedPassword(password)) = &self.password {
            config = config.password(password);
        }
        if let Some(replicas) = self.replicas {
            config = config.replicas(replicas);
        }
        config.quarantine = self.quarantine.or(config.quarantine);
        match self.response_limit {
            Some(limit) => Ok(config.response_limit(limit)?),
            None => Ok(config),
        }
    }

    /// Connects with settings that are Redis' own: heartbeat, connect limit, client name.
    ///
    /// # Errors
    /// Those of [`connect`](Self::connect).
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_with(self, config: RedisConfig) -> Result<Keeper, Error> {
        self.open(ServerConfigs::One(Box::new(config))).await
    }

    /// Connects with the address and the credentials of a client of your own.
    ///
    /// # Errors
    /// Those of [`Keeper::connect`].
    #[cfg(feature = "redis-client")]
    pub async fn connect_client(self, client: &::redis::Client) -> Result<Keeper, Error> {
        let config = RedisConfig::from_client_info(client.get_connection_info().clone())?;
        self.connect_with(config).await
    }

    fn open(mut self, servers: ServerConfigs) -> BoxFuture<'static, Result<Keeper, Error>> {
        Box::pin(async move {
            let executor = keeper_thread()?;
            let runtime = executor.handle().clone();
            let clock = self.clock.take().unwrap_or_else(|| Arc::new(SystemClock));
            let mut optimistic = None;
            let (response_limit, engine): (_, Arc<dyn Engine>) = match servers {
                ServerConfigs::One(config) => {
                    let config = self.with_settings(*config)?;
                    let limit = config.response_limit;
                    let engine = RedisEngine::connect(config, clock, runtime).await?;
                    optimistic = Some(engine.updates().clone());
                    (Some(limit), engine)
                }
                ServerConfigs::Cluster(mut nodes) => {
                    for node in &mut nodes {
                        *node = self.with_settings(node.clone())?;
                        node.check_for_cluster()?;
                    }
                    let limit = nodes.first().map(|node| node.response_limit);
                    (limit, ClusterEngine::connect(nodes, clock, runtime).await?)
                }
                ServerConfigs::Quorum(mut config) => {
                    if let Some(quarantine) = self.quarantine.take() {
                        config.quarantine = quarantine;
                    }
                    for node in &mut config.nodes {
                        *node = self.with_settings(node.clone())?;
                    }
                    let limit = config.nodes.iter().map(|node| node.response_limit).max();
                    (limit, QuorumEngine::connect(config, clock, runtime).await?)
                }
            };
            self.settings.response_limit = response_limit.unwrap_or(self.settings.response_limit);
            let core = Core::new(engine, executor, self.settings);
            core.executor.spawn(Arc::clone(&core.renewal).drive());
            Ok(Keeper::new(core, None, optimistic, self.flush))
        })
    }
}

fn keeper_thread() -> Result<Executor, Error> {
    Executor::thread().map_err(|error| Error::Unreachable {
        doing: "starting the keeper's thread",
        detail: error.to_string(),
        effect: crate::error::Effect::None,
    })
}

#[cfg(test)]
mod tests {
    use lockkeeper_testkit::{RedisCluster, RedisServer};

    use super::*;
    use crate::error::UrlError;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[tokio::test]
    async fn the_builder_overrides_the_url_and_the_url_overrides_the_default() {
        let server = RedisServer::start();
        let url = format!("{}?response-limit=700ms&client-name=from%20url", server.url());
        for (builder, url, limit) in [
            (Keeper::builder(), &server.url(), ms(2_000)),
            (Keeper::builder(), &url, ms(700)),
            (Keeper::builder().response_limit(ms(300)), &url, ms(300)),
        ] {
            let keeper = builder.connect(url).await.unwrap();
            assert_eq!(keeper.core.settings.response_limit, limit, "{url}");
        }
        let keeper = Keeper::connect(&url).await.unwrap();
        let names: Vec<_> = server
            .client_list()
            .await
            .iter()
            .map(|client| client.name().to_owned())
            .collect();
        assert!(names.contains(&"from_url".to_owned()), "{names:?}");
        drop(keeper);
        let too_long = Keeper::builder().response_limit(ms(2_001)).connect(&url).await;
        assert!(matches!(too_long, Err(Error::Url(UrlError::Limit(_)))), "{too_long:?}");
    }

    #[tokio::test]
    async fn a_cluster_takes_its_limits_from_its_url() {
        let cluster = RedisCluster::start(1, false).await;
        let keeper = Keeper::connect(&format!("{}?response-limit=700ms", cluster.url()))
            .await
            .unwrap();
        assert_eq!(keeper.core.settings.response_limit, ms(700));
        let refused = Keeper::connect(&format!("{}?quarantine=1m", cluster.url())).await;
        assert!(matches!(refused, Err(Error::Url(UrlError::Limit(_)))), "{refused:?}");
    }
}
