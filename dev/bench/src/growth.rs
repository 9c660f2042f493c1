//! Measures how Lockkeeper's cost for each hold or waiter changes with their number.

use std::time::Instant;

use crate::arena::Arena;
use crate::contender::Contender;
use crate::crowd::{Members, RENEWAL_PERIOD};
use crate::figure::Figure::{
    self, ClientBytes, ClientTime, ExtraWait, HistoryCost, KeysLeft, LastRun, ReleaseTime, Requests, ServerBytes,
    ServerTime,
};
use crate::figure::{Figures, median};
use crate::history::History;
use crate::jobs;
use crate::line::Line;
use crate::server::Deployment::{self, Etcd, Postgres, Redis, ZooKeeper};
use crate::server::Server;
use crate::table::{Table, result};
use crate::usage::{processor_time, resident_bytes};
use crate::worker::Worker;

/// One workload, measured in several sizes.
#[derive(Debug)]
pub(crate) struct Series {
    /// The name for `--only`.
    pub(crate) name: &'static str,
    title: &'static str,
    pub(crate) deployments: &'static [Deployment],
    grows: Growing,
    figures: &'static [Figure],
}

/// What the size of a series counts.
#[derive(Clone, Copy, Debug)]
enum Growing {
    Crowd(Members),
    /// The holds that one name has had so far.
    History,
    Jobs,
}

/// The deployments on which crowds are measured.
const FOR_CROWDS: &[Deployment] = &[Redis, Etcd, ZooKeeper];

pub(crate) const SERIES: &[Series] = &[
    Series {
        name: "holds",
        title: "holds",
        deployments: FOR_CROWDS,
        grows: Growing::Crowd(Members::Holds),
        figures: &[ClientTime, ServerTime, ClientBytes, ServerBytes, KeysLeft],
    },
    Series {
        name: "waiters",
        title: "waiters of a mutex",
        deployments: FOR_CROWDS,
        grows: Growing::Crowd(Members::Waiters),
        figures: &[ReleaseTime, ClientTime],
    },
    Series {
        name: "fair-waiters",
        title: "waiters of a fair mutex",
        deployments: FOR_CROWDS,
        grows: Growing::Crowd(Members::FairWaiters),
        figures: &[ReleaseTime, ClientTime, ServerTime, Requests],
    },
    Series {
        name: "history",
        title: "holds so far on one name",
        deployments: &[Redis, Postgres, Etcd, ZooKeeper],
        grows: Growing::History,
        figures: &[HistoryCost],
    },
    Series {
        name: "jobs",
        title: "jobs in each of three processes",
        deployments: &[Redis, Postgres, Etcd, ZooKeeper],
        grows: Growing::Jobs,
        figures: &[ExtraWait, LastRun, Requests, ServerTime],
    },
];

/// A crowd up to this size is measured five times, and a larger one once.
const SMALL_SIZE: u32 = 100;

/// Measures each series, and returns a table with a column for each size.
pub(crate) async fn measure(deployment: Deployment, server: &Server, series: &[&Series]) -> Table {
    let (sizes, largest_crowd): (&[u32], _) = match deployment {
        // A session on ZooKeeper has room for about 8,000 entries, and etcd would take minutes.
        Etcd | ZooKeeper => (&[10, 100, 500, 1_000, 5_000, 50_000], 5_000),
        Postgres => (&[500, 1_000, 5_000, 50_000], 0),
        _ => (&[10, 100, 500, 1_000, 5_000, 10_000, 100_000], 100_000),
    };

    let mut table = Table::of_sizes(&server.title().await, sizes);
    for series in series {
        eprintln!("{deployment:?}: {}", series.title);
        let range = match series.grows {
            Growing::History => 1_000..=100_000,
            Growing::Jobs => 500..=5_000,
            Growing::Crowd(Members::Holds) => 1_000..=largest_crowd,
            Growing::Crowd(Members::Waiters | Members::FairWaiters) => 10..=largest_crowd.min(10_000),
        };

        let mut columns = vec![Vec::new(); sizes.len()];
        let measured = columns.iter_mut().zip(sizes).filter(|(_, size)| range.contains(*size));
        match series.grows {
            Growing::Crowd(members) => {
                for (rounds, &size) in measured {
                    *rounds = crowd_rounds(server, series.name, members, size).await;
                }
            }
            Growing::History => {
                let mut history = History::begin(server).await;
                for (rounds, &size) in measured {
                    if let Some(cost) = history.cost_after(size).await {
                        rounds.push([(HistoryCost, cost)].into());
                    }
                }
            }
            Growing::Jobs => {
                for (rounds, &size) in measured {
                    rounds.push(jobs::measure(server, size).await);
                }
            }
        }

        for &figure in series.figures {
            let result = |rounds: &Vec<Figures>| median(rounds.iter().filter_map(|round| round.get(&figure).copied()));
            let results: Vec<_> = columns.iter().map(result).collect();
            table.add_row(
                series.title,
                figure,
                &results,
                growth(&results).filter(|_| figure.is_cost()),
            );
        }
    }
    table
}

/// Runs each line in each of its sizes, and returns a table with a column for each size.
pub(crate) async fn measure_lines(arena: &mut Arena<'_>, title: &str, lines: &[&Line]) -> Table {
    let mut sizes: Vec<u32> = lines.iter().flat_map(|line| line.sizes).copied().collect();
    sizes.sort_unstable();
    sizes.dedup();

    let mut table = Table::of_sizes(title, &sizes);
    for &line in lines {
        let mut columns = vec![Vec::new(); sizes.len()];
        for (rounds, size) in columns.iter_mut().zip(&sizes) {
            if line.sizes.contains(size) {
                let mut sized = *line;
                sized.load.tasks = *size;
                *rounds = arena.measure(&sized).await;
            }
        }

        for &figure in line.figures {
            let results: Vec<_> = columns
                .iter()
                .map(|rounds| result(rounds, Contender::Lockkeeper, figure))
                .collect();
            table.add_row(
                line.title,
                figure,
                &results,
                growth(&results).filter(|_| figure.is_cost()),
            );
        }
    }
    table
}

/// Measures crowds of one size.
async fn crowd_rounds(server: &Server, series: &str, members: Members, size: u32) -> Vec<Figures> {
    // The memory of an earlier crowd would hide that of this one.
    let mut worker = Worker::start(Contender::Lockkeeper);
    worker.connect(&server.url(None), 1).await;

    let mut rounds = Vec::new();
    let round_count = if size <= SMALL_SIZE { 5 } else { 1 };
    for round in 0..round_count {
        rounds.push(run(server, &mut worker, &format!("{series}:{size}:{round}"), members, size).await);
    }
    rounds
}

/// Gathers and disperses one crowd, and returns the figures for each member.
async fn run(server: &Server, worker: &mut Worker, name: &str, members: Members, size: u32) -> Figures {
    let before = server.totals().await;
    let pid = worker.pid();
    let time_before = processor_time(pid);
    let bytes_before = resident_bytes(pid);

    worker.ask(&format!("gather {name} {members:?} {size}")).await;
    // The other stores renew whole sessions.
    if members == Members::Holds && matches!(server, Server::Redis(_)) {
        tokio::time::sleep(RENEWAL_PERIOD).await;
    }

    let gathered = server.totals().await;
    let bytes = resident_bytes(pid);

    let start = Instant::now();
    worker.ask("disperse").await;
    let elapsed = start.elapsed();
    let time = processor_time(pid);
    if members == Members::Holds {
        // What a keeper deletes when it closes does not count as left.
        worker.reconnect().await;
    }

    let mut figures = server.totals().await;
    for (figure, total) in &mut figures {
        *total -= before[figure];
    }
    figures.insert(ReleaseTime, elapsed.as_secs_f64() * 1e6);
    figures.insert(ServerBytes, gathered[&Figure::BytesLeft] - before[&Figure::BytesLeft]);
    figures.extend(time.zip(time_before).map(|(now, then)| (ClientTime, now - then)));
    figures.extend(bytes.zip(bytes_before).map(|(now, then)| (ClientBytes, now - then)));

    for total in figures.values_mut() {
        *total = total.max(0.0) / f64::from(size);
    }
    server.flush().await;
    figures
}

/// The cost in the largest crowd, divided by the lowest of the others. Small crowds carry the fixed costs.
pub(crate) fn growth(results: &[Option<f64>]) -> Option<f64> {
    let mut results = results.iter().flatten().copied();
    Some(results.next_back()? / results.reduce(f64::min)?)
}

#[cfg(test)]
mod tests {
    use super::growth;

    #[test]
    fn the_fixed_costs_of_a_small_crowd_hide_no_growth() {
        assert_eq!(growth(&[Some(90.0), Some(10.0), Some(30.0), None]), Some(3.0));
        assert_eq!(growth(&[None, Some(30.0)]), None);
    }
}
