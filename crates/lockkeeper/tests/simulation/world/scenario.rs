//! What a run consists of: a store, an object, clients, and a plan of faults.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lockkeeper::Keeper;
use lockkeeper::simulation::{RedisDefect, SessionDefect};

use super::checker::Violation;
use super::plan::Plan;
use super::turn::Turn;

/// The lease of every hold, and the timeout of every session.
pub(crate) const LEASE: Duration = Duration::from_secs(3);

/// The lease to which holders extend their holds.
pub(crate) const EXTENDED_LEASE: Duration = LEASE.saturating_mul(2);

pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The permits of each semaphore.
pub(crate) const PERMITS: u32 = 3;

/// A time that no run reaches.
pub(crate) const NEVER: Duration = Duration::from_secs(100_000);

pub(crate) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// One of `values`, at random.
pub(crate) fn one_of<T, const N: usize>(values: [T; N]) -> T {
    fastrand::choice(values).unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Store {
    Redis,
    Quorum,
    Etcd,
    ZooKeeper,
    Postgres,
}

impl Store {
    pub(crate) const ALL: [Self; 5] = [Self::Redis, Self::Quorum, Self::Etcd, Self::ZooKeeper, Self::Postgres];
}

/// A planted fault of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    Redis(RedisDefect),
    Session(SessionDefect),
}

/// What the clients of a run contend for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    Mutex,
    PlainMutex,
    RedissonFencedMutex,
    FairMutex,
    RwLock,
    Election,
    Semaphore,
    CountingSemaphore,
    /// Overlapping sets of three mutexes, and each of them alone.
    MultiMutex,
    /// Overlapping sets whose members differ in kind or layout.
    AllOf,
    AnyOf,
    Latch,
    Barrier,
}

impl Object {
    pub(crate) const ALL: [Self; 13] = [
        Self::Mutex,
        Self::PlainMutex,
        Self::RedissonFencedMutex,
        Self::FairMutex,
        Self::RwLock,
        Self::Election,
        Self::Semaphore,
        Self::CountingSemaphore,
        Self::MultiMutex,
        Self::AllOf,
        Self::AnyOf,
        Self::Latch,
        Self::Barrier,
    ];

    pub(crate) const fn can_be_extended(self) -> bool {
        !matches!(self, Self::CountingSemaphore | Self::Latch | Self::Barrier)
    }

    pub(crate) fn can_be_detached_on(self, store: Store) -> bool {
        let is_mutex = matches!(
            self,
            Self::Mutex | Self::PlainMutex | Self::RedissonFencedMutex | Self::FairMutex
        );
        is_mutex && store != Store::ZooKeeper
    }

    pub(crate) const fn is_supported_on(self, store: Store) -> bool {
        match store {
            Store::Redis => true,
            Store::Quorum => matches!(
                self,
                Self::Mutex | Self::PlainMutex | Self::MultiMutex | Self::AllOf | Self::AnyOf
            ),
            Store::Etcd | Store::ZooKeeper | Store::Postgres => !matches!(
                self,
                Self::PlainMutex | Self::RedissonFencedMutex | Self::CountingSemaphore
            ),
        }
    }
}

/// A planted fault: something that a client does again and again, unknown to the checks.
pub(crate) type Meddler = fn(&Keeper) -> LocalBoxFuture<'_, ()>;

/// Chooses a turn by the client, the caller within that client, and the number of the turn. `None` ends the caller.
type Script = fn(usize, usize, usize) -> Option<Turn>;

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) store: Store,
    pub(crate) object: Object,
    pub(crate) plan: Plan,
    pub(crate) clients: usize,
    pub(crate) callers_per_client: usize,
    /// Without a script, turns are random. They go on until every caller has been served after the last fault.
    pub(crate) script: Option<Script>,
    /// The one-way latencies of the clients. The list repeats if it is too short.
    pub(crate) latencies: Vec<Duration>,
    /// The longest random delay of a request. A long one lets other processes in between the requests of one step.
    pub(crate) max_jitter_ms: u64,
    /// The time of the hand-off budget, if it is not the default.
    pub(crate) handoff_time: Option<Duration>,
    pub(crate) defect: Option<Defect>,
    pub(crate) meddler: Option<Meddler>,
    /// A violation that does not end the run. It would hide the later one that a planted bug is meant to show.
    pub(crate) tolerated: Option<Violation>,
}

impl Scenario {
    /// Three clients with two callers each, and no faults.
    pub(crate) fn new(store: Store, object: Object) -> Self {
        Self {
            store,
            object,
            plan: Plan::default(),
            clients: 3,
            callers_per_client: 2,
            script: None,
            latencies: vec![ms(1)],
            max_jitter_ms: 1,
            handoff_time: None,
            defect: None,
            meddler: None,
            tolerated: None,
        }
    }

    /// Whether a round trip takes so long that a short wait reports it as an outage.
    pub(crate) fn is_distant(&self) -> bool {
        self.latencies.iter().any(|latency| *latency >= ms(125))
    }

    /// The factor for the response timeout and the bound of progress, which must cover many round trips.
    pub(crate) fn slowness(&self) -> u32 {
        if self.is_distant() { 4 } else { 1 }
    }

    /// Callers that often find the object free, and so meet in the middle of each other's steps instead of in a queue.
    pub(crate) fn interleaved(store: Store, object: Object) -> Self {
        Self {
            clients: 2,
            callers_per_client: 1,
            script: Some(|_, _, number| (number < 20).then(Turn::occasional)),
            latencies: vec![ms(10), ms(1)],
            max_jitter_ms: 25,
            ..Self::new(store, object)
        }
    }

    /// Holders whose extensions race with their other requests, with or without faults.
    pub(crate) fn extending(store: Store, object: Object) -> Self {
        Self {
            plan: one_of([Plan::default(), Plan::random(store, object)]),
            script: Some(|_, _, number| (number < 8).then(Turn::extending)),
            ..Self::interleaved(store, object)
        }
    }

    /// Holders that mostly detach.
    pub(crate) fn detaching(store: Store, object: Object) -> Self {
        Self {
            script: Some(|_, _, number| (number < 6).then(Turn::detaching)),
            ..Self::random(store, object)
        }
    }

    pub(crate) fn random(store: Store, object: Object) -> Self {
        let max_latency = one_of([1, 1, 3, 8]);
        let mut scenario = Self {
            clients: fastrand::usize(2..=4),
            callers_per_client: fastrand::usize(1..=3),
            latencies: (0..4).map(|_| ms(fastrand::u64(1..=max_latency))).collect(),
            max_jitter_ms: one_of([1, 1, 25]),
            handoff_time: one_of([None, Some(ms(8))]),
            ..Self::new(store, object)
        };

        if fastrand::u8(..10) > 0 {
            scenario.plan = Plan::random(store, object);
        }
        scenario
    }
}
