//! Keeps the ticket queues of a quorum's nodes in the same order.
//!
//! If each node numbered a ticket itself, the nodes would keep the lock for different waiters, and none would get a
//! majority. So the client supplies the number. It takes the median of the nodes' clocks, because with its own clock, a
//! machine that runs behind would always go first.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::base::clock::Moment;
use crate::base::lock;
use crate::engine::{Busy, Rank, Ticket};

/// The latest reading of each node's clock.
#[derive(Default)]
pub(super) struct NodeClocks(Mutex<BTreeMap<usize, ClockReading>>);

struct ClockReading {
    server_time_us: u64,
    received: Moment,
}

impl ClockReading {
    fn server_time_at(&self, now: Moment) -> u64 {
        let elapsed_us = u64::try_from(now.since(self.received).as_micros()).unwrap_or(u64::MAX);
        self.server_time_us.saturating_add(elapsed_us)
    }
}

impl NodeClocks {
    pub(super) fn note(&self, node: usize, server_time_us: u64, received: Moment) {
        lock(&self.0).insert(
            node,
            ClockReading {
                server_time_us,
                received,
            },
        );
    }

    /// Numbers a new ticket. Before the first reply of any node, that is left to the nodes.
    ///
    /// A number in the future is replaced too. The clocks have then stepped back, and all newcomers would overtake it.
    pub(super) fn number(&self, ticket: &mut Ticket, now: Moment) {
        let mut times: Vec<_> = lock(&self.0)
            .values()
            .map(|reading| reading.server_time_at(now))
            .collect();
        times.sort_unstable();

        let median = times.get(times.len() / 2).copied();
        ticket.number = ticket.number.into_iter().chain(median).min();
    }
}

/// Merges the ranks that the nodes report. A waiter that some node has granted the lock may be next.
pub(super) fn merged_rank(busy_replies: &[Busy], granting_nodes: usize) -> Option<Rank> {
    let ranks = busy_replies.iter().filter_map(|busy| busy.rank);
    let mut best = ranks.min_by_key(|rank| rank.signals)?;
    if granting_nodes > 0 {
        best.signals = 1;
    }
    Some(best)
}
