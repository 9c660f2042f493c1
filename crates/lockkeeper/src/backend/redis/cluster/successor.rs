//! Decides which cluster to use when the known masters return no slot map, and another cluster has replied.
//!
//! Our cluster may have been rebuilt with new node ids, or it may be down while a stranger has one of its addresses.
//! Only the URL can say which, because the user vouches for its addresses.
//!
//! Each query here opens a connection, and waits for it even through a slow DNS lookup.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::map::SlotMap;
use crate::backend::redis::RedisConfig;
use crate::backend::redis::master::membership::KnownNodes;
use crate::backend::redis::reply::HostAndPort;

/// Returns the map of more than half of the `seeds`, unless a node of the known cluster still has one.
pub(super) async fn find(template: &RedisConfig, known: &KnownNodes, seeds: &[HostAndPort]) -> Option<SlotMap> {
    let mut nodes = [&known.addresses(), seeds].concat();
    nodes.sort_unstable();
    nodes.dedup();

    let read = |node: HostAndPort| async move { (SlotMap::read(&template.at(&node.0, node.1)).await, node) };
    let mut replies: FuturesUnordered<_> = nodes.into_iter().map(read).collect();
    let mut others = Vec::new();
    while let Some((reply, node)) = replies.next().await {
        match reply {
            Ok(map) if known.is_same_cluster(&map.nodes) => return None,
            Ok(map) if seeds.contains(&node) => others.push(map),
            _ => {}
        }
    }

    let votes = |map: &SlotMap| {
        others
            .iter()
            .filter(|other| other.nodes.is_same_cluster(&map.nodes))
            .count()
    };
    let winner = others.iter().position(|map| 2 * votes(map) > seeds.len())?;
    Some(others.swap_remove(winner))
}
