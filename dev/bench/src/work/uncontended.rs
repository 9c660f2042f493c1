//! One task locks and unlocks without contention.

use crate::contender::Contender::{BarePlain, BareRedisson, BareSet, Plain, Redisson, Rslock};
use crate::contender::{LAYOUTS, LIBRARIES};
use crate::load::{Load, Names, Section};
use crate::report::Goal::{AtLeast, AtMost};
use crate::report::{Table, Unit};
use crate::runner::{connect, race};
use crate::shared_core::SharedCore;
use crate::stage::{Stage, one_thread, two_workers};

fn load(stage: &Stage) -> Load {
    Load::new(1, Names::One, Section::Empty, stage.choose(300, 100))
}

pub(crate) fn shared_core(stage: &Stage) -> Table {
    let contenders = [LAYOUTS, LIBRARIES, &[BareSet, BareRedisson, BarePlain]].concat();
    // A peer sizes its thread pools when it starts, so it must start with all cores.
    for library in stage.select(LIBRARIES) {
        one_thread().block_on(async { connect(stage, library).await.close().await });
    }
    let shared = SharedCore::confine([vec![std::process::id(), stage.server.pid()], stage.peers.idle_pids()].concat());
    let race = one_thread().block_on(race(stage, &contenders, 9, load(stage)));
    let cores = match shared {
        Some(_) => "Client and server share one core, so the rate shows the work of both.",
        None => "Client and server should share one core, but `taskset` is unavailable.",
    };
    Table::of_figures(
        "One task, one name",
        format!("One task locks and unlocks, in Rust on a single-threaded runtime. {cores}"),
        [
            race.figure("pairs", Unit::PerSecond, |round| round.client.rate)
                .against(BareSet)
                .ratio_goal(LAYOUTS, AtLeast(0.85), BareSet),
            race.figure("server time", Unit::Microseconds, |round| round.server.microseconds)
                .against(BareSet)
                .goal(&[Redisson], AtMost(10.0))
                .goal(&[Plain], AtMost(6.0)),
            race.figure("client time", Unit::Microseconds, |round| round.client.processor_us)
                .against(BareSet)
                .ratio_goal(LAYOUTS, AtMost(1.3), BareSet),
            race.figure("commands", Unit::Count, |round| round.server.commands),
            // Rounding hides the occasional request that belongs to no pair, such as reading the server's clock.
            race.figure("requests", Unit::Count, |round| {
                (round.server.requests * 10.0).round() / 10.0
            })
            .goal(LAYOUTS, AtMost(2.0)),
        ],
    )
}

pub(crate) fn latency(stage: &Stage) -> Table {
    let contenders = [Redisson, Plain, Rslock, BareSet, BareRedisson, BarePlain];
    let race = two_workers().block_on(race(stage, &contenders, 9, load(stage)));
    Table::of_figures(
        "One task, one name, all cores",
        "One task locks and unlocks while client and server may use any core. Much of the time goes to waking threads.",
        [race
            .figure("time of a pair", Unit::Microseconds, |round| 1e6 / round.client.rate)
            .against(BareSet)
            .ratio_goal(&[Redisson], AtMost(1.1), BareRedisson)
            .ratio_goal(&[Plain], AtMost(1.1), BarePlain)],
    )
}
