//! Tasks of one process contend for a fair mutex. The cost of a pair should not depend on their number.

use crate::contender::Contender::{Fair, JavaFair};
use crate::load::{Load, Names, Section};
use crate::report::Goal::AtMost;
use crate::report::{Table, Unit};
use crate::runner::race;
use crate::stage::{Stage, two_workers};

pub(crate) fn short(stage: &Stage) -> Table {
    measure(stage, 32, 5, stage.choose(600, 300))
}

pub(crate) fn long(stage: &Stage) -> Table {
    measure(stage, 1_000, 1, stage.choose(4_000, 1_500))
}

fn measure(stage: &Stage, tasks: u16, rounds: u16, milliseconds: u64) -> Table {
    let load = Load::new(tasks.into(), Names::One, Section::Yield, milliseconds);
    let race = two_workers().block_on(race(stage, &[Fair, JavaFair], rounds, load));
    Table::of_figures(
        format!("Fair mutex, {} waiters", Unit::Count.show(tasks.into())),
        "Each task of one process enqueues again as soon as it has unlocked. The costs include filling and \
         draining the queue.",
        [
            race.figure("pairs", Unit::PerSecond, |round| round.client.rate)
                .against(JavaFair),
            race.figure("server time", Unit::Microseconds, |round| round.server.microseconds)
                .against(JavaFair)
                .goal(&[Fair], AtMost(40.0)),
            race.figure("commands", Unit::Count, |round| round.server.commands)
                .goal(&[Fair], AtMost(20.0)),
            race.figure("requests", Unit::Count, |round| round.server.requests),
        ],
    )
}
