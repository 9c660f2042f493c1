//! One simulated process's access to the network.
//!
//! A test creates a `Link` for each process, and builds that process's keeper on it. Through the link, the test can cut
//! the process off from servers, crash it, or inject faults into its calls alone. `travel.rs` has the methods that send
//! messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use super::{Call, Faults, Matcher, Network, State};
use crate::base::clock::Clock;
use crate::base::process::ProcessId;
use crate::engine::Engine;
use crate::keeper::{Keeper, KeeperBuilder};

/// One process's access to the network. Clones are the same process.
#[derive(Clone, Debug)]
pub struct Link {
    network: Network,
    number: usize,
}

#[derive(Debug, Default)]
pub(super) struct LinkState {
    pub(super) is_crashed: bool,
    /// When the process's partition from all nodes ends, if it has one.
    cut_until: Option<Duration>,
    /// The single nodes from which the process is cut off.
    cut_from: BTreeSet<usize>,
    latency: Option<Duration>,
}

impl LinkState {
    pub(super) fn heal(&mut self) {
        self.cut_until = None;
        self.cut_from.clear();
    }

    /// Whether messages pass between the process and a node, whatever the state of that node.
    pub(super) fn reaches(&self, node: usize) -> bool {
        !self.is_crashed && self.cut_until.is_none() && !self.cut_from.contains(&node)
    }
}

impl State {
    fn is_connected(&self, link: usize, node: usize) -> bool {
        self.links[link].reaches(node) && !self.outages.contains_key(&node)
    }
}

impl Link {
    pub(super) fn new(network: &Network, number: usize) -> Self {
        let network = network.clone();
        Self { network, number }
    }

    /// The process's number, as in [`Call::link`].
    pub const fn number(&self) -> usize {
        self.number
    }

    /// The network of this link.
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Selects calls of this process for a fault.
    pub fn on(&self, matcher: Matcher) -> Faults {
        self.network.on(matcher.on_link(self.number))
    }

    /// This process's calls in the log.
    pub fn log(&self) -> Vec<Arc<Call>> {
        self.calls(&Matcher::any())
    }

    /// This process's matching calls in the log.
    pub fn calls(&self, matcher: &Matcher) -> Vec<Arc<Call>> {
        self.network.calls(&matcher.clone().on_link(self.number))
    }

    /// Counts this process's matching calls in the log.
    pub fn count(&self, matcher: &Matcher) -> usize {
        self.calls(matcher).len()
    }

    /// Overrides the network's latency for this process.
    pub fn set_latency(&self, latency: Duration) {
        self.change(|link| link.latency = Some(latency));
    }

    /// Cuts the process off from all servers. Requests and replies are lost without an error, and signals wait.
    pub fn partition(&self) {
        self.change(|link| link.cut_until = Some(Duration::MAX));
    }

    /// Cuts the process off from one server.
    pub fn partition_from(&self, node: usize) {
        self.change(|link| _ = link.cut_from.insert(node));
    }

    /// Cuts the process off from all servers for at least `length`.
    pub fn partition_for(&self, length: Duration) {
        let this = self.clone();
        let end = self.network.now() + length;
        self.change(|link| link.cut_until = link.cut_until.max(Some(end)));
        self.network.spawn(async move {
            sleep(length).await;
            this.change(|link| _ = link.cut_until.take_if(|until| *until == end));
        });
    }

    /// Ends the partitions of this process.
    pub fn heal(&self) {
        self.change(LinkState::heal);
    }

    /// Kills the process. It sends and receives nothing more, but requests that have left it still arrive.
    pub fn crash(&self) {
        self.change(|link| link.is_crashed = true);
    }

    /// Whether the process has crashed.
    pub fn is_crashed(&self) -> bool {
        self.network.state().links[self.number].is_crashed
    }

    /// Waits until the process has crashed.
    pub async fn crashed(&self) {
        self.until(|state| state.links[self.number].is_crashed).await;
    }

    /// Whether the server works, and this process can reach it.
    pub fn is_connected(&self, node: usize) -> bool {
        self.network.state().is_connected(self.number, node)
    }

    /// Waits until the link [is connected](Self::is_connected).
    pub async fn connected(&self, node: usize) {
        self.until(|state| state.is_connected(self.number, node)).await;
    }

    /// Waits until the link is not [connected](Self::is_connected).
    pub async fn disconnected(&self, node: usize) {
        self.until(|state| !state.is_connected(self.number, node)).await;
    }

    /// Creates a keeper that runs on the network's runtime. Its clock is the builder's, or else the network's.
    pub(crate) fn keeper(
        &self,
        builder: KeeperBuilder,
        address: &str,
        response_timeout: Duration,
        engine: impl FnOnce(Arc<dyn Clock>, ProcessId, Handle) -> Arc<dyn Engine>,
    ) -> Keeper {
        builder.simulated(
            address,
            &self.network.0.runtime,
            self.network.clock(),
            response_timeout,
            engine,
        )
    }

    /// How long a message of this process takes in one direction.
    pub(crate) fn latency(&self) -> Duration {
        let state = self.network.state();
        state.links[self.number].latency.unwrap_or(state.latency)
    }

    pub(super) async fn until(&self, condition: impl Fn(&State) -> bool) {
        self.network.until(&self.network.0.changed, condition).await;
    }

    fn change(&self, change: impl FnOnce(&mut LinkState)) {
        self.network.change(|state| change(&mut state.links[self.number]));
    }
}
