//! Runs one case on one stage.

use std::fmt;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lockkeeper::Layout;
use tokio::runtime::{Builder, Runtime};

use super::Stage;
use super::blocking::Pair;
use super::capability::Capability;
use crate::fixture::deployment::Topology;

/// The function of a case. `Style` tells the async ones from the blocking ones.
pub(crate) trait Body<Style> {
    fn run(self, stage: Stage, runtime: &Runtime);
}

impl<F: FnOnce(Stage) -> R, R: Future<Output = ()>> Body<Stage> for F {
    fn run(self, stage: Stage, runtime: &Runtime) {
        // Boxed, so that tokio's code is compiled once for all cases.
        let case: LocalBoxFuture<'_, ()> = self(stage).boxed_local();
        runtime.block_on(case);
    }
}

impl<F: FnOnce(&Pair)> Body<Pair> for F {
    fn run(self, stage: Stage, _: &Runtime) {
        self(&Pair::on(stage));
    }
}

/// Runs `body` on a topology, or without one on the embedded engine. Skips it if the stage lacks what it `needs`.
pub(crate) fn run(topology: Option<Topology>, layout: Layout, needs: &[&[Capability]], body: fn(Stage, &Runtime)) {
    let mut needs = needs.concat();
    needs.extend((layout == Layout::Plain).then_some(Capability::PlainLayout));
    if let Some(topology) = topology {
        if let Some(lacked) = needs.iter().find(|need| topology.lacks().contains(need)) {
            return skip(format_args!("{topology:?} lacks {lacked:?}"));
        }
        if !topology.is_possible() {
            assert_ne!(topology, Topology::chosen(), "the server program cannot be run so");
            return skip(format_args!("the server program cannot be run as {topology:?}"));
        }
    }
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    body(runtime.block_on(Stage::on(topology, layout)), &runtime);
}

fn skip(reason: fmt::Arguments<'_>) {
    println!("skipped: {reason}");
}
