//! Four processes with eight tasks each contend for one lock.

use crate::client::LEASE;
use crate::contender::Contender::{self, PlainNoHandoff, RedissonNoHandoff, Redsync, Rslock, Rueidislock};
use crate::contender::LAYOUTS;
use crate::load::{Load, Names, Outcome, Section, unused_name};
use crate::peers::Peer;
use crate::race::Race;
use crate::report::Goal::{AtLeast, AtMost};
use crate::report::{Table, Unit};
use crate::runner::{Runner, in_process};
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};
use crate::work::{Role, ready_and_wait, report_to_parent};

const PROCESSES: usize = 4;
const TASKS: usize = 8;

const NO_HANDOFF: &[Contender] = &[RedissonNoHandoff, PlainNoHandoff];

pub(crate) fn measure(stage: &Stage) -> Table {
    let contenders = stage.select(&[LAYOUTS, NO_HANDOFF, &[Rslock, Redsync, Rueidislock]].concat());
    let milliseconds = stage.choose(1500, 600);
    let race = two_workers().block_on(Race::run(
        &contenders,
        stage.rounds(3),
        async |contender, _| match contender.language() {
            Some(_) => in_peers(stage, contender, milliseconds).await,
            None => in_children(stage, contender, milliseconds).await,
        },
    ));
    let rate = |all: &[Outcome]| all.iter().map(|one| one.rate).sum::<f64>();
    let least = |all: &[Outcome]| all.iter().map(|one| one.rate).fold(f64::INFINITY, f64::min);
    let worst = |all: &[Outcome]| all.iter().map(|one| one.worst_ms).fold(0.0, f64::max);
    Table::of_figures(
        "4 processes × 8 tasks on one name",
        "Each task yields once inside the lock. A process's fair share of the pairs is 25 %. Redisson is left out, \
         because four JVMs take minutes to warm up.",
        [
            race.figure("pairs", Unit::PerSecond, |all| rate(all))
                .against(Rueidislock)
                .goal(LAYOUTS, AtLeast(93_000.0))
                .ratio_goal(LAYOUTS, AtLeast(10.0), Rueidislock)
                .ratio_goal(NO_HANDOFF, AtLeast(1.0), Rueidislock),
            race.figure("worst wait", Unit::Milliseconds, |all| worst(all))
                .goal(LAYOUTS, AtMost(20.0)),
            race.figure("least share", Unit::Percent, |all| least(all) / rate(all) * 100.0),
        ],
    )
}

async fn in_peers(stage: &Stage, contender: Contender, milliseconds: u64) -> Vec<Outcome> {
    let mut peers = Vec::new();
    for _ in 0..PROCESSES {
        peers.push(Peer::connect(stage, contender, LEASE).await);
    }
    let (load, name) = (
        Load::new(TASKS, Names::One, Section::Yield, milliseconds),
        unused_name(),
    );
    // A peer starts before its future is polled, so all run at once.
    let running: Vec<_> = peers.iter_mut().map(|peer| peer.run(load, &name)).collect();
    let mut outcomes = Vec::new();
    for outcome in running {
        outcomes.push(outcome.await);
    }
    for peer in peers {
        Box::new(peer).close().await;
    }
    outcomes
}

async fn in_children(stage: &Stage, contender: Contender, milliseconds: u64) -> Vec<Outcome> {
    let role = Role::Contend {
        url: stage.server.url(),
        contender,
        name: unused_name(),
        tasks: TASKS,
        milliseconds,
    };
    let mut children = Stage::ready_children(vec![role; PROCESSES]).await;
    for child in &mut children {
        child.write_line("go").expect("a child listens");
    }
    let mut outcomes = Vec::new();
    for child in &mut children {
        let output = child
            .line_starting_with("done ", CHILD_TIMEOUT)
            .await
            .expect("a child ends its work");
        let numbers: Vec<f64> = output.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [rate, worst_ms] = numbers[..] else {
            panic!("unexpected output from a child: {output:?}");
        };
        outcomes.push(Outcome {
            rate,
            worst_ms,
            ..Outcome::default()
        });
        child.wait(CHILD_TIMEOUT).await.expect("a child ends");
    }
    outcomes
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
