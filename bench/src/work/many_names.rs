//! 64 tasks, each with a name of its own, over one connection.

use std::time::Duration;

use crate::client::Client;
use crate::contender::{Contender, with_client};
use crate::load::{Load, Outcome};
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::stage::{Stage, two_workers};

const TASKS: usize = 64;

const CONTENDERS: [Contender; 6] = [
    Contender::BareSet,
    Contender::BareRedisson,
    Contender::BarePlain,
    Contender::Rslock,
    Contender::Redisson,
    Contender::Plain,
];

pub(crate) fn measure(stage: &Stage) -> Table {
    let race = two_workers().block_on(Race::run(&CONTENDERS, stage.rounds(9), async |contender, _| {
        outcome(stage, contender).await
    }));
    let samples = |contender| race.samples(contender, Outcome::rate);
    let row = |contender: Contender, against: Contender, to| {
        Row::new(contender.title(), Unit::PerSecond, &samples(contender))
            .ratio(samples(contender).relative_to(&samples(against)), to)
    };
    let mut rows: Vec<Row> = [
        Contender::BareSet,
        Contender::BareRedisson,
        Contender::BarePlain,
        Contender::Rslock,
    ]
    .into_iter()
    .map(|contender| row(contender, Contender::BareSet, "SET NX PX"))
    .collect();
    for (contender, bare) in [
        (Contender::Redisson, Contender::BareRedisson),
        (Contender::Plain, Contender::BarePlain),
    ] {
        rows.push(row(contender, bare, "same scripts bare").ratio_goal(Goal::AtLeast(0.85)));
    }
    for contender in CONTENDERS {
        let processor = |contender| race.samples(contender, Outcome::processor_each);
        let row = Row::new(
            format!("{}: client processor time per pair", contender.title()),
            Unit::Microseconds,
            &processor(contender),
        );
        rows.push(match contender {
            Contender::Redisson => row.ratio(
                processor(contender).relative_to(&processor(Contender::BareRedisson)),
                "same scripts bare",
            ),
            Contender::Plain => row.ratio(
                processor(contender).relative_to(&processor(Contender::BarePlain)),
                "same scripts bare",
            ),
            _ => row,
        });
    }
    Table {
        title: "64 tasks on 64 names, one connection".to_owned(),
        note: "Lock and unlock pairs per second across all tasks, on a runtime with two workers.".to_owned(),
        rows,
    }
}

async fn outcome(stage: &Stage, contender: Contender) -> Outcome {
    let url = stage.server.url();
    let load = |milliseconds| Load {
        time: Duration::from_millis(milliseconds),
        yields: false,
    };
    with_client!(contender, &url, client => {
        let locks: Vec<_> = (0..TASKS)
            .map(|number| client.lock_named(&format!("bench:many:{}:{number}", contender.argument())))
            .collect();
        load(stage.choose(60, 30)).rate(locks.clone()).await;
        load(stage.choose(700, 250)).rate(locks).await
    })
}
