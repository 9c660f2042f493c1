//! Measures the server load of tasks that wait for a lock that stays held.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkeeper_testkit::{RedisServer, wait_until};
use tokio::time::sleep;

use crate::client::{BareScripts, Client, Lock};
use crate::contender::Contender::{self, Fair, JavaFair, Plain, Redisson, Rslock};
use crate::contender::LAYOUTS;
use crate::load::{Load, Names, Section, count, unused_name};
use crate::race::Race;
use crate::report::Goal::AtMost;
use crate::report::{Figure, Table, Unit};
use crate::runner::connect;
use crate::server_cost::{DirectCommands, ServerCost};
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};

/// Time for the waiters to subscribe and retry. Some contenders poll, so silence cannot be awaited.
const SETTLING_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Cost {
    per_second: ServerCost,
    heartbeats_per_second: f64,
    core_percent: f64,
    connections: f64,
}

pub(crate) fn mutex(stage: &Stage) -> Table {
    let [requests, heartbeats, _, connections] = figures(stage, &[Redisson, Plain, Rslock], 50);
    Table::of_figures(
        "50 idle waiters",
        "Tasks of one process wait for a lock that another client holds. In the plain layout the process polls, \
         because other libraries do not announce a release.",
        [
            requests.goal(&[Redisson], AtMost(0.0)),
            heartbeats,
            connections.goal(LAYOUTS, AtMost(3.0)),
        ],
    )
}

pub(crate) fn fair(stage: &Stage) -> Table {
    let [requests, heartbeats, core, _] = figures(stage, stage.choose(&[Fair, JavaFair, Redisson][..], &[Fair]), 1_000);
    Table::of_figures(
        "1,000 idle fair waiters",
        "Tasks of one process wait for a fair mutex that another client holds. The share of a core is that of \
         the whole server process.",
        [requests.goal(&[Fair], AtMost(1.0)), heartbeats, core],
    )
}

fn figures(stage: &Stage, contenders: &[Contender], waiters: usize) -> [Figure; 4] {
    // One round is enough, because the counts do not depend on the machine's load.
    let race = two_workers().block_on(Race::run(&stage.select(contenders), 1, async |contender, _| {
        cost(stage, contender, waiters).await
    }));
    [
        race.figure("requests", Unit::PerSecond, |cost| cost.per_second.requests),
        race.figure("heartbeats", Unit::PerSecond, |cost| cost.heartbeats_per_second),
        race.figure("share of a server core", Unit::Percent, |cost| cost.core_percent),
        race.figure("connections", Unit::Count, |cost| cost.connections),
    ]
}

async fn cost(stage: &Stage, contender: Contender, waiters: usize) -> Cost {
    let (server, name) = (&stage.server, unused_name());
    let holder = holder(&server.url(), contender).await.lock_named(&name);
    let newest = connection_ids(server).await.max();
    let mut runner = connect(stage, contender).await;
    let owner = holder.acquire().await;
    let observe = async {
        if matches!(contender, Fair | JavaFair) {
            enqueued(server, &name, waiters).await;
        }
        let direct = DirectCommands::sample(server, sleep(SETTLING_TIME)).await;
        let seconds = stage.choose(6.0, 2.0);
        let before = processor_seconds(server).await;
        let ((), cost) = direct.cost_of(server, sleep(Duration::from_secs_f64(seconds))).await;
        let cost = Cost {
            per_second: cost.per(seconds),
            core_percent: (processor_seconds(server).await - before) / seconds * 100.0,
            heartbeats_per_second: count(server.calls("ping").await) / seconds,
            connections: count(connection_ids(server).await.filter(|id| Some(*id) > newest).count() as u64),
        };
        holder.release(owner).await;
        cost
    };
    let once_each = Load::new(waiters, Names::One, Section::Empty, 0);
    let (cost, _) = tokio::join!(observe, runner.run(once_each, &name));
    runner.close().await;
    cost
}

/// The ids of the server's connections, except those that observe it. Newer connections have higher ids.
async fn connection_ids(server: &RedisServer) -> impl Iterator<Item = u64> {
    let clients = server.client_list().await.into_iter();
    clients
        .filter(|client| !["client", "client|list", "info"].contains(&client.command()))
        .filter_map(|client| client.field("id").parse().ok())
}

async fn processor_seconds(server: &RedisServer) -> f64 {
    let info: redis::InfoDict = server.query(redis::cmd("INFO").arg("cpu")).await;
    let seconds = |field| info.get::<f64>(field).expect("the server reports its processor time");
    seconds("used_cpu_sys") + seconds("used_cpu_user")
}

/// Waits until all waiters are in the queue of the fair mutex.
async fn enqueued(server: &RedisServer, name: &str, waiters: usize) {
    let queue = format!("redisson_lock_queue:{{{name}}}");
    wait_until("the waiters' queue entries", CHILD_TIMEOUT, async || {
        let length: usize = server.query(redis::cmd("LLEN").arg(&queue)).await;
        if length >= waiters { Ok(()) } else { Err(length) }
    })
    .await;
}

/// Connects the client that blocks the waiters: the bare driver, in the contender's layout.
pub(crate) async fn holder(url: &str, contender: Contender) -> BareScripts {
    let layout = match contender {
        Redisson | Fair | JavaFair => lockkeeper::Layout::Redisson,
        // rslock reads the same key as the plain layout.
        _ => lockkeeper::Layout::Plain,
    };
    BareScripts::connect(url, layout).await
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
