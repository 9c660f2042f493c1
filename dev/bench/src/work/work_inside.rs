//! 32 tasks in one process contend for one lock, and make two round trips while they hold it.

use std::time::{Duration, Instant};

use lockkeeper::Layout;

use crate::client::{Client, Lock, Lockkeeper};
use crate::contender::{Contender, LAYOUTS, LIBRARIES};
use crate::load::{Load, Names, Section, unused_name};
use crate::race::Race;
use crate::report::{Figure, Goal, Table, Unit};
use crate::runner::{in_process, race};
use crate::samples::Samples;
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};
use crate::work::{Role, ready_and_wait, report_to_parent};

/// The second process's pause between its calls.
const VISIT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn measure(stage: &Stage) -> Table {
    let milliseconds = stage.choose(600, 200);
    let load = Load::new(32, Names::One, Section::TwoRoundTrips, milliseconds);
    let contenders = [LAYOUTS, LIBRARIES, &[Contender::QueuedSet]].concat();
    let alone = two_workers().block_on(race(stage, &contenders, 5, load.timed()));
    let visited = two_workers().block_on(Race::run(
        &stage.select(LAYOUTS),
        stage.rounds(5),
        async |contender, _| {
            let (url, name) = (stage.server.url(), unused_name());
            let mut runner = in_process(contender, &url).await;
            let role = Role::Visit {
                url,
                contender,
                name: name.clone(),
                milliseconds,
            };
            let mut child = Stage::ready_children([role]).await.remove(0);
            child.write_line("go").expect("a child listens");
            runner.run(load, &name).await;
            let output = child.line_starting_with("waits", CHILD_TIMEOUT).await;
            let mut waits = Samples::default();
            for wait in output.expect("a child ends its work").split_whitespace() {
                waits.push(wait.parse().expect("a wait is a number"));
            }
            waits
        },
    ));
    let rate = alone.figure("pairs", Unit::PerSecond, |round| round.client.rate);
    let figures = [
        rate.against(Contender::QueuedSet)
            .ratio_goal(LAYOUTS, Goal::AtLeast(1.8), Contender::QueuedSet),
        alone.figure("worst wait", Unit::Milliseconds, |round| round.client.worst_ms),
        visited.figure("second process, median wait", Unit::Milliseconds, Samples::median),
        visited.figure("second process, worst wait", Unit::Milliseconds, Samples::largest),
    ];
    Table {
        title: "32 tasks on one name, two round trips inside".to_owned(),
        note: "Critical sections per second, each with a `GET` and a `SET`. The baseline needs two more round trips \
               for each, so the ratio is limited to about 2. In a separate run, a second process takes the lock every \
               20 ms. In the plain layout Lockkeeper releases after each hand-off budget, because it cannot detect the \
               waiters of other libraries."
            .to_owned(),
        rows: figures.into_iter().flat_map(Figure::rows).collect(),
    }
}

/// Runs in a child: takes the lock now and then, and reports each wait in milliseconds.
pub(crate) fn visit(url: &str, contender: Contender, name: &str, milliseconds: u64) {
    two_workers().block_on(async {
        let layout = if contender == Contender::Plain {
            Layout::Plain
        } else {
            Layout::Redisson
        };
        let client = Lockkeeper::connect(url, layout, true).await;
        let lock = client.lock_named(name);
        ready_and_wait();
        let end = Instant::now() + Duration::from_millis(milliseconds);
        let mut waits = Vec::new();
        while Instant::now() + VISIT_PAUSE < end {
            tokio::time::sleep(VISIT_PAUSE).await;
            let asked = Instant::now();
            let held = lock.acquire().await;
            waits.push((asked.elapsed().as_secs_f64() * 1e3).to_string());
            lock.release(held).await;
        }
        // The first call also opens the connections.
        report_to_parent(&format!("waits {}", waits.get(1..).unwrap_or_default().join(" ")));
    });
}
