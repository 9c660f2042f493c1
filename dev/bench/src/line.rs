//! The benchmark's workloads, each described by a [`Line`]. To add one, add an entry to [`LINES`].
//!
//! Those that compare each object on Redis with its peer are in [`objects`](crate::objects).

use std::time::Duration;

use crate::contender::Contender;
use crate::figure::Figure::{self, BytesLeft, KeysLeft, LongestWait, Rate, Requests, ServerTime, Writes};
use crate::load::{Load, Names, Object, Section};
use crate::server::Deployment::{
    self, ChecksSlots, Cluster, Etcd, EtcdThree, PgBouncer, Postgres, PostgresSlow, Redis, ZooKeeper, ZooKeeperThree,
};

/// One workload, and what its rows in the tables show.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line {
    /// The name for `--only`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) deployments: &'static [Deployment],
    /// What each process runs.
    pub(crate) load: Load,
    pub(crate) processes: usize,
    /// The most clients in each process. The tasks are spread evenly over them.
    pub(crate) max_clients: u32,
    /// The only contenders beside Lockkeeper. `None` admits all that have the object.
    pub(crate) peers: Option<&'static [Contender]>,
    /// If there are any, the line runs with each of these numbers of tasks, and shows Lockkeeper's growth.
    pub(crate) sizes: &'static [u32],
    /// How many times as long as `--turn` its turns are.
    pub(crate) turn_factor: u32,
    /// Whether the clients and the server share one core.
    pub(crate) shares_core: bool,
    /// The time added to each round trip.
    pub(crate) delay: Option<Duration>,
    /// A store's table leaves out the figures that its server does not report.
    pub(crate) figures: &'static [Figure],
}

const SINGLE_SERVERS: &[Deployment] = &[Redis, Etcd, ZooKeeper];
const ROUND_TRIP: Option<Duration> = Some(Duration::from_micros(500));

/// The values that most lines share.
pub(crate) const USUAL: Line = Line {
    name: "",
    title: "",
    deployments: &[Redis],
    load: Load::new(1, Names::One, Section::Empty),
    processes: 1,
    max_clients: 1,
    peers: None,
    sizes: &[],
    turn_factor: 1,
    shares_core: false,
    delay: None,
    figures: &[Rate, LongestWait],
};

pub(crate) const MANY_NAMES: Load = Load::new(64, Names::PerTask, Section::Empty);
pub(crate) const NEW_NAMES: Load = Load::new(64, Names::Fresh, Section::Empty);
const ONE_NAME: Load = Load::new(32, Names::One, Section::Yield);

/// Their turns are longer, because they have few pairs in a second.
const EIGHT_PROCESSES: Line = Line {
    deployments: &[Redis, Postgres, EtcdThree, ZooKeeperThree],
    processes: 8,
    turn_factor: 2,
    ..USUAL
};

/// The usual use of a lock on PostgreSQL. Holds of this length get no local hand-off with the default budget.
const TRANSACTIONS: Line = Line {
    deployments: &[Postgres],
    turn_factor: 2,
    ..USUAL
};

pub(crate) const LINES: &[Line] = &[
    Line {
        name: "work-and-pause",
        title: "8 processes on one name, 5 ms of work, pauses of 40 ms",
        load: Load::new(1, Names::One, Section::WorkThenPause),
        ..EIGHT_PROCESSES
    },
    Line {
        name: "work",
        title: "8 processes on one name, 5 ms of work, no pauses",
        load: Load::new(1, Names::One, Section::Work),
        ..EIGHT_PROCESSES
    },
    Line {
        name: "far-work",
        title: "0.5 ms away: 8 processes on one name, 5 ms of work, no pauses",
        deployments: &[Redis],
        load: Load::new(1, Names::One, Section::Work),
        delay: ROUND_TRIP,
        ..EIGHT_PROCESSES
    },
    Line {
        name: "no-work",
        title: "8 processes on one name, no work, no pauses",
        deployments: &[Redis],
        ..EIGHT_PROCESSES
    },
    Line {
        name: "one-core",
        title: "one task, one core",
        shares_core: true,
        figures: &[Rate, ServerTime],
        ..USUAL
    },
    Line {
        name: "one-core-dropped",
        title: "one task, one core, guard dropped",
        load: USUAL.load.dropping(),
        shares_core: true,
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "one-task",
        title: "one task",
        deployments: &[
            Postgres,
            PgBouncer,
            PostgresSlow,
            Etcd,
            EtcdThree,
            ZooKeeper,
            ZooKeeperThree,
        ],
        figures: &[Rate, ServerTime, Requests],
        ..USUAL
    },
    Line {
        name: "many-names",
        title: "64 tasks on 64 names",
        deployments: &[Redis, Cluster, ChecksSlots, Postgres, PgBouncer, Etcd, ZooKeeper],
        load: MANY_NAMES,
        figures: &[Rate, ServerTime, Writes],
        ..USUAL
    },
    Line {
        name: "many-names-dropped",
        title: "64 tasks on 64 names, guards dropped",
        load: MANY_NAMES.dropping(),
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "new-names",
        title: "64 tasks, always new names",
        deployments: &[
            Redis,
            Cluster,
            ChecksSlots,
            Postgres,
            Etcd,
            EtcdThree,
            ZooKeeper,
            ZooKeeperThree,
        ],
        load: NEW_NAMES,
        figures: &[Rate, ServerTime, Writes, KeysLeft, BytesLeft],
        ..USUAL
    },
    Line {
        name: "new-names-dropped",
        title: "64 tasks, always new names, guards dropped",
        load: NEW_NAMES.dropping(),
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "one-name",
        title: "32 tasks on one name",
        deployments: &[Redis, Postgres, Etcd, EtcdThree, ZooKeeper, ZooKeeperThree],
        load: ONE_NAME,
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
        name: "transactions",
        title: "60 tasks on one name, a transaction of 3 to 7 ms inside",
        load: Load::new(60, Names::One, Section::Transaction),
        ..TRANSACTIONS
    },
    Line {
        name: "spread-transactions",
        title: "the same in 6 processes × 10 tasks",
        load: Load::new(10, Names::One, Section::Transaction),
        processes: 6,
        ..TRANSACTIONS
    },
    Line {
        name: "four-processes",
        title: "4 processes × 8 tasks on one name",
        deployments: &[Redis, Etcd],
        load: Load { tasks: 8, ..ONE_NAME },
        processes: 4,
        ..USUAL
    },
    Line {
        name: "4-keepers",
        title: "4 processes on one name",
        deployments: &[Postgres, PgBouncer],
        processes: 4,
        ..USUAL
    },
    Line {
        name: "8-keepers",
        title: "8 processes on one name",
        deployments: &[PostgresSlow],
        processes: 8,
        ..USUAL
    },
    Line {
        name: "32-keepers",
        title: "32 processes on one name",
        deployments: &[Postgres, PgBouncer],
        processes: 32,
        ..USUAL
    },
    Line {
        name: "64-keepers",
        title: "64 processes on 64 names",
        deployments: &[Postgres],
        load: Load::new(1, Names::PerTask, Section::Empty),
        processes: 64,
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "fair",
        title: "fair mutex, 32 tasks",
        load: Load {
            object: Object::FairMutex,
            ..ONE_NAME
        },
        figures: &[Rate, ServerTime],
        ..USUAL
    },
    Line {
        name: "semaphore",
        title: "256 tasks, 128 permits held for 20 ms",
        deployments: SINGLE_SERVERS,
        load: Load {
            object: Object::Semaphore,
            ..Load::new(256, Names::One, Section::Sleep)
        },
        figures: &[Rate, ServerTime, Requests],
        ..USUAL
    },
    Line {
        name: "far-one-task",
        title: "0.5 ms away: one task",
        deployments: &[Redis, Postgres, Etcd, ZooKeeper],
        delay: ROUND_TRIP,
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "far-dropped",
        title: "0.5 ms away: one task, new names, guard dropped",
        load: Load { tasks: 1, ..NEW_NAMES }.dropping(),
        delay: ROUND_TRIP,
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "far-ten-names",
        title: "0.5 ms away: one task, ten names at once",
        deployments: &[Redis, Postgres, Etcd, ZooKeeper],
        load: Load {
            object: Object::TenMutexes,
            ..USUAL.load
        },
        delay: ROUND_TRIP,
        figures: &[Rate, Requests],
        ..USUAL
    },
    Line {
        name: "far-new-names",
        title: "0.5 ms away: 64 tasks, always new names",
        deployments: SINGLE_SERVERS,
        load: NEW_NAMES,
        delay: ROUND_TRIP,
        figures: &[Rate],
        ..USUAL
    },
    Line {
        name: "far-one-name",
        title: "0.5 ms away: 32 tasks on one name",
        deployments: SINGLE_SERVERS,
        load: ONE_NAME,
        delay: ROUND_TRIP,
        ..USUAL
    },
];

impl Line {
    /// The clients in each process.
    pub(crate) fn clients(&self) -> u32 {
        self.max_clients.min(self.load.tasks)
    }

    /// Whether a contender takes part.
    pub(crate) fn admits(&self, contender: Contender) -> bool {
        let is_invited = contender.runs_every_line() || self.peers.is_none_or(|peers| peers.contains(&contender));
        is_invited && contender.has(self.load.object)
    }

    /// The line as this contender runs it. A Java library gets one JVM, with a client in place of each process.
    ///
    /// Several JVMs on two cores would stay below their full speed for many minutes.
    pub(crate) fn arranged_for(&self, contender: Contender) -> Self {
        if !contender.needs_jvm() {
            return *self;
        }

        let processes = u32::try_from(self.processes).expect("a line has few processes");
        Self {
            processes: 1,
            max_clients: self.clients() * processes,
            load: Load {
                tasks: self.load.tasks * processes,
                ..self.load
            },
            ..*self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Contender, LINES};

    #[test]
    fn one_jvm_has_as_many_clients_and_tasks_as_all_processes_of_another_library() {
        let line = LINES.iter().find(|line| line.name == "four-processes").unwrap();
        let shape_for = |contender| {
            let line = line.arranged_for(contender);
            (line.processes, line.clients(), line.load.tasks)
        };

        assert_eq!(shape_for(Contender::Rslock), (4, 1, 8));
        assert_eq!(shape_for(Contender::Redisson), (1, 4, 32));
    }
}
