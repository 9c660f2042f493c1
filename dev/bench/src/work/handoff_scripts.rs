//! Counts the scripts that 40 hand-offs need, from the first release to the last.

use std::time::Duration;

use lockkeeper_testkit::RedisServer;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::client::{Client, Lock};
use crate::contender::{Contender, with_client};
use crate::load::count;
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};
use crate::work::idle_waiters::{holder, settled};
use crate::work::{Role, ready_and_wait, report_to_parent};

/// Processes, waiters in each, and the goal.
const SHAPES: [(usize, usize, f64); 3] = [(1, 40, 12.0), (10, 4, 20.0), (40, 1, 42.0)];

const CONTENDERS: [Contender; 3] = [Contender::Rslock, Contender::Redisson, Contender::Plain];

pub(crate) fn measure(stage: &Stage) -> Table {
    let mut rows = Vec::new();
    for (processes, waiters, goal) in SHAPES {
        let race = two_workers().block_on(Race::run(
            &stage.select(&CONTENDERS),
            stage.rounds(3),
            async |contender, round| scripts(stage, contender, round, processes, waiters).await,
        ));
        for contender in stage.select(&CONTENDERS) {
            let row = Row::new(
                format!("{processes} × {waiters}: {}", contender.title()),
                Unit::Count,
                &race.samples(contender, |scripts| *scripts),
            );
            rows.push(if contender == Contender::Rslock {
                row
            } else {
                row.goal(Goal::AtMost(goal))
            });
        }
    }
    Table {
        title: "40 hand-offs".to_owned(),
        note: "The number of scripts that the server runs to serve 40 waiters once each, including the first \
               holder's release. Rows are labelled processes × waiters per process. For rslock the count includes \
               its `SET` commands."
            .to_owned(),
        rows,
    }
}

async fn scripts(stage: &Stage, contender: Contender, round: u16, processes: usize, waiters: usize) -> f64 {
    let server = &stage.server;
    let url = server.url();
    let name = format!("bench:queue:{}:{processes}:{round}", contender.argument());
    let holder = holder(&url, contender).await.lock_named(&name);
    let owner = holder.acquire().await;

    let role = Role::Queue {
        url,
        contender,
        name,
        tasks: waiters,
    };
    let mut children = Stage::ready_children(vec![role; processes]).await;
    for child in &mut children {
        child.write_line("go").expect("a child listens");
    }
    for child in &mut children {
        child
            .line_starting_with("waiting", CHILD_TIMEOUT)
            .await
            .expect("a child waits");
    }
    if contender == Contender::Rslock {
        sleep(Duration::from_millis(500)).await;
    } else {
        settled(server, holder.channel(), processes as u64).await;
    }
    let before = requests(server, contender).await;
    holder.release(owner).await;
    for child in &mut children {
        child
            .line_starting_with("done", CHILD_TIMEOUT)
            .await
            .expect("every waiter gets the lock");
    }
    let after = requests(server, contender).await;
    for child in &mut children {
        child.write_line("end").expect("a child listens");
        child.wait(CHILD_TIMEOUT).await.expect("a child ends");
    }
    count(after - before)
}

async fn requests(server: &RedisServer, contender: Contender) -> u64 {
    let scripts = server.calls("evalsha").await;
    match contender {
        Contender::Rslock => scripts + server.calls("set").await,
        _ => scripts,
    }
}

/// Runs in a child: each task waits for the lock and acquires it once.
pub(crate) fn queue(url: &str, contender: Contender, name: &str, tasks: usize) {
    two_workers().block_on(async {
        with_client!(contender, url, client => {
            let lock = client.lock_named(name);
            ready_and_wait();
            let mut waiters = JoinSet::new();
            for _ in 0..tasks {
                let lock = lock.clone();
                waiters.spawn(async move {
                    let held = lock.acquire().await;
                    yield_now().await;
                    lock.release(held).await;
                });
            }
            report_to_parent("waiting");
            while let Some(ended) = waiters.join_next().await {
                ended.expect("no task fails");
            }
            // Stay alive until the parent has counted, because shutting down would add requests.
            report_to_parent("done");
            ready_and_wait();
        });
    });
}
