//! Tests the quorum engine, in which a majority of several independent Redis servers decides.

mod absent;
mod closing;
mod contention;
mod each_request;
mod forced;
mod leftovers;
mod majority;
mod minority;
mod renewal;
mod restarts;
mod tokens;
mod undecided;

use std::ops::Range;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher, Rule};
use lockkeeper::{Error, Layout, NodeOutcome};
use tokio::time::sleep;

use crate::fixture::{ROUND_TRIP, SimulatedRedis, releases, secs};

/// One round for the grants, and one to write the token back.
const TWO_ROUNDS: Duration = ROUND_TRIP.saturating_mul(2);

/// The number of nodes, and the layout.
#[derive(Clone, Copy, Debug)]
struct Nodes(usize, Layout);

const THREE: Nodes = Nodes(3, Layout::Redisson);
const FIVE: Nodes = Nodes(5, Layout::Plain);
const QUORUMS: [Nodes; 2] = [THREE, FIVE];

impl Nodes {
    /// The clock of each node is a second ahead of the previous one's, so each node grants another token.
    fn redis(self) -> SimulatedRedis {
        let redis = SimulatedRedis::quorum(self.0, self.1);
        for (server, ahead) in redis.model.servers().iter().zip(0..) {
            server.step_clock_forward(secs(ahead));
        }
        redis
    }

    fn count(self) -> usize {
        self.0
    }

    fn all(self) -> Range<usize> {
        0..self.0
    }

    /// The first nodes, as many as may fail.
    fn minority(self) -> Range<usize> {
        0..self.0 / 2
    }

    /// The first nodes, as few as decide.
    fn majority(self) -> Range<usize> {
        0..self.0 / 2 + 1
    }
}

/// The nodes on which `owner` holds `name`.
fn held_on(redis: &SimulatedRedis, name: &str, owner: &str) -> Vec<usize> {
    let servers = redis.model.servers().iter();
    let holding = servers.filter(|server| server.holder(name).as_deref() == Some(owner));
    holding.map(|server| server.node()).collect()
}

/// Narrows a matcher to some nodes.
fn on(nodes: Range<usize>, calls: Matcher) -> Matcher {
    calls.when(move |call| nodes.contains(&call.node))
}

/// Deletes a lock and its grant record from one node.
fn forget(redis: &SimulatedRedis, node: usize, name: &str) {
    redis.node(node).remove(name);
    redis.node(node).remove(&format!("lockkeeper_token:{{{name}}}"));
}

/// Lets a held acquire reach node 0 after the release. Asserts that it is granted there, and then revoked.
async fn assert_late_grant_is_revoked(redis: &SimulatedRedis, late: Rule) {
    let retries = redis.network.on(releases("a")).hold_requests();
    sleep(ROUND_TRIP).await;

    late.release();
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.nodes_with("a"), 1);
    assert!(redis.node(0).exists("a"));

    retries.release();
    redis.assert_nothing_left().await;
}

fn write_backs(name: &str) -> Matcher {
    Matcher::kind(CallKind::RaiseToken).named(name)
}

/// What each node said to a step that found no majority.
fn outcomes(error: &Error) -> Vec<NodeOutcome> {
    let Error::NoQuorum { needed, nodes, .. } = error else {
        panic!("{error:?}")
    };
    assert_eq!(*needed, nodes.len() / 2 + 1);
    nodes.iter().map(|node| node.outcome.clone()).collect()
}

fn assert_outage(error: &Error) {
    assert!(error.is_unreachable(), "{error:?}");
    assert!(!error.is_busy(), "{error:?}");
}
