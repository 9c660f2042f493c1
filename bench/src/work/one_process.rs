//! 32 tasks in one process contend for one lock, and yield once while they hold it.

use std::time::Duration;

use crate::client::Client;
use crate::contender::{Contender, with_client};
use crate::load::{Load, count};
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::stage::{Stage, two_workers};

const TASKS: usize = 32;

const CONTENDERS: [Contender; 6] = [
    Contender::Tokio,
    Contender::Rslock,
    Contender::Redisson,
    Contender::Plain,
    Contender::RedissonNoHandoff,
    Contender::PlainNoHandoff,
];

/// One contender's result in one round.
struct RoundResult {
    rate: f64,
    /// The longest wait, in milliseconds.
    worst: f64,
}

pub(crate) fn measure(stage: &Stage) -> Table {
    let race = two_workers().block_on(Race::run(&CONTENDERS, stage.rounds(7), async |contender, _| {
        run_round(stage, contender).await
    }));
    let rates = |contender| race.samples(contender, |result: &RoundResult| result.rate);
    let mut rows = Vec::new();
    for contender in CONTENDERS {
        let row = Row::new(contender.title(), Unit::PerSecond, &rates(contender));
        let row = row.ratio(rates(contender).relative_to(&rates(Contender::Tokio)), "tokio");
        rows.push(match contender {
            Contender::Redisson | Contender::Plain => row.ratio_goal(Goal::AtLeast(0.20)),
            _ => row,
        });
    }
    for contender in CONTENDERS {
        let row = Row::new(
            format!("{}: worst wait", contender.title()),
            Unit::Milliseconds,
            &race.samples(contender, |result| result.worst),
        );
        rows.push(match contender {
            Contender::Redisson | Contender::Plain => row.goal(Goal::AtMost(20.0)),
            _ => row,
        });
    }
    Table {
        title: "32 tasks on one name in one process".to_owned(),
        note: "Critical sections per second, each with one `yield_now`, on a runtime with two workers. The worst \
               wait is measured in a separate run, so that reading the clock does not lower the rate."
            .to_owned(),
        rows,
    }
}

async fn run_round(stage: &Stage, contender: Contender) -> RoundResult {
    let url = stage.server.url();
    let name = format!("bench:one:{}", contender.argument());
    let load = |milliseconds| Load {
        time: Duration::from_millis(milliseconds),
        yields: true,
    };
    let (rate, waits) = with_client!(contender, &url, client => {
        let locks = vec![client.lock_named(&name); TASKS];
        load(stage.choose(60, 30)).rate(locks.clone()).await;
        let rate = load(stage.choose(600, 250)).rate(locks.clone()).await;
        (rate, load(stage.choose(600, 250)).waits(locks).await)
    });
    RoundResult {
        rate: rate.rate(),
        worst: count(waits.waits.max()) / 1e6,
    }
}
