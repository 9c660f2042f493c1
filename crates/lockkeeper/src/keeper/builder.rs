//! Configuring and connecting a keeper.

use std::sync::Arc;
use std::time::Duration;

use super::Keeper;
use super::servers::ServerConfigs;
use crate::backend::embedded::EmbeddedEngine;
use crate::backend::redis::{QuorumConfig, RedisConfig, TrialLog};
use crate::base::clock::Clock;
use crate::base::process::ProcessId;
use crate::engine::{Credentials, CredentialsSource};
use crate::error::Error;
use crate::service::{HandoffBudget, Settings};

/// Configures and creates a [`Keeper`].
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
    pub(super) settings: Settings,
    pub(super) clock: Option<Arc<dyn Clock>>,
    pub(super) flush: Option<Duration>,
    pub(super) password: Option<Credentials>,
    pub(super) credentials: Option<Arc<CredentialsSource>>,
    pub(super) response_limit: Option<Duration>,
    pub(super) replicas: Option<u32>,
    pub(super) quarantine: Option<Duration>,
    pub(super) session_timeout: Option<Duration>,
    /// Chosen when connecting, because a builder can be cloned.
    pub(super) process: ProcessId,
    /// Set if the keeper runs the trials of a diagnosis.
    pub(crate) trial: Option<Arc<TrialLog>>,
}

impl KeeperBuilder {
    /// Sets the time limit of one request. The default and maximum is 2 seconds.
    ///
    /// After this time the outcome counts as unknown and the request is retried. The limit is also sent to Redis,
    /// which rejects a request that arrives too late.
    ///
    /// This setting overrides the URL and [`RedisConfig`].
    pub const fn response_limit(mut self, limit: Duration) -> Self {
        self.settings.response_limit = limit;
        self.response_limit = Some(limit);
        self
    }

    /// Sets how long a call retries an unreachable server. The default is 10 seconds.
    ///
    /// It applies to calls that have no [wait limit](crate::Mutex::wait) of their own.
    pub const fn unreachable_after(mut self, limit: Duration) -> Self {
        self.settings.unreachable_after = limit;
        self
    }

    /// Limits how long this process may hand a mutex off among its own callers.
    ///
    /// After `time` or after `handoffs` local hand-offs, other processes get their turn. The defaults are 1.5 ms and
    /// 4000. A larger budget is faster on a contended name, but less fair. `time` is capped at one second, because more
    /// would only starve other processes.
    ///
    /// While no other client waits, `time` starts again without a release, for up to 20 ms after the grant. The
    /// [guide](crate::guide::choosing#contention-and-fairness) lists the conditions.
    ///
    /// One grant allows at most one hand-off per microsecond of `time`, so about 1500 by default.
    pub fn handoff_budget(mut self, time: Duration, handoffs: u32) -> Self {
        self.settings.handoff = HandoffBudget {
            count: handoffs,
            time: time.min(Duration::from_secs(1)),
        };
        self
    }

    /// Enables or disables local hand-off. It is enabled by default.
    ///
    /// Without it, every unlock releases the lock on the server. That is always so on etcd and ZooKeeper.
    pub fn local_handoff(mut self, on: bool) -> Self {
        self.settings.handoff = if on {
            HandoffBudget::default()
        } else {
            HandoffBudget {
                count: 1,
                time: Duration::ZERO,
            }
        };
        self
    }

    /// Sets the maximum interval between a subscribed waiter's retries. The default is 30 seconds.
    ///
    /// This bounds the delay after a lost pub/sub message. A waiter without a working subscription retries every
    /// second.
    pub const fn recheck(mut self, interval: Duration) -> Self {
        self.settings.recheck = interval;
        self
    }

    /// Sets how long a [fair mutex](crate::Keeper::fair_mutex) keeps the queue entry of a silent waiter.
    ///
    /// A crashed process delays the waiters behind it by about this time. A stalled one may also be handed the lock,
    /// for a third of its lease. If that exceeds three grace periods, its waiters decline the hand-off and send one
    /// more request instead.
    ///
    /// The default is 5 seconds. The value is clamped to between 2 seconds and a day.
    ///
    /// On etcd and ZooKeeper, the [session timeout](Self::session_timeout) applies instead.
    pub const fn fair_grace(mut self, grace: Duration) -> Self {
        const MAX_GRACE_SECS: u64 = 24 * 60 * 60;
        self.settings.fair_grace = match grace.as_secs() {
            0..2 => Duration::from_secs(2),
            MAX_GRACE_SECS.. => Duration::from_secs(MAX_GRACE_SECS),
            _ => grace,
        };
        self
    }

    /// Replaces the system clock in tests. A [`ManualClock`](crate::ManualClock) works only with [`embedded`](Self::embedded).
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Some(Arc::new(clock));
        self
    }

    /// Makes dropping the keeper's last clone wait for pending releases.
    ///
    /// The drop blocks for up to `limit`. Without this setting, a lock whose guard is dropped just before the process
    /// exits may stay held until its lease or session expires.
    pub const fn flush_on_drop(mut self, limit: Duration) -> Self {
        self.flush = Some(limit);
        self
    }

    /// Sets how many replicas must confirm each grant and each renewal.
    ///
    /// The default is the URL parameter `replicas`, or else zero.
    ///
    /// Redis replicates asynchronously. A master can grant a lock, crash, and be replaced by a replica that never
    /// received the grant. Confirmation by *all* promotable replicas prevents this, under the conditions in the
    /// [guide](crate::guide::failover).
    ///
    /// Pass the number of replicas in the deployment, not the number connected at the moment. While one is missing,
    /// acquiring fails with [`Error::Unconfirmed`], and held locks expire because they cannot be renewed.
    ///
    /// Requests that await confirmation use separate connections, so they do not delay others. The embedded engine,
    /// etcd and ZooKeeper ignore this setting.
    pub const fn replicas(mut self, count: u32) -> Self {
        self.replicas = Some(count);
        self
    }

    /// Suspends grants for `longest_lease` after a data loss or a failover.
    ///
    /// By then all earlier holds have expired, including those that the server no longer has on record. This is off by
    /// default.
    ///
    /// `longest_lease` must cover the leases of *every* client of this database, and every client should set it. The
    /// keeper rejects longer leases of its own, but cannot check those of other clients.
    ///
    /// During the quarantine, calls wait if their time limit allows, and otherwise fail with [`Error::Quarantined`]. A
    /// server that has never been used with this setting is treated as if it had lost its data.
    ///
    /// The setting works on a single server and with Sentinel, but not on a cluster. The embedded engine, etcd and
    /// ZooKeeper ignore it.
    ///
    /// On a [quorum](Self::connect_quorum), it sets how long a *restarted node* is excluded while the other nodes
    /// continue. The default there is 32 seconds. If this keeper has requested a longer lease, that lease applies
    /// instead. Mark nodes that persist every write with [`RedisConfig::durable`], and they count again at once.
    pub const fn quarantine(mut self, longest_lease: Duration) -> Self {
        self.quarantine = Some(longest_lease);
        self
    }

    /// Sets how long etcd or ZooKeeper keeps the locks of a keeper that has gone silent.
    ///
    /// A crashed holder blocks others for this long, whatever its lease. The default is the URL parameter
    /// `session-timeout`, or else 30 seconds. The servers may adjust the value. Other engines ignore it.
    pub const fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = Some(timeout);
        self
    }

    /// Sets whether the keeper stores its host, pid and program name on the server. The default is `true`.
    ///
    /// The [record](crate::guide::observing#who-holds-it) lets other clients name this process as a holder, even after
    /// a crash. Turn it off in tools that only inspect.
    pub const fn record_process(mut self, record: bool) -> Self {
        self.settings.records_process = record;
        self
    }

    /// Creates a keeper with an embedded engine. See [`Keeper::embedded`].
    #[must_use]
    pub fn embedded(self) -> Keeper {
        let engine = match self.clock {
            Some(clock) => EmbeddedEngine::on(clock),
            None => EmbeddedEngine::new(),
        };
        Keeper::on_embedded(Arc::new(engine), self.settings, self.flush)
    }

    /// Connects to the deployment at `url`. See [`Keeper::connect`].
    ///
    /// # Errors
    /// The errors of [`Keeper::connect`], and [`Error::Invalid`] for a limit that is zero or too long.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect(self, url: &str) -> Result<Keeper, Error> {
        self.open(ServerConfigs::from_url(url)?).await
    }

    /// Connects to a cluster through the given seed nodes.
    ///
    /// The other nodes are discovered. The credentials and limits of the first seed apply to all nodes.
    ///
    /// # Errors
    /// The errors of [`connect`](Self::connect), if none of the nodes answers.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_cluster(self, nodes: Vec<RedisConfig>) -> Result<Keeper, Error> {
        self.open(ServerConfigs::Cluster(nodes)).await
    }

    /// Connects to a quorum: independent masters, of which a majority decides.
    ///
    /// The number of nodes must be odd and at least three. A quorum supports mutexes and multi mutexes. Other objects
    /// fail with [`Error::Unsupported`]. See the guide's chapter on [failover](crate::guide::failover).
    ///
    /// Each node has its own address, credentials and settings. A name must refer to the same lock on every node, so
    /// use the same database number.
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
    /// - [`Error::NoQuorum`] if no majority of the nodes is reachable.
    /// - [`Error::Invalid`] for an even number of nodes, fewer than three, or the same server twice.
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_quorum(self, nodes: Vec<RedisConfig>) -> Result<Keeper, Error> {
        self.open(ServerConfigs::Quorum(QuorumConfig::new(nodes)?)).await
    }

    /// Connects with Redis-specific settings, such as heartbeat, connect limit and client name.
    ///
    /// # Errors
    /// The errors of [`connect`](Self::connect).
    ///
    /// # Cancelling
    /// Nothing is left behind.
    pub async fn connect_with(self, config: RedisConfig) -> Result<Keeper, Error> {
        self.open(ServerConfigs::One(Box::new(config))).await
    }

    /// Connects with the address and credentials of an existing `redis::Client`.
    ///
    /// It needs the cargo feature `redis-1`, and version 1 of the `redis` crate.
    ///
    /// # Errors
    /// The errors of [`Keeper::connect`].
    #[cfg(feature = "redis-1")]
    pub async fn connect_client(self, client: &::redis::Client) -> Result<Keeper, Error> {
        let config = RedisConfig::from_client_info(client.get_connection_info().clone())?;
        self.connect_with(config).await
    }
}
