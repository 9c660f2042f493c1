//! Measures the latency of a hand-off to a waiter in another process.

use std::time::Duration;

use lockkeeper_testkit::boot_time_ns;
use tokio::time::sleep;

use crate::client::{Client, Lock};
use crate::contender::{Contender, with_client};
use crate::load::count;
use crate::race::Race;
use crate::report::{Goal, Row, Table, Unit};
use crate::samples::Samples;
use crate::stage::{CHILD_TIMEOUT, Stage, two_workers};
use crate::work::{Role, baton, ready_and_wait, report_to_parent};

/// Here `BareSet` selects the baseline in [`baton`].
const CONTENDERS: [Contender; 4] = [
    Contender::BareSet,
    Contender::Rslock,
    Contender::Redisson,
    Contender::Plain,
];

/// How long each process holds the lock. It is long enough for the other one to start waiting.
pub(crate) const HOLD_TIME: Duration = Duration::from_millis(12);

/// Keeps a process from competing with the waiter that it has just released the lock to.
const PAUSE_AFTER_RELEASE: Duration = Duration::from_millis(1);

/// An acquire or release, timed on a clock that all processes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    at: u64,
    kind: Kind,
    process: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Released,
    Acquired,
}

pub(crate) fn measure(stage: &Stage) -> Table {
    let race = two_workers().block_on(Race::run(
        &stage.select(&CONTENDERS),
        stage.rounds(5),
        async |contender, round| handoffs(stage, contender, round).await,
    ));
    let medians = |contender| race.samples(contender, Samples::median);
    let floor = medians(Contender::BareSet);
    let mut rows = vec![Row::new(
        "bare driver, ownership in the published message",
        Unit::Microseconds,
        &floor,
    )];
    for contender in stage.select(&CONTENDERS[1..]) {
        let row = Row::new(contender.title(), Unit::Microseconds, &medians(contender));
        let row = row.ratio(medians(contender).relative_to(&floor), "baseline");
        rows.push(if contender == Contender::Rslock {
            row
        } else {
            row.ratio_goal(Goal::AtMost(1.2))
        });
    }
    Table {
        title: "Hand-off between two processes".to_owned(),
        note: "The time from calling unlock in one process until a waiter in another has the lock, as the median of \
               each round. The baseline is one script that sets the new owner and publishes it."
            .to_owned(),
        rows,
    }
}

/// The hand-off latencies of one round, in microseconds.
async fn handoffs(stage: &Stage, contender: Contender, round: u16) -> Samples {
    let url = stage.server.url();
    let name = format!("bench:pass:{}:{round}", contender.argument());
    // rslock polls about every 100 ms, so the full number of hand-offs would take too long.
    let turns = match contender {
        Contender::Rslock => stage.choose(12, 5),
        _ => stage.choose(60, 20),
    };
    let role = |place| match contender {
        Contender::BareSet => Role::Baton {
            url: url.clone(),
            name: name.clone(),
            place,
            turns,
        },
        _ => Role::Pass {
            url: url.clone(),
            contender,
            name: name.clone(),
            turns,
        },
    };
    let mut children = Stage::ready_children([role(0), role(1)]).await;
    for child in &mut children {
        child.write_line("go").expect("a child listens");
    }
    let mut events = Vec::new();
    for (process, child) in children.iter_mut().enumerate() {
        let output = child
            .line_starting_with("events", CHILD_TIMEOUT)
            .await
            .expect("a child ends its work");
        for pair in output.split_whitespace() {
            let (acquired, released) = pair.split_once('-').expect("two moments");
            for (kind, at) in [(Kind::Acquired, acquired), (Kind::Released, released)] {
                let at = at.parse().expect("a moment is a number");
                events.push(Event { at, kind, process });
            }
        }
        child.wait(CHILD_TIMEOUT).await.expect("a child ends");
    }
    between_processes(events)
}

/// The times between a release and the acquisition that follows it in the other process.
fn between_processes(mut events: Vec<Event>) -> Samples {
    events.sort_unstable();
    let mut samples = Samples::default();
    for pair in events.windows(2) {
        let [released, acquired] = pair else { continue };
        if released.kind == Kind::Released && acquired.kind == Kind::Acquired && released.process != acquired.process {
            samples.push(count(acquired.at - released.at) / 1e3);
        }
    }
    samples
}

/// Runs in a child: holds the lock `turns` times and reports the timestamps.
pub(crate) fn pass(url: &str, contender: Contender, name: &str, turns: u32) {
    two_workers().block_on(async {
        let events = with_client!(contender, url, client => {
            let lock = client.lock_named(name);
            ready_and_wait();
            tokio::spawn(async move {
                let mut events = String::new();
                for _ in 0..turns {
                    let held = lock.acquire().await;
                    let acquired = boot_time_ns();
                    sleep(HOLD_TIME).await;
                    let released = boot_time_ns();
                    lock.release(held).await;
                    events.push_str(&baton::turn(acquired, released));
                    sleep(PAUSE_AFTER_RELEASE).await;
                }
                events
            })
            .await
            .expect("no task fails")
        });
        report_to_parent(&format!("events{events}"));
    });
}

#[cfg(test)]
mod tests {
    use super::{Event, Kind, between_processes};

    #[test]
    fn only_what_passes_between_processes_counts() {
        let event = |at, kind, process| Event { at, kind, process };
        let samples = between_processes(vec![
            event(9_000, Kind::Acquired, 1),
            event(1_000, Kind::Acquired, 0),
            event(4_000, Kind::Released, 0),
            event(12_000, Kind::Released, 1),
            event(13_000, Kind::Acquired, 1),
        ]);
        assert_eq!((samples.smallest(), samples.largest()), (5.0, 5.0));
    }
}
