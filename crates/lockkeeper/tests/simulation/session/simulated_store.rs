//! The fixture for fault tests on stores with sessions: one model server behind a simulated network.

use std::ops::Deref;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Flavour, Link, Matcher, Network, Seeded, SessionModel, SessionOptions, seed};
use lockkeeper::{Error, Keeper, KeeperBuilder, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::{ROUND_TRIP, locking, wait_until};

/// One server on a network. It is [steady](SessionModel::steady), and the thread is seeded, so times are exact.
pub(super) struct SimulatedSessionStore {
    pub(super) network: Network,
    pub(super) model: SessionModel,
    _seeded: Seeded,
}

/// One process: a keeper with an open session, and the link on which its faults are set.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) keeper: Keeper,
    pub(super) link: Link,
}

impl SimulatedSessionStore {
    pub(super) fn on(flavour: Flavour) -> Self {
        let _seeded = seed(1);
        let network = Network::new();
        let model = SessionModel::new(&network, flavour);
        model.steady();
        Self {
            network,
            model,
            _seeded,
        }
    }

    /// A process with the default settings.
    pub(super) async fn process(&self) -> Process {
        self.process_with(Keeper::builder(), SessionOptions::default()).await
    }

    pub(super) async fn processes<const N: usize>(&self) -> [Process; N] {
        let all = futures_util::future::join_all([(); N].map(|()| self.process())).await;
        all.try_into().ok().unwrap()
    }

    /// A process whose server grants only this session timeout. It sends a heartbeat in each sixth of it.
    pub(super) async fn process_for(&self, session_timeout: Duration) -> Process {
        let options = SessionOptions {
            session_limits: (session_timeout, session_timeout),
            ..SessionOptions::default()
        };
        self.process_with(Keeper::builder(), options).await
    }

    pub(super) async fn process_with(&self, builder: KeeperBuilder, options: SessionOptions) -> Process {
        let link = self.network.link();
        let keeper = self.model.connect(&link, builder, options).await.unwrap();
        Process { keeper, link }
    }

    /// The role of each entry of a name, in the order of the queue.
    pub(super) fn roles(&self, name: &str) -> Vec<&'static str> {
        self.model.entries(name).into_iter().map(|(role, _)| role).collect()
    }

    /// Starts to lock a mutex, and returns once the waiter has its entry and its watch.
    pub(super) async fn enqueue(
        &self,
        keeper: &Keeper,
        name: &str,
    ) -> JoinHandle<Result<(MutexGuard, Instant), Error>> {
        let before = self.roles(name).len();
        let waiter = locking(&keeper.mutex(name));
        wait_until("a new waiter", || self.roles(name).len() > before).await;
        sleep(ROUND_TRIP * 2).await;
        waiter
    }

    /// Waits until nothing is stored under the names that start with `prefix`.
    pub(super) async fn wait_for_cleanup(&self, prefix: &str) {
        let is_clean = || !self.model.names().iter().any(|name| name.starts_with(prefix));
        wait_until("the clean-up", is_clean).await;
    }
}

impl Deref for Process {
    type Target = Keeper;

    fn deref(&self) -> &Keeper {
        &self.keeper
    }
}

/// The transactions that write under a name.
pub(super) fn commits(name: &str) -> Matcher {
    Matcher::kind(CallKind::Commit).named(name)
}
