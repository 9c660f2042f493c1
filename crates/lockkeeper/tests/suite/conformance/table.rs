//! The table of the conformance cases: on which stores each runs, and in which lane.

use lockkeeper::Layout;
use lockkeeper::simulation::Flavour;
use lockkeeper_testkit::lanes::{Lane, Row, label};

use super::capability::Capability;
use super::case::{self, Body};
use crate::fixture::deployment::Topology;

/// How widely a case runs on real servers. It does not affect the models.
///
/// `Usual` is the default. Each other variant is explained at the method of [`StoreSet`] that chooses it.
#[derive(Clone, Copy)]
enum Reach {
    Core,
    Usual,
    SharedLayer,
    Timed,
    VirtualTime,
    Load,
}

/// The argument of `#[test(on = ..)]`. A case takes a [`StoreUnderTest`](super::StoreUnderTest), or a
/// [`Pair`](super::blocking::Pair) of keepers if it is not async.
#[derive(Clone, Copy)]
pub(crate) struct StoreSet {
    /// One list for each call of [`Self::needing`]. There are at most two: one for a whole file, and one for a case.
    needs: [&'static [Capability]; 2],
    layouts: &'static [Layout],
    reach: Reach,
    on_kubernetes: bool,
    /// See [`Self::only_on`]. `None` allows every store.
    filter: Option<fn(Topology) -> bool>,
}

impl StoreSet {
    /// For objects that have one layout.
    pub(crate) const ONE_LAYOUT: Self = Self {
        needs: [&[], &[]],
        layouts: &[Layout::Redisson],
        reach: Reach::Usual,
        on_kubernetes: false,
        filter: None,
    };

    pub(crate) const BOTH_LAYOUTS: Self = Self {
        layouts: &[Layout::Redisson, Layout::Plain],
        ..Self::ONE_LAYOUT
    };

    /// The case is skipped on a store that lacks one of these.
    pub(crate) const fn needing(self, needs: &'static [Capability]) -> Self {
        assert!(self.needs[1].is_empty(), "`needing` can be called at most twice");
        Self {
            needs: [needs, self.needs[0]],
            ..self
        }
    }

    /// A case that needs no mutex, so that it also runs on Kubernetes and its model.
    pub(crate) const fn and_kubernetes(mut self) -> Self {
        self.on_kubernetes = true;
        self
    }

    /// The case has rows only for the topologies that `filter` accepts, and none for the embedded engine.
    pub(crate) const fn only_on(mut self, filter: fn(Topology) -> bool) -> Self {
        self.filter = Some(filter);
        self
    }

    /// One of the few cases that together use every request of every store.
    pub(crate) const fn core(self) -> Self {
        self.with(Reach::Core)
    }

    /// A case about the layer that is the same for all stores, so that one real server is enough.
    pub(crate) const fn shared_layer(self) -> Self {
        self.with(Reach::SharedLayer)
    }

    /// One of the few cases that check a real expiry or renewal on each store.
    pub(crate) const fn timed(self) -> Self {
        self.with(Reach::Timed)
    }

    /// A case about time, which only the models can check exactly.
    pub(crate) const fn in_virtual_time(self) -> Self {
        self.with(Reach::VirtualTime)
    }

    /// A case with many callers, names or permits. On real servers, it runs only in the lane `long`.
    pub(crate) const fn load(self) -> Self {
        self.with(Reach::Load)
    }

    const fn with(self, reach: Reach) -> Self {
        Self { reach, ..self }
    }

    /// The lane of the case on a topology, if it runs there.
    fn lane(self, topology: Topology, layout: Layout) -> Option<Lane> {
        use Lane::{Long, Stores, Timed, Wire};
        use Topology::*;

        // Each arm gives the lane for four kinds of case. `None` means that this kind does not run there.
        let [core, usual, timed, load] = match (topology, layout) {
            (Kubernetes | KubernetesModel, _) if !self.on_kubernetes => return None,
            (Kubernetes, _) => [Some(Stores), Some(Stores), Some(Timed), None],

            // These models run every kind of case, but have no plain layout.
            (Model(_) | KubernetesModel, _) => return (layout == Layout::Redisson).then_some(Lane::Model),

            // Real servers. `Single` is one Redis server.
            (Single, Layout::Redisson) => [Some(Wire), Some(Wire), Some(Timed), Some(Long)],
            (Single, _) => [Some(Wire), Some(Long), Some(Timed), None],
            (Etcd | ZooKeeper | Postgres, Layout::Redisson) => [Some(Wire), Some(Stores), Some(Timed), Some(Long)],
            (PgBouncer, Layout::Redisson) => [Some(Wire), Some(Long), Some(Long), None],
            (Tls | Sentinel | Replicas | Cluster | Quorum | Managed(_), Layout::Redisson) => {
                [Some(Stores), Some(Long), Some(Long), None]
            }
            (Unix | TlsCluster | EtcdThree | ZooKeeperThree, Layout::Redisson) => [Some(Long), Some(Long), None, None],

            // Only the plain layout remains. Where a topology has it, the core cases run in it.
            _ if topology.lacks().contains(&Capability::PlainLayout) => [None; 4],
            _ => [Some(Long), None, None, None],
        };

        match self.reach {
            Reach::Core => core,
            Reach::Usual => usual,
            Reach::SharedLayer => usual.filter(|_| topology == Single),
            Reach::Timed => timed,
            Reach::Load => load,
            Reach::VirtualTime => None,
        }
    }

    /// The rows of `case`: one for each layout and each store on which it runs.
    pub(crate) fn rows<Style>(self, case: impl Body<Style> + Copy + Send + Sync + 'static) -> Vec<Row> {
        self.rows_of(std::sync::Arc::new(move |setting| case.run(setting)))
    }

    /// Each topology on which the case runs in this layout, with its lane. `None` stands for the embedded engine.
    fn places(self, layout: Layout) -> Vec<(Option<Topology>, Lane)> {
        let models = Flavour::ALL
            .map(Topology::Model)
            .into_iter()
            .chain([Topology::KubernetesModel]);

        let mut places = vec![(None, Lane::Model)];
        for topology in models.chain(Topology::ALL) {
            if let Some(lane) = self.lane(topology, layout) {
                // The basic build refuses the later lanes, so it never starts a server for which it has no driver.
                let earliest = if topology.is_built() { Lane::Model } else { Lane::Stores };
                places.push((Some(topology), lane.max(earliest)));
            }
        }

        if let Some(filter) = self.filter {
            places.retain(|(topology, _)| topology.is_some_and(filter));
        }
        places
    }

    fn rows_of(self, body: case::SharedBody) -> Vec<Row> {
        let mut rows = Vec::new();
        for &layout in self.layouts {
            for (topology, lane) in self.places(layout) {
                let mut name = topology.map_or_else(|| "embedded".to_owned(), Topology::name);
                if layout != Layout::Redisson {
                    name = format!("{name}_{}", label(&layout));
                }

                let body = body.clone();
                rows.push(Row::new(lane, name, move || {
                    case::run(topology, layout, &self.needs, &*body);
                }));
            }
        }
        rows
    }
}
