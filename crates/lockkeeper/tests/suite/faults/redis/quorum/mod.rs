//! Independent masters, of which a majority decides: real servers, each behind a proxy of its own.

mod absent;
mod contention;
mod majority;
mod minority;
mod multi;
mod peers;
mod restarts;
mod setup;

use lockkeeper::Layout;

use crate::fixture::Bed;

/// The number of nodes, and the layout.
#[derive(Clone, Copy, Debug)]
struct Nodes(usize, Layout);

const QUORUMS: [Nodes; 2] = [Nodes(3, Layout::Redisson), Nodes(5, Layout::Plain)];

impl From<Nodes> for Bed {
    fn from(Nodes(count, layout): Nodes) -> Self {
        Self::quorum(count, layout)
    }
}
