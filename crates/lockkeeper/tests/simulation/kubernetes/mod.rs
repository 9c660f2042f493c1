//! Elections on the model of the Kubernetes API server.
//!
//! The API server does not expire a Lease. A standby takes over once it has seen no renewal for a whole lease. It
//! learns of changes through a watch, or by reading about once a second if its Role allows no watch.

mod faults;
mod input;
mod random;
mod sharing;
mod slow_writes;
mod takeover;

use std::time::Duration;

use lockkeeper::simulation::{CallKind, KubernetesModel, Link, Matcher, Network};
use lockkeeper::{Candidacy, Election, Keeper};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::fixture::{ms, secs, soon};

/// The name of the election.
const NAME: &str = "jobs";

/// The default lease.
const LEASE: Duration = secs(30);

/// An API server and its network.
struct Cluster {
    network: Network,
    model: KubernetesModel,
}

impl Cluster {
    fn new() -> Self {
        let network = Network::new();
        let model = KubernetesModel::default();
        Self { network, model }
    }

    /// A cluster whose Role allows watches, or does not.
    fn with_watch(is_allowed: bool) -> Self {
        let cluster = Self::new();
        if !is_allowed {
            cluster.model.reply_with(CallKind::Watch, 403, None, "");
        }
        cluster
    }

    fn process(&self) -> (Link, Keeper) {
        let link = self.network.link();
        let keeper = self.model.keeper(&link, Keeper::builder());
        (link, keeper)
    }

    /// The election as a new process sees it.
    fn election(&self) -> (Link, Election) {
        let (link, keeper) = self.process();
        (link, keeper.election(NAME))
    }

    /// A new process that has become the leader.
    async fn leader(&self) -> (Link, Candidacy) {
        let (link, election) = self.election();
        let mut candidacy = election.stand().unwrap();
        soon("the first term", candidacy.changed()).await.unwrap();
        (link, candidacy)
    }

    /// A new process that has found the election busy, and waits.
    async fn standby(&self) -> (Link, Candidacy) {
        let (link, election) = self.election();
        let candidacy = election.stand().unwrap();
        sleep(secs(2)).await;
        assert!(!candidacy.is_leader(), "two holders");
        (link, candidacy)
    }

    /// The `spec` of the stored Lease. Its `leaseTransitions` counts the terms that were granted.
    fn spec(&self) -> Value {
        self.model.lease(NAME)["spec"].take()
    }

    fn is_free(&self) -> bool {
        self.spec()["holderIdentity"].as_str().is_none_or(str::is_empty)
    }
}

fn reads() -> Matcher {
    Matcher::kind(CallKind::Read)
}

fn writes() -> Matcher {
    Matcher::kind(CallKind::Commit)
}

/// Returns how long it takes until `next` leads, in steps of 10 ms. Asserts that `previous` no longer leads then.
async fn wait_for_takeover(previous: &Candidacy, next: &Candidacy) -> Duration {
    let began = Instant::now();
    while !next.is_leader() {
        assert!(began.elapsed() < 10 * LEASE, "no takeover");
        sleep(ms(10)).await;
    }

    assert!(!previous.is_leader(), "two holders");
    began.elapsed()
}
