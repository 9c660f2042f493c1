//! Tests the quorum engine on real servers: independent masters, each behind a proxy of its own.

mod majority;
mod minority;
mod peers;
mod restarts;
mod setup;

use lockkeeper::Layout;
use lockkeeper_testkit::RedisServer;

use crate::fixture::ProxiedRedis;

/// The number of nodes, and the layout.
#[derive(Clone, Copy, Debug)]
struct Nodes(usize, Layout);

const THREE: Nodes = Nodes(3, Layout::Redisson);
const FIVE: Nodes = Nodes(5, Layout::Plain);
const QUORUMS: [Nodes; 2] = [THREE, FIVE];

impl From<Nodes> for ProxiedRedis {
    fn from(Nodes(count, layout): Nodes) -> Self {
        Self::quorum(count, layout)
    }
}

const DAY_MS: i64 = 24 * 3_600_000;

/// Three nodes that are older than any lease, and so vote at once.
fn up_for_a_day() -> ProxiedRedis {
    let start = |_| {
        let server = RedisServer::builder().own_clock().start();
        server.set_clock(DAY_MS);
        server
    };
    ProxiedRedis::of((0..3).map(start).collect(), Layout::Redisson)
}
