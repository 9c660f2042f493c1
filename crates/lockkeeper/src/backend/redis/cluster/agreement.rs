//! Chooses among the slot maps that the nodes of a cluster report.
//!
//! A master that is cut off from the other nodes keeps its old map after they have replaced it. Clients may still reach
//! it, and it often replies first, because their connections to it are open. So the first map to arrive will not do.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::map::SlotMap;
use crate::backend::redis::reply::HostAndPort;

/// The slot map of one node.
pub(super) struct MapReport {
    pub(super) node: HostAndPort,
    pub(super) map: SlotMap,
}

/// A map, and how many of the known masters have reported it.
struct MapVotes {
    map: SlotMap,
    votes: usize,
}

impl MapVotes {
    /// Whether at least half of the known masters that this map still names have reported it.
    ///
    /// A failover needs a majority of the masters, so a deposed master's map stays below half. A master that the map
    /// no longer names has probably failed or changed its address, and waiting for it would delay the recovery.
    fn is_agreed(&self, known_masters: &[HostAndPort]) -> bool {
        let named = self.map.masters();
        let remaining = known_masters.iter().filter(|master| named.contains(master)).count();
        2 * self.votes >= remaining
    }
}

/// Returns the first map on which enough masters agree, without waiting for the other reports.
///
/// If there is none, it returns the map that most masters have reported, and among equals the earliest. So even a
/// seed's map is used if it is the only one.
///
/// Only an agreed map can bring back one of the `replaced_masters`. In a cluster of one master, any other master's map
/// is agreed without a vote, so such a map waits for the report of the known master.
pub(super) async fn agreed_map(
    known_masters: &[HostAndPort],
    replaced_masters: &BTreeSet<HostAndPort>,
    mut reports: FuturesUnordered<impl Future<Output = Option<MapReport>>>,
) -> Option<SlotMap> {
    let mut tally: Vec<MapVotes> = Vec::new();
    while let Some(report) = reports.next().await {
        let Some(MapReport { node, map }) = report else {
            continue;
        };

        let index = tally.iter().position(|seen| seen.map == map).unwrap_or(tally.len());
        if index == tally.len() {
            tally.push(MapVotes { map, votes: 0 });
        }
        tally[index].votes += usize::from(known_masters.contains(&node));

        let is_unbacked_return = tally[index].votes == 0 && tally[index].map.names_any(replaced_masters);
        if tally[index].is_agreed(known_masters) && !is_unbacked_return {
            return Some(tally.swap_remove(index).map);
        }
    }

    tally.retain(|seen| seen.is_agreed(known_masters) || !seen.map.names_any(replaced_masters));
    let commonest = tally.into_iter().min_by_key(|seen| Reverse(seen.votes))?;
    Some(commonest.map)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// A node's name, when it replies in milliseconds, and the masters of its map. Each letter is a node.
    type NodeReply = (char, u64, &'static str);

    /// A node that has timed out.
    const fn silent(node: char) -> NodeReply {
        (node, 1_000, "")
    }

    fn address(node: char) -> HostAndPort {
        (node.to_string(), 6379)
    }

    fn map_of(masters: &str) -> SlotMap {
        let mut map = SlotMap::default();
        for (slot, master) in (0..).zip(masters.chars()) {
            map.move_slot(slot, address(master));
        }
        map
    }

    async fn report((node, after_ms, masters): NodeReply) -> Option<MapReport> {
        sleep(Duration::from_millis(after_ms)).await;
        (!masters.is_empty()).then(|| MapReport {
            node: address(node),
            map: map_of(masters),
        })
    }

    async fn assert_chosen(known: &str, replies: &[NodeReply], expected: &str, after_ms: u64) {
        let reports = replies.iter().copied().map(report).collect();
        let began = Instant::now();

        let chosen = agreed_map(&map_of(known).masters(), &BTreeSet::new(), reports).await;

        assert_eq!(chosen, Some(map_of(expected)));
        assert_eq!(began.elapsed(), Duration::from_millis(after_ms));
    }

    #[test(paused)]
    async fn a_deposed_master_that_replies_first_is_outvoted() {
        assert_chosen("abc", &[('a', 1, "abc"), ('b', 5, "xbc"), silent('c')], "xbc", 5).await;
    }

    #[test(paused)]
    async fn a_deposed_minority_is_outvoted_whichever_seeds_side_with_it() {
        let minority = [('a', 1, "abcde"), ('b', 2, "abcde"), ('s', 3, "abcde")];
        let majority = [('c', 4, "xycde"), ('d', 5, "xycde"), ('e', 6, "xycde")];
        assert_chosen("abcde", &[minority, majority].concat(), "xycde", 5).await;
    }

    #[test(paused)]
    async fn a_deposed_master_that_is_a_seed_does_not_bring_its_map_back() {
        let replies = [('a', 1, "abc"), ('x', 2, "xbc"), ('b', 3, "xbc"), silent('c')];
        assert_chosen("xbc", &replies, "xbc", 3).await;
    }

    #[test(paused)]
    async fn a_replaced_master_returns_only_if_the_others_agree() {
        let chosen = async |replies: [NodeReply; 3]| {
            let reports = replies.into_iter().map(report).collect();
            agreed_map(&map_of("xbc").masters(), &BTreeSet::from([address('a')]), reports).await
        };

        assert_eq!(chosen([('a', 1, "abc"), silent('x'), silent('b')]).await, None);
        let agreed = chosen([('a', 1, "abc"), silent('x'), ('b', 2, "abc")]).await;
        assert_eq!(agreed, Some(map_of("abc")));
    }

    #[test(paused)]
    async fn the_only_master_outvotes_the_one_that_it_has_replaced() {
        let chosen = async |replies: [NodeReply; 2]| {
            let reports = replies.into_iter().map(report).collect();
            agreed_map(&[address('x')], &BTreeSet::from([address('a')]), reports).await
        };

        assert_eq!(chosen([('a', 1, "a"), ('x', 2, "x")]).await, Some(map_of("x")));
        // The replaced master may have been promoted again.
        assert_eq!(chosen([('a', 1, "a"), ('x', 2, "a")]).await, Some(map_of("a")));
        assert_eq!(chosen([('a', 1, "a"), silent('x')]).await, Some(map_of("a")));
    }

    #[test(paused)]
    async fn a_cluster_of_one_master_does_not_wait_for_it() {
        assert_chosen("a", &[silent('a'), ('x', 1, "x")], "x", 1).await;
    }

    #[test(paused)]
    async fn a_cluster_of_two_masters_does_not_wait_for_both() {
        assert_chosen("ab", &[silent('a'), ('b', 1, "ab")], "ab", 1).await;
    }

    #[test(paused)]
    async fn a_seed_reports_changed_addresses_without_a_wait_for_the_old_ones() {
        let replies = [silent('a'), silent('b'), silent('c'), ('s', 1, "xyz")];
        assert_chosen("abc", &replies, "xyz", 1).await;
    }

    #[test(paused)]
    async fn the_only_map_is_used() {
        let replies = [silent('a'), silent('b'), silent('c'), ('s', 1, "xbc")];
        assert_chosen("abc", &replies, "xbc", 1_000).await;
    }

    #[test(paused)]
    async fn without_agreement_the_map_of_most_masters_is_used() {
        let replies = [('s', 1, "abcde"), ('b', 2, "xbcde"), silent('c')];
        assert_chosen("abcde", &replies, "xbcde", 1_000).await;
    }
}
