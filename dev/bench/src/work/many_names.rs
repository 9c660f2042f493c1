//! 64 tasks lock different names, so none of them waits.

use crate::contender::Contender::{self, BarePlain, BareRedisson, BareSet, Plain, Redisson, Rslock};
use crate::contender::{LAYOUTS, LIBRARIES};
use crate::load::{Load, Names, Section};
use crate::report::Goal::{AtLeast, AtMost};
use crate::report::{Figure, Table, Unit};
use crate::runner::race;
use crate::stage::{Stage, two_workers};

const TASKS: usize = 64;

pub(crate) fn kept_handles(stage: &Stage) -> Table {
    let [rate, client, server] = figures(stage, &[BareRedisson, BarePlain], 9, Names::PerTask, Section::Empty);
    Table::of_figures(
        "64 tasks on 64 names",
        "Each task locks and unlocks a name of its own, with nothing inside the lock.",
        [
            rate.ratio_goal(&[Redisson], AtLeast(0.75), Rslock)
                .ratio_goal(&[Plain], AtLeast(1.0), Rslock)
                .ratio_goal(&[Redisson], AtLeast(0.85), BareRedisson)
                .ratio_goal(&[Plain], AtLeast(0.85), BarePlain),
            client.ratio_goal(LAYOUTS, AtMost(1.3), BareSet),
            server,
        ],
    )
}

pub(crate) fn fresh_names(stage: &Stage) -> Table {
    Table::of_figures(
        "64 tasks, a new name for every lock",
        "Each pair makes a handle for a name that was never locked before, as a service does that locks order ids.",
        figures(stage, &[], 5, Names::Fresh, Section::Empty),
    )
}

pub(crate) fn with_work(stage: &Stage) -> Table {
    let [rate, ..] = figures(stage, &[], 5, Names::PerTask, Section::TwoRoundTrips);
    Table::of_figures(
        "64 tasks on 64 names, two round trips inside",
        "Each task reads and writes a counter on the same server while it holds its lock.",
        [rate],
    )
}

/// Returns the rate, the client's time and the server's time.
fn figures(stage: &Stage, also: &[Contender], rounds: u16, names: Names, section: Section) -> [Figure; 3] {
    let contenders = [LAYOUTS, LIBRARIES, &[BareSet], also].concat();
    let load = Load::new(TASKS, names, section, stage.choose(400, 200));
    let race = two_workers().block_on(race(stage, &contenders, rounds, load));
    [
        race.figure("pairs", Unit::PerSecond, |round| round.client.rate)
            .against(Rslock),
        race.figure("client time", Unit::Microseconds, |round| round.client.processor_us)
            .against(BareSet),
        race.figure("server time", Unit::Microseconds, |round| round.server.microseconds)
            .against(BareSet),
    ]
}
