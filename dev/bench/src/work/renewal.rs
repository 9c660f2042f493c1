//! Measures the cost of renewing many locks.

use std::time::{Duration, Instant};

use lockkeeper::{HoldState, Layout, Lease, MutexGuard};
use redis::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::{Client, Lockkeeper};
use crate::contender::{Contender, LAYOUTS};
use crate::load::{count, unused_name};
use crate::peers::Peer;
use crate::processor::processor_time;
use crate::report::{Goal, Row, Table, Unit};
use crate::runner::Runner;
use crate::samples::Samples;
use crate::server_cost::DirectCommands;
use crate::stage::{Stage, two_workers};

/// Tasks that acquire and release the locks in parallel.
const TASKS: usize = 64;

/// Lockkeeper renews every third of a lease: at its default of 30 s, every 10 s.
const DEFAULT_PERIOD: f64 = 10.0;

/// The slow log threshold. Faster scripts are not recorded individually.
const SLOWLOG_THRESHOLD_US: u64 = 50;

#[derive(Debug, Default)]
struct Cost {
    /// Milliseconds of processor time to renew all holds once.
    processor: Samples,
    /// Percent of one core at the default lease.
    core: Samples,
    scripts: Samples,
    /// Mean script duration in microseconds, as measured by the server.
    mean: Samples,
    longest: Samples,
}

pub(crate) fn measure(stage: &Stage) -> Table {
    let mut rows = Vec::new();
    let all = [LAYOUTS, &[Contender::Java]].concat();
    let sizes = [(1_000, 12, stage.rounds(2), &all[..]), (100_000, 30, 1, LAYOUTS)];
    for (number, lease_seconds, rounds, contenders) in sizes.into_iter().take(stage.choose(2, 1)) {
        let lease = Duration::from_secs(lease_seconds);
        for contender in stage.select(contenders) {
            let mut cost = Cost::default();
            for round in 0..rounds {
                two_workers().block_on(async {
                    match contender {
                        Contender::Java => in_java(stage, number, lease, &mut cost).await,
                        Contender::Plain => renewal(stage, Layout::Plain, number, lease, round, &mut cost).await,
                        _ => renewal(stage, Layout::Redisson, number, lease, round, &mut cost).await,
                    }
                });
            }
            rows.extend(rows_of(contender, number, &cost));
        }
    }
    Table {
        title: "Renewal".to_owned(),
        note: "One client holds 1,000 locks with a lease of 12 s, or 100,000 with a lease of 30 s. The measurement \
               covers one renewal period, a third of the lease. The client's share of a core is scaled to the default \
               lease of 30 s. The server measures the script durations."
            .to_owned(),
        rows,
    }
}

/// Redisson renews all locks together, one period after it acquired the first.
async fn in_java(stage: &Stage, number: usize, lease: Duration, cost: &mut Cost) {
    let period = lease / 3;
    let mut peer = Peer::connect(stage, Contender::Java, lease).await;
    let before_renewal = sleep(period * 3 / 4);
    peer.request(&format!("hold {} {number}", unused_name())).await;
    before_renewal.await;
    let ((), server) = DirectCommands::default().cost_of(&stage.server, sleep(period)).await;
    cost.scripts.push(server.requests);
    cost.mean.push(server.microseconds / server.requests);
    Box::new(peer).close().await;
}

fn rows_of(contender: Contender, number: usize, cost: &Cost) -> Vec<Row> {
    let holds = Unit::Count.show(count(number as u64));
    let what = |figure| format!("{holds} holds, {figure}: {}", contender.title());
    let core = Row::new(what("share of a core"), Unit::Percent, &cost.core);
    let scripts = Row::new(what("scripts per period"), Unit::Count, &cost.scripts);
    let mean = Row::new(what("mean script"), Unit::Microseconds, &cost.mean);
    if contender == Contender::Java {
        return vec![scripts, mean];
    }
    vec![
        Row::new(
            what("client processor time per period"),
            Unit::Milliseconds,
            &cost.processor,
        ),
        if number == 100_000 {
            core.goal(Goal::AtMost(2.0))
        } else {
            core
        },
        if number == 1_000 {
            scripts.goal(Goal::AtMost(10.0))
        } else {
            scripts
        },
        if number == 1_000 {
            mean.goal(Goal::AtMost(100.0))
        } else {
            mean
        },
        Row::new(what("longest script"), Unit::Microseconds, &cost.longest),
    ]
}

async fn renewal(stage: &Stage, layout: Layout, number: usize, lease: Duration, round: u16, cost: &mut Cost) {
    let server = &stage.server;
    let period = lease / 3;
    // A script that the server lacks is sent twice.
    let loaded = lockkeeper::Keeper::builder().load_scripts(&server.url()).await;
    loaded
        .expect("the URL is valid")
        .remove(0)
        .1
        .expect("the server answers");
    let client = Lockkeeper::connect(&server.url(), layout, true).await;
    let taking = Instant::now();
    let guards = acquire(
        &client,
        number,
        lease,
        &format!("bench:renewal:{layout:?}:{number}:{round}"),
    )
    .await;
    let taken_in = taking.elapsed();

    configure(stage, "slowlog-max-len", 10_000).await;
    configure(stage, "slowlog-log-slower-than", SLOWLOG_THRESHOLD_US).await;
    // A renewal may be sent a little early, so the window starts halfway between two of them.
    sleep(period.saturating_sub(taken_in) / 2).await;
    let _: Value = server.query(redis::cmd("SLOWLOG").arg("RESET")).await;
    let before = server.command_stats().await.get("evalsha").copied().unwrap_or_default();
    let (processor, begin) = (processor_time(), Instant::now());
    sleep(period).await;
    let (processor, elapsed) = (processor_time() - processor, begin.elapsed());
    let after = server.command_stats().await.get("evalsha").copied().unwrap_or_default();

    let scripts = after.calls - before.calls;
    let once = processor / elapsed.as_secs_f64() * period.as_secs_f64();
    cost.processor.push(once * 1e3);
    cost.core.push(once / DEFAULT_PERIOD * 100.0);
    cost.scripts.push(count(scripts));
    cost.mean
        .push(count(after.microseconds - before.microseconds) / count(scripts.max(1)));
    cost.longest.push(longest(stage).await);
    configure(stage, "slowlog-log-slower-than", 10_000).await;

    let lost = guards.iter().filter(|guard| guard.state() != HoldState::Held).count();
    assert_eq!(lost, 0, "locks were lost");
    release(guards).await;
}

async fn acquire(client: &Lockkeeper, number: usize, lease: Duration, prefix: &str) -> Vec<MutexGuard> {
    let mut takers = JoinSet::new();
    for taker in 0..TASKS {
        let mutexes: Vec<_> = (taker..number)
            .step_by(TASKS)
            .map(|place| {
                client
                    .lock_named(&format!("{prefix}:{place}"))
                    .lease(Lease::renewed(lease))
            })
            .collect();
        takers.spawn(async move {
            let mut guards = Vec::with_capacity(mutexes.len());
            for mutex in mutexes {
                guards.push(mutex.lock().await.expect("the lock is granted"));
            }
            guards
        });
    }
    let mut guards = Vec::with_capacity(number);
    while let Some(taken) = takers.join_next().await {
        guards.extend(taken.expect("no task fails"));
    }
    guards
}

async fn release(mut guards: Vec<MutexGuard>) {
    let mut givers = JoinSet::new();
    let each = guards.len().div_ceil(TASKS).max(1);
    while !guards.is_empty() {
        let part = guards.split_off(guards.len().saturating_sub(each));
        givers.spawn(async move {
            for guard in part {
                guard.unlock().await.expect("the lock is released");
            }
        });
    }
    while let Some(given) = givers.join_next().await {
        given.expect("no task fails");
    }
}

async fn configure(stage: &Stage, name: &str, value: u64) {
    let _: Value = stage
        .server
        .query(redis::cmd("CONFIG").arg("SET").arg(name).arg(value))
        .await;
}

/// The longest script in the slow log, in microseconds, or NaN if there is none.
async fn longest(stage: &Stage) -> f64 {
    let entries: Vec<(u64, u64, u64, Vec<String>)> = stage
        .server
        .query::<Vec<Value>>(redis::cmd("SLOWLOG").arg("GET").arg(10_000))
        .await
        .into_iter()
        .filter_map(|entry| {
            let Value::Array(fields) = entry else { return None };
            let number = |index: usize| redis::from_redis_value_ref::<u64>(fields.get(index)?).ok();
            let command = redis::from_redis_value_ref(fields.get(3)?).ok()?;
            Some((number(0)?, number(1)?, number(2)?, command))
        })
        .collect();
    entries
        .iter()
        .filter(|(_, _, _, command)| command.first().is_some_and(|name| name.eq_ignore_ascii_case("EVALSHA")))
        .map(|(_, _, microseconds, _)| count(*microseconds))
        .fold(f64::NAN, f64::max)
}
