use std::ops::RangeBounds;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockkeeper::{Keeper, KeeperBuilder, Layout, Mutex, ObjectKind, Token};

use super::capability::Capability;
use super::deployment::{Checkout, Topology};

/// An engine and a layout to run a case on. Each keeper acts as a separate process.
pub(crate) struct Stage {
    layout: Layout,
    engine: Engine,
    slowest_connect_ms: AtomicU64,
    /// The factor of [`ms`](Self::ms), fixed at its first use.
    slowness: OnceLock<u64>,
}

enum Engine {
    Embedded(Keeper),
    Redis(Box<Checkout>),
}

impl Stage {
    /// A stage on a topology, or without one on the embedded engine.
    pub(crate) async fn on(topology: Option<Topology>, layout: Layout) -> Self {
        let engine = match topology {
            None => Engine::Embedded(Keeper::builder().fair_grace(Duration::from_secs(2)).embedded()),
            Some(topology) => Engine::Redis(Box::new(Checkout::of(topology).await)),
        };
        Self {
            layout,
            engine,
            slowest_connect_ms: AtomicU64::new(0),
            slowness: OnceLock::new(),
        }
    }

    /// The URL of the servers, if there are any.
    pub(crate) fn url(&self) -> Option<&str> {
        match &self.engine {
            Engine::Embedded(_) => None,
            Engine::Redis(deployment) => Some(deployment.url()),
        }
    }

    pub(crate) fn has(&self, capability: Capability) -> bool {
        !matches!(&self.engine, Engine::Redis(deployment) if deployment.lacks().contains(&capability))
    }

    /// A short lease or wait within which the case's requests must be answered.
    ///
    /// It is longer on etcd and ZooKeeper, which all cases share, and if the keepers were slow to connect.
    pub(crate) fn ms(&self, count: u64) -> Duration {
        let least = if self.has_sessions() { 3 } else { 1 };
        let measured = || (self.slowest_connect_ms.load(Ordering::Relaxed) / 25).clamp(least, 6);
        Duration::from_millis(count * self.slowness.get_or_init(measured))
    }

    /// A keeper of its own, as another process would have.
    pub(crate) async fn keeper(&self) -> Keeper {
        self.keeper_of(Keeper::builder()).await
    }

    /// A keeper with the given grace period for fair mutexes.
    pub(crate) async fn keeper_with_grace(&self, grace: Duration) -> Keeper {
        self.keeper_of(Keeper::builder().fair_grace(grace)).await
    }

    async fn keeper_of(&self, builder: KeeperBuilder) -> Keeper {
        let url = match &self.engine {
            // Peers share the first one's settings.
            Engine::Embedded(first) => return first.embedded_peer().expect("embedded"),
            Engine::Redis(deployment) => deployment.url(),
        };
        let began = Instant::now();
        let keeper = builder.connect(url).await.expect("running servers");
        let took = u64::try_from(began.elapsed().as_millis()).unwrap();
        self.slowest_connect_ms.fetch_max(took, Ordering::Relaxed);
        keeper
    }

    /// A lock in this stage's layout.
    pub(crate) fn mutex(&self, keeper: &Keeper, name: &str) -> Mutex {
        keeper.mutex(name).layout(self.layout)
    }

    /// The same lock seen by two processes.
    pub(crate) async fn two(&self, name: &str) -> (Mutex, Mutex) {
        let (first, second) = (self.keeper().await, self.keeper().await);
        (self.mutex(&first, name), self.mutex(&second, name))
    }

    /// Whether concurrent attempts can split the nodes so that none gets a majority.
    pub(crate) fn may_split(&self) -> bool {
        matches!(&self.engine, Engine::Redis(deployment) if deployment.is_quorum())
    }

    /// Whether this is etcd or ZooKeeper. They store no leases and no layouts, and lack two of Redisson's objects.
    pub(crate) fn has_sessions(&self) -> bool {
        matches!(&self.engine, Engine::Redis(deployment) if deployment.has_sessions())
    }

    /// The layout that an inspection reports.
    pub(crate) fn stored_layout(&self) -> Option<Layout> {
        (!self.has_sessions()).then_some(self.layout)
    }

    /// The token that an inspection reports for a held mutex. etcd does not store it.
    pub(crate) fn stored_token(&self, token: Token) -> Option<Token> {
        (!matches!(&self.engine, Engine::Redis(deployment) if deployment.is_etcd())).then_some(token)
    }

    /// The kind that an inspection reports for a fair mutex with waiters. With sessions, every mutex has such a queue.
    pub(crate) fn fair_kind(&self) -> ObjectKind {
        if self.has_sessions() {
            ObjectKind::Mutex
        } else {
            ObjectKind::FairMutex
        }
    }

    /// The kind that other objects report for a held mutex. Their scripts on Redis see only a hash.
    pub(crate) fn kind_of_mutex(&self) -> ObjectKind {
        if self.has_sessions() {
            ObjectKind::Mutex
        } else {
            ObjectKind::Other("hash")
        }
    }

    /// Checks the time for which the server keeps a hold or a queue entry, if it stores one.
    #[track_caller]
    pub(crate) fn check_ttl(&self, left: Option<Duration>, expected: impl RangeBounds<Duration>) {
        assert!(
            self.has_sessions() || left.is_some_and(|left| expected.contains(&left)),
            "{left:?}"
        );
    }

    /// Checks the error for a hold that was removed before its renewal. With sessions, a watch may have reported that.
    #[track_caller]
    pub(crate) fn check_gone(&self, error: &lockkeeper::Error) {
        use lockkeeper::{Error, LossReason};
        let was_reported = self.has_sessions() && *error == Error::Lost(LossReason::GoneOnServer);
        assert!(was_reported || *error == Error::NotHeld, "{error:?}");
    }

    /// Returns `items` unless this is etcd or ZooKeeper, which refuse them.
    pub(crate) fn only_redis<T, const N: usize>(&self, items: [T; N]) -> impl Iterator<Item = T> {
        items.into_iter().filter(|_| !self.has_sessions())
    }

    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }
}

/// The time limit for a case's many rounds of locking. Its only purpose is to fail a hung test.
pub(crate) const ALL_ROUNDS: Duration = Duration::from_secs(180);

/// The time limit for one event. It is shorter than a default lease, so an expiry cannot stand in for a release.
pub(crate) const SOON: Duration = Duration::from_secs(10);

/// Fails instead of hanging.
pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("still waiting for: {what}"),
    }
}
