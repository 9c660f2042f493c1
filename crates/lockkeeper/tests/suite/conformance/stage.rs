use std::ops::RangeBounds;
use std::time::Duration;

use lockkeeper::{Keeper, Layout, Mutex, ObjectKind, Token};

use super::capability::Capability;
use super::deployment::{Checkout, Topology};

/// An engine and a layout to run a case on. Each keeper acts as a separate process.
pub(crate) struct Stage {
    layout: Layout,
    engine: Engine,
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
        Self { layout, engine }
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

    /// A keeper of its own, as another process would have.
    pub(crate) async fn keeper(&self) -> Keeper {
        match &self.engine {
            Engine::Embedded(first) => first.embedded_peer().expect("embedded"),
            Engine::Redis(deployment) => Keeper::connect(deployment.url()).await.expect("running servers"),
        }
    }

    /// A keeper with the given grace period for fair mutexes.
    pub(crate) async fn keeper_with_grace(&self, grace: Duration) -> Keeper {
        match &self.engine {
            // Peers share the first one's settings.
            Engine::Embedded(_) => self.keeper().await,
            Engine::Redis(deployment) => Keeper::builder()
                .fair_grace(grace)
                .connect(deployment.url())
                .await
                .expect("running servers"),
        }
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

    /// Returns `items` unless this is etcd or ZooKeeper, which refuse them.
    pub(crate) fn only_redis<T, const N: usize>(&self, items: [T; N]) -> impl Iterator<Item = T> {
        items.into_iter().filter(|_| !self.has_sessions())
    }

    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }
}

/// A generous time limit whose only purpose is to fail a hung test.
pub(crate) const SOON: Duration = Duration::from_secs(10);

/// Fails instead of hanging.
pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("still waiting for: {what}"),
    }
}
