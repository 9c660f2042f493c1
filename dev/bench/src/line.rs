//! The workloads. To add one, add an entry to [`LINES`].

use std::time::Duration;

use crate::contender::Contender;
use crate::figure::Figure::{self, BytesLeft, LongestWait, Rate, Requests, ServerTime, Writes};
use crate::load::{Load, Names, Object, Section};
use crate::server::Store;

/// One workload, and what its rows in the tables show.
#[derive(Debug)]
pub(crate) struct Line {
    /// The name for `--only`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) stores: &'static [Store],
    /// What each process runs.
    pub(crate) load: Load,
    pub(crate) processes: usize,
    /// Whether the clients and the server share one core.
    pub(crate) shares_core: bool,
    /// The time added to each round trip.
    pub(crate) delay: Option<Duration>,
    /// A store's table leaves out the figures that its server does not report.
    pub(crate) figures: &'static [Figure],
}

const EVERY_STORE: &[Store] = &[Store::Redis, Store::Etcd, Store::ZooKeeper];

/// The values that most lines share.
const USUAL: Line = Line {
    name: "",
    title: "",
    stores: &[Store::Redis],
    load: Load::new(1, Names::One, Section::Empty),
    processes: 1,
    shares_core: false,
    delay: None,
    figures: &[Rate, LongestWait],
};

pub(crate) const LINES: &[Line] = &[
    Line {
        name: "one-core",
        title: "one task, one core",
        shares_core: true,
        figures: &[Rate, ServerTime],
        ..USUAL
    },
    Line {
        name: "network",
        title: "one task, 0.5 ms away",
        delay: Some(Duration::from_micros(500)),
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "one-task",
        title: "one task",
        stores: &[Store::Etcd, Store::ZooKeeper],
        figures: &[Rate, Requests],
        ..USUAL
    },
    Line {
        name: "many-names",
        title: "64 tasks on 64 names",
        stores: EVERY_STORE,
        load: Load::new(64, Names::PerTask, Section::Empty),
        figures: &[Rate, ServerTime, Writes],
        ..USUAL
    },
    Line {
        name: "new-names",
        title: "64 tasks, always new names",
        load: Load::new(64, Names::Fresh, Section::Empty),
        figures: &[Rate, ServerTime, BytesLeft],
        ..USUAL
    },
    Line {
        name: "one-name",
        title: "32 tasks on one name",
        stores: EVERY_STORE,
        load: Load::new(32, Names::One, Section::Yield),
        figures: &[Rate, LongestWait, Requests],
        ..USUAL
    },
    Line {
        name: "one-name-work",
        title: "32 tasks on one name, two round trips inside",
        load: Load::new(32, Names::One, Section::TwoRoundTrips),
        ..USUAL
    },
    Line {
        name: "four-processes",
        title: "4 processes × 8 tasks on one name",
        load: Load::new(8, Names::One, Section::Yield),
        processes: 4,
        ..USUAL
    },
    Line {
        name: "fair",
        title: "fair mutex, 32 tasks",
        load: Load {
            object: Object::FairMutex,
            ..Load::new(32, Names::One, Section::Yield)
        },
        figures: &[Rate, ServerTime],
        ..USUAL
    },
];

impl Line {
    /// Whether a contender takes part. Several JVMs would take minutes to warm up.
    pub(crate) fn admits(&self, contender: Contender) -> bool {
        contender.has(self.load.object) && (self.processes == 1 || !contender.needs_jvm())
    }
}
