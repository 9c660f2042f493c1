//! Measures the server load of 50 tasks that wait for a lock that stays held.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkeeper_testkit::{RedisServer, wait_until};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::{BareScripts, Client, Lock};
use crate::contender::{Contender, with_client};
use crate::load::count;
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};

const WAITERS: usize = 50;

const CONTENDERS: [Contender; 3] = [Contender::Rslock, Contender::Redisson, Contender::Plain];

/// Commands that the benchmark sends to monitor the server. They are not counted.
const MONITORING_COMMANDS: [&str; 5] = ["info", "hello", "client|setinfo", "client|list", "pubsub|numsub"];

#[derive(Clone, Copy, Debug)]
struct Cost {
    commands: f64,
    connections: f64,
}

pub(crate) fn measure(stage: &Stage) -> Table {
    let seconds = stage.choose(10, 3);
    // One round is enough, because the counts do not depend on the machine's load.
    let race = two_workers().block_on(Race::run(&CONTENDERS, 1, async |contender, _| {
        cost(stage, contender, Duration::from_secs(seconds)).await
    }));
    let mut rows = Vec::new();
    for contender in CONTENDERS {
        let commands = race.samples(contender, |cost: &Cost| cost.commands);
        let row = Row::new(
            format!("{}: commands in {seconds} s", contender.title()),
            Unit::Count,
            &commands,
        );
        rows.push(if contender == Contender::Redisson {
            row.goal(Goal::AtMost(0.0))
        } else {
            row
        });
    }
    for contender in CONTENDERS {
        let connections = race.samples(contender, |cost| cost.connections);
        let row = Row::new(format!("{}: connections", contender.title()), Unit::Count, &connections);
        rows.push(if contender == Contender::Rslock {
            row
        } else {
            row.goal(Goal::AtMost(3.0))
        });
    }
    Table {
        title: "50 idle waiters".to_owned(),
        note: "Fifty tasks in one process wait for a lock that another client holds. The count includes heartbeats \
               and commands inside scripts. In the plain layout a waiter also polls every 100 ms, because other \
               libraries do not announce a release."
            .to_owned(),
        rows,
    }
}

async fn cost(stage: &Stage, contender: Contender, span: Duration) -> Cost {
    let server = &stage.server;
    let url = server.url();
    let name = format!("bench:idle:{}", contender.argument());
    let holder = holder(&url, contender).await.lock_named(&name);
    let owner = holder.acquire().await;

    let before = server.client_list().await.len();
    with_client!(contender, &url, client => {
        let mut waiters = JoinSet::new();
        for _ in 0..WAITERS {
            let lock = client.lock_named(&name);
            waiters.spawn(async move {
                let held = lock.acquire().await;
                lock.release(held).await;
            });
        }
        quiet(server, contender, holder.channel()).await;
        let begin = commands(server).await;
        sleep(span).await;
        let cost = Cost {
            commands: count(commands(server).await - begin),
            connections: count((server.client_list().await.len() - before) as u64),
        };
        holder.release(owner).await;
        let all = async { while waiters.join_next().await.is_some() {} };
        tokio::time::timeout(CHILD_TIMEOUT, all).await.expect("every waiter gets the lock");
        cost
    })
}

/// Connects the client that blocks the waiters: the bare driver, in the contender's layout.
pub(crate) async fn holder(url: &str, contender: Contender) -> BareScripts {
    let layout = match contender {
        Contender::Redisson | Contender::RedissonNoHandoff => lockkeeper::Layout::Redisson,
        // rslock reads the same key as the plain layout.
        _ => lockkeeper::Layout::Plain,
    };
    BareScripts::connect(url, layout).await
}

/// Waits until the waiters are idle.
async fn quiet(server: &RedisServer, contender: Contender, channel: &str) {
    if contender == Contender::Rslock {
        // rslock polls, so it is never idle.
        sleep(Duration::from_millis(500)).await;
        return;
    }
    settled(server, channel, 1).await;
}

/// Waits until `channel` has `listeners` subscribers and scripts have stopped running.
pub(crate) async fn settled(server: &RedisServer, channel: &str, listeners: u64) {
    wait_until("the waiters' subscriptions", CHILD_TIMEOUT, async || {
        let counts: BTreeMap<String, u64> = server.query(redis::cmd("PUBSUB").arg("NUMSUB").arg(channel)).await;
        let present = counts.get(channel).copied().unwrap_or(0);
        if present == listeners { Ok(()) } else { Err(present) }
    })
    .await;
    // The retry after subscribing may still be in flight. The loop is bounded because the plain layout keeps polling.
    let mut calls = server.calls("evalsha").await;
    for _ in 0..10 {
        sleep(Duration::from_millis(100)).await;
        let now = server.calls("evalsha").await;
        if now == calls {
            break;
        }
        calls = now;
    }
}

async fn commands(server: &RedisServer) -> u64 {
    let statistics = server.command_stats().await;
    statistics
        .iter()
        .filter(|(name, _)| !MONITORING_COMMANDS.contains(&name.as_str()))
        .map(|(_, statistics)| statistics.calls)
        .sum()
}
