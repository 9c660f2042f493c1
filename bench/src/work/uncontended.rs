//! One task locks and unlocks without contention.

use std::time::Duration;

use lockkeeper_testkit::RedisServer;

use crate::client::{Client, Lock};
use crate::contender::{Contender, with_client};
use crate::load::{Load, Outcome, count};
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::stage::{Stage, one_thread, two_workers};

const CONTENDERS: [Contender; 7] = [
    Contender::BareRedisson,
    Contender::BarePlain,
    Contender::BareSet,
    Contender::Rslock,
    Contender::Tokio,
    Contender::Redisson,
    Contender::Plain,
];

/// Pairs whose requests are counted.
const COUNTED: u32 = 100;

pub(crate) fn measure(stage: &Stage) -> Table {
    let mut rows = Vec::new();
    for (runtime, workers) in [(two_workers(), "two workers"), (one_thread(), "one thread")] {
        let race = runtime.block_on(Race::run(&CONTENDERS, stage.rounds(9), async |contender, _| {
            outcome(stage, contender).await
        }));
        rows.extend(rows_of(&race, workers));
    }
    for contender in [Contender::Rslock, Contender::Redisson, Contender::Plain] {
        let scripts = two_workers().block_on(requests_per_pair(&stage.server, contender));
        let mut samples = crate::samples::Samples::default();
        samples.push(scripts);
        let row = Row::new(
            format!("{}: requests per pair", contender.title()),
            Unit::Count,
            &samples,
        );
        rows.push(if contender == Contender::Rslock {
            row
        } else {
            row.goal(Goal::AtMost(2.0))
        });
    }
    Table {
        title: "Uncontended lock + unlock".to_owned(),
        note: "The time for one task to lock and unlock once, on a runtime with two workers and on a single thread."
            .to_owned(),
        rows,
    }
}

async fn outcome(stage: &Stage, contender: Contender) -> Outcome {
    let url = stage.server.url();
    let name = format!("bench:uncontended:{}", contender.argument());
    let load = |milliseconds| Load {
        time: Duration::from_millis(milliseconds),
        yields: false,
    };
    with_client!(contender, &url, client => {
        load(stage.choose(60, 30)).rate(vec![client.lock_named(&name)]).await;
        load(stage.choose(500, 200)).rate(vec![client.lock_named(&name)]).await
    })
}

/// Counts the requests per lock and unlock in the server's statistics. These include the `SET` calls inside scripts, so
/// `SET` is counted only for rslock, which sends it directly.
async fn requests_per_pair(server: &RedisServer, contender: Contender) -> f64 {
    let url = server.url();
    let name = format!("bench:requests:{}", contender.argument());
    let sent = async || {
        let requests = server.calls("evalsha").await;
        if contender == Contender::Rslock {
            requests + server.calls("set").await
        } else {
            requests
        }
    };
    with_client!(contender, &url, client => {
        let lock = client.lock_named(&name);
        // The first pair may load scripts.
        let held = lock.acquire().await;
        lock.release(held).await;
        let before = sent().await;
        for _ in 0..COUNTED {
            let held = lock.acquire().await;
            lock.release(held).await;
        }
        count(sent().await - before) / f64::from(COUNTED)
    })
}

fn rows_of(race: &Race<Outcome>, workers: &str) -> Vec<Row> {
    let samples = |contender| race.samples(contender, |outcome| 1e6 / outcome.rate());
    let row = |contender: Contender, against: Contender, to: &'static str| {
        Row::new(
            format!("{}, {workers}", contender.title()),
            Unit::Microseconds,
            &samples(contender),
        )
        .ratio(samples(contender).relative_to(&samples(against)), to)
    };
    let mut rows: Vec<Row> = [
        Contender::BareSet,
        Contender::BareRedisson,
        Contender::BarePlain,
        Contender::Rslock,
        Contender::Tokio,
    ]
    .into_iter()
    .map(|contender| row(contender, Contender::BareSet, "SET NX PX"))
    .collect();
    for (contender, bare, bound) in [
        (Contender::Redisson, Contender::BareRedisson, 1.25),
        (Contender::Plain, Contender::BarePlain, 1.10),
    ] {
        rows.push(row(contender, bare, "same scripts bare").ratio_goal(Goal::AtMost(1.10)));
        rows.push(row(contender, Contender::BareSet, "SET NX PX").ratio_goal(Goal::AtMost(bound)));
    }
    for (contender, bare) in [
        (Contender::BareSet, Contender::BareSet),
        (Contender::BareRedisson, Contender::BareRedisson),
        (Contender::Redisson, Contender::BareRedisson),
        (Contender::Plain, Contender::BarePlain),
    ] {
        let processor = |contender| race.samples(contender, Outcome::processor_each);
        let row = Row::new(
            format!("{}, {workers}: client processor time", contender.title()),
            Unit::Microseconds,
            &processor(contender),
        );
        rows.push(if contender == bare {
            row
        } else {
            row.ratio(processor(contender).relative_to(&processor(bare)), "same scripts bare")
        });
    }
    rows
}
