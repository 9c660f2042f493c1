//! What a seed chooses before its run starts: the deployment, the object, and the keepers.

use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;
use lockkeeper_redis_model::{Deployment, Release, ReplicaKind, Topology};

use crate::fixture::{Setup, ms, secs};

/// No fault begins after this time.
pub(crate) const LAST_FAULT: Duration = secs(50);

/// The faults end at this time, except for one that may last. No call begins afterwards.
pub(crate) const CALM: Duration = secs(60);

/// The holders unlock at this time at the latest.
pub(crate) const LAST_UNLOCK: Duration = secs(70);

/// The names that the keepers compete for. On a cluster, each is on another master at first.
pub(crate) const NAMES: [&str; 3] = ["b", "c", "a"];

/// The total of a semaphore.
pub(crate) const PERMITS: u32 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) setup: Setup,
    pub(crate) deployment: Deployment,
    pub(crate) confirmation: Confirmation,
    pub(crate) object: Object,
    pub(crate) names: &'static [&'static str],
    pub(crate) lease: Duration,
    /// The habits of each keeper, by its number.
    pub(crate) keepers: Vec<Habit>,
}

/// The URL's `replicas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Default,
    Off,
    Strict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    Mutex,
    PlainMutex,
    FairMutex,
    RedissonFencedMutex,
    RwLock,
    Semaphore,
    Election,
}

/// How a keeper is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    /// Short holds, one after another.
    Busy,
    /// Long holds, and now and then a call for a name of its own.
    Holder,
    /// Few calls, with long pauses.
    Idle,
    /// A name of its own for each call, and a short timeout, as in a web service.
    Hasty,
    /// It starts with the run, and makes its first call much later.
    Unused,
    /// Its process starts much later.
    Newcomer,
}

/// Draws from a seeded generator.
pub(crate) trait Chance {
    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T;
    fn one_in(&mut self, cases: u32) -> bool;
    fn millis(&mut self, range: RangeInclusive<u64>) -> Duration;
}

impl Chance for Rng {
    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.usize(..choices.len())].clone()
    }

    fn one_in(&mut self, cases: u32) -> bool {
        self.u32(..cases) == 0
    }

    fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        ms(self.u64(range))
    }
}

impl Scenario {
    pub(crate) fn random(chance: &mut Rng) -> Self {
        use Setup::{Cluster, Headless, HostName, Proxy, Quorum, Sentinel, SentinelService, Server};

        let setup = chance.one_of(&[
            Server,
            HostName,
            HostName,
            HostName,
            Headless,
            Headless,
            Proxy,
            Sentinel,
            Sentinel,
            SentinelService,
            Cluster,
            Cluster,
            Cluster,
            Quorum,
        ]);
        let replicas = match setup {
            Server | Quorum => 0,
            Cluster => chance.one_of(&[0, 1, 1, 1]),
            _ => chance.one_of(&[1, 1, 1, 2]),
        };
        let deployment = Deployment {
            release: chance.one_of(&[Release::Redis70, Release::Redis72, Release::Redis72]),
            uptime: if chance.one_in(4) {
                chance.millis(0..=40_000)
            } else {
                secs(86_400)
            },
            failover_timeout: secs(chance.one_of(&[180, 180, 30, 5])),
            backlog_ttl: secs(chance.one_of(&[3_600, 3_600, 3])),
            requires_full_coverage: chance.bool(),
            last_replica: match chance.u8(..6) {
                _ if setup.topology() != Topology::Sentinel || setup == Headless => ReplicaKind::Ordinary,
                0 => ReplicaKind::Hidden,
                1..=3 if replicas > 1 => ReplicaKind::Tool,
                _ => ReplicaKind::Ordinary,
            },
            ..Deployment::new(setup.topology(), replicas)
        };

        let habits = [
            Habit::Busy,
            Habit::Holder,
            Habit::Idle,
            Habit::Hasty,
            Habit::Hasty,
            Habit::Unused,
            Habit::Newcomer,
        ];
        let mut keepers = vec![Habit::Holder];
        keepers.extend((0..chance.usize(1..=3)).map(|_| chance.one_of(&habits)));
        Self {
            setup,
            deployment,
            confirmation: match chance.u8(..10) {
                0 if replicas > 0 => Confirmation::Off,
                1 if replicas > 0 => Confirmation::Strict,
                _ => Confirmation::Default,
            },
            object: Object::random(chance, setup),
            names: &NAMES[..chance.one_of(&[1, 1, 2, 3])],
            lease: secs(chance.one_of(&[30, 30, 30, 15, 6])),
            keepers,
        }
    }

    /// The parameters of each keeper's URL.
    pub(crate) fn parameters(&self) -> String {
        match self.confirmation {
            Confirmation::Default => String::new(),
            Confirmation::Off => "replicas=0".to_owned(),
            Confirmation::Strict => format!("replicas={}", self.deployment.replicas),
        }
    }
}

impl Object {
    fn random(chance: &mut Rng, setup: Setup) -> Self {
        if setup == Setup::Quorum || chance.bool() {
            return chance.one_of(&[Self::Mutex, Self::Mutex, Self::PlainMutex]);
        }
        chance.one_of(&[
            Self::FairMutex,
            Self::RedissonFencedMutex,
            Self::RwLock,
            Self::Semaphore,
            Self::Election,
        ])
    }
}
