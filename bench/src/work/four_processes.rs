//! Four processes with eight tasks each contend for one lock.

use crate::contender::Contender;
use crate::load::{Load, Names, Section};
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::runner::in_process;
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};
use crate::work::{Role, ready_and_wait, report_to_parent};

const PROCESSES: usize = 4;
const TASKS: usize = 8;

const CONTENDERS: [Contender; 5] = [
    Contender::Rslock,
    Contender::Redisson,
    Contender::Plain,
    Contender::RedissonNoHandoff,
    Contender::PlainNoHandoff,
];

/// The best rate of rueidislock, in sections per second. It was the fastest of 14 libraries measured on two cores. It
/// is written in Go and is not part of this run.
const BEST_PEER: f64 = 6_300.0;

/// One contender's result in one round.
#[derive(Clone, Copy, Debug, Default)]
struct RoundResult {
    rate: f64,
    /// The longest wait, in milliseconds.
    worst: f64,
    /// The smallest share of sections that any process got. A fair share is 0.25.
    least_share: f64,
}

pub(crate) fn measure(stage: &Stage) -> Table {
    let race = two_workers().block_on(Race::run(
        &stage.select(&CONTENDERS),
        stage.rounds(5),
        async |contender, round| run_round(stage, contender, round).await,
    ));
    let mut rows = Vec::new();
    for contender in stage.select(&CONTENDERS) {
        let rates = race.samples(contender, |result: &RoundResult| result.rate);
        let row = Row::new(contender.title(), Unit::PerSecond, &rates)
            .ratio(rates.median() / BEST_PEER, "rueidislock's best");
        rows.push(match contender {
            Contender::Redisson | Contender::Plain => row.ratio_goal(Goal::AtLeast(10.0)),
            Contender::RedissonNoHandoff | Contender::PlainNoHandoff => row.ratio_goal(Goal::AtLeast(1.0)),
            _ => row,
        });
    }
    for contender in stage.select(&CONTENDERS) {
        let worst = race.samples(contender, |result| result.worst);
        let row = Row::new(format!("{}: worst wait", contender.title()), Unit::Milliseconds, &worst);
        rows.push(match contender {
            Contender::Redisson | Contender::Plain => row.goal(Goal::AtMost(20.0)),
            _ => row,
        });
    }
    for contender in stage.select(&CONTENDERS) {
        let share = race.samples(contender, |result| result.least_share * 100.0);
        rows.push(Row::new(
            format!("{}: least share of a process", contender.title()),
            Unit::Percent,
            &share,
        ));
    }
    Table {
        title: "4 processes × 8 tasks on one name".to_owned(),
        note: "Critical sections per second across all processes, each with one `yield_now`, and the longest wait \
               of any caller. The baseline is rueidislock (Go), the fastest other library known. In a separate run \
               on two cores it reached 3,800 to 6,300 sections per second, with worst waits of 38 to 57 ms. A \
               process's fair share is 25 %."
            .to_owned(),
        rows,
    }
}

async fn run_round(stage: &Stage, contender: Contender, round: u16) -> RoundResult {
    let role = Role::Contend {
        url: stage.server.url(),
        contender,
        name: format!("bench:four:{}:{round}", contender.argument()),
        tasks: TASKS,
        milliseconds: stage.choose(1500, 600),
    };
    let mut children = Stage::ready_children(vec![role; PROCESSES]).await;
    for child in &mut children {
        child.write_line("go").expect("a child listens");
    }
    let mut result = RoundResult::default();
    let mut rates = Vec::new();
    for child in &mut children {
        let output = child
            .line_starting_with("done ", CHILD_TIMEOUT)
            .await
            .expect("a child ends its work");
        let numbers: Vec<f64> = output.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [rate, worst] = numbers[..] else {
            panic!("unexpected output from a child: {output:?}");
        };
        result.worst = result.worst.max(worst);
        rates.push(rate);
    }
    result.rate = rates.iter().sum();
    result.least_share = rates.iter().copied().fold(f64::INFINITY, f64::min) / result.rate;
    for child in &mut children {
        child.wait(CHILD_TIMEOUT).await.expect("a child ends");
    }
    result
}

/// Runs in a child: contends for the lock, then reports the rate and the longest wait.
pub(crate) fn contend(url: &str, contender: Contender, name: &str, tasks: usize, milliseconds: u64) {
    two_workers().block_on(async {
        let mut runner = in_process(contender, url).await;
        ready_and_wait();
        let outcome = runner
            .run(Load::new(tasks, Names::One, Section::Yield, milliseconds).timed(), name)
            .await;
        report_to_parent(&format!("done {} {}", outcome.rate, outcome.worst_ms));
    });
}
