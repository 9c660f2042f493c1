//! Runs one conformance case on one `StoreUnderTest`, which is a store or a model of one.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lockkeeper::Layout;
use lockkeeper_testkit::lanes;
use tokio::runtime::Runtime;

use super::StoreUnderTest;
use super::blocking::Pair;
use super::capability::Capability;
use crate::fixture::deployment::Topology;

/// Where a case runs.
#[derive(Clone, Copy)]
pub(crate) struct Setting {
    topology: Option<Topology>,
    layout: Layout,
    in_virtual_time: bool,
}

impl Setting {
    fn prepare(self) -> (Runtime, StoreUnderTest) {
        let kind = if self.in_virtual_time {
            lanes::Runtime::Paused
        } else {
            lanes::Runtime::MultiThread
        };

        let runtime = kind.build();
        let store = runtime.block_on(StoreUnderTest::on(self.topology, self.layout));
        (runtime, store)
    }
}

/// The function of a case. `Style` tells the async ones from the blocking ones.
pub(crate) trait Body<Style> {
    fn run(self, setting: Setting);
}

impl<F: FnOnce(StoreUnderTest) -> R, R: Future<Output = ()>> Body<StoreUnderTest> for F {
    fn run(self, setting: Setting) {
        let (runtime, store) = setting.prepare();
        // Boxed, so that tokio's code is compiled once for all cases.
        let case: LocalBoxFuture<'_, ()> = self(store).boxed_local();
        runtime.block_on(case);
    }
}

impl<F: FnOnce(&Pair)> Body<Pair> for F {
    fn run(self, mut setting: Setting) {
        setting.in_virtual_time = false;
        let (runtime, store) = setting.prepare();
        self(&Pair::on(store, &runtime));
    }
}

pub(super) type SharedBody = Arc<dyn Fn(Setting) + Send + Sync>;

/// Runs `body` on a topology, or without one on the embedded engine. Skips it if the store lacks what it `needs`.
pub(crate) fn run(topology: Option<Topology>, layout: Layout, needs: &[&[Capability]], body: &dyn Fn(Setting)) {
    let mut needs = needs.concat();
    if layout == Layout::Plain {
        needs.push(Capability::PlainLayout);
    }

    if let Some(topology) = topology {
        if let Some(lacked) = needs.iter().find(|need| topology.lacks().contains(need)) {
            return lanes::skip(format!("not offered by {}: {lacked:?}", topology.name()));
        }
        #[cfg(feature = "__full-tests")]
        lockkeeper_testkit::needs!(topology);
    }

    let is_model = matches!(topology, None | Some(Topology::Model(_) | Topology::KubernetesModel));
    let in_virtual_time = is_model && !needs.contains(&Capability::RealTime);

    // A case in virtual time then does the same in every run.
    let _seeded = in_virtual_time.then(|| lockkeeper::simulation::seed(1));
    body(Setting {
        topology,
        layout,
        in_virtual_time,
    });
}
