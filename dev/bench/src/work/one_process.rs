//! 32 tasks in one process contend for one lock, and yield once while they hold it.

use crate::contender::Contender::{PlainNoHandoff, RedissonNoHandoff, Rueidislock, Tokio};
use crate::contender::{LAYOUTS, LIBRARIES};
use crate::load::{Load, Names, Section};
use crate::report::Goal::{AtLeast, AtMost};
use crate::report::{Table, Unit};
use crate::runner::race;
use crate::stage::{Stage, two_workers};

pub(crate) fn measure(stage: &Stage) -> Table {
    let contenders = [LAYOUTS, LIBRARIES, &[RedissonNoHandoff, PlainNoHandoff, Tokio]].concat();
    let load = Load::new(32, Names::One, Section::Yield, stage.choose(500, 200));
    let rates = two_workers().block_on(race(stage, &contenders, 3, load));
    let waits = two_workers().block_on(race(stage, &contenders, 3, load.timed()));
    Table::of_figures(
        "32 tasks on one name",
        "The tasks are in one process, and each yields once inside the lock. The worst wait is measured in a \
         separate run, so that reading the clock does not lower the rate.",
        [
            rates
                .figure("pairs", Unit::PerSecond, |round| round.client.rate)
                .against(Rueidislock)
                .goal(LAYOUTS, AtLeast(240_000.0))
                .ratio_goal(LAYOUTS, AtLeast(0.2), Tokio),
            waits
                .figure("worst wait", Unit::Milliseconds, |round| round.client.worst_ms)
                .goal(LAYOUTS, AtMost(20.0)),
        ],
    )
}
