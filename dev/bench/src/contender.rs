//! The lock libraries that are compared.

use clap::ValueEnum;

use crate::load::Object;
use crate::server::Deployment;

/// A lock library with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Contender {
    /// Lockkeeper with its defaults.
    Lockkeeper,
    /// Lockkeeper in the plain layout.
    Plain,
    /// Lockkeeper with a hand-off budget of 50 ms.
    LongBudget,
    /// Lockkeeper with `replicas=0`, which waits for no replica.
    #[value(name = "replicas-0")]
    ReplicasZero,
    /// The crate rslock.
    Rslock,
    /// The Java library Redisson.
    Redisson,
    /// The Go library redsync.
    Redsync,
    /// The Go library rueidislock.
    Rueidislock,
    /// PostgreSQL's advisory locks, held by a connection.
    Advisory,
    /// A row with a lease in PostgreSQL, which waiters poll.
    LeaseRow,
    /// The mutex of etcd's Go client.
    EtcdGo,
    /// The Java library Curator.
    Curator,
}

impl Contender {
    /// The contenders on a deployment, in the order of its table's columns.
    pub(crate) const fn on(deployment: Deployment) -> &'static [Self] {
        match deployment {
            Deployment::Redis => &[
                Self::Lockkeeper,
                Self::Plain,
                Self::Rslock,
                Self::Redisson,
                Self::Redsync,
                Self::Rueidislock,
            ],
            Deployment::Cluster => &[Self::Lockkeeper, Self::Plain, Self::Rslock, Self::Redisson],
            Deployment::Replicated => &[Self::Lockkeeper],
            Deployment::Sentinel | Deployment::DistantSentinel => {
                &[Self::Lockkeeper, Self::ReplicasZero, Self::Redisson]
            }
            Deployment::Quorum => &[Self::Lockkeeper, Self::Rslock],
            Deployment::ChecksSlots => &[Self::Lockkeeper, Self::Plain, Self::Rslock],
            Deployment::Postgres => &[Self::Lockkeeper, Self::LongBudget, Self::Advisory, Self::LeaseRow],
            Deployment::PostgresSlow => &[Self::Lockkeeper, Self::Advisory, Self::LeaseRow],
            // An advisory lock would stay with a connection that the pooler gives to others.
            Deployment::PgBouncer => &[Self::Lockkeeper, Self::LeaseRow],
            Deployment::Etcd | Deployment::EtcdThree => &[Self::Lockkeeper, Self::EtcdGo],
            Deployment::ZooKeeper | Deployment::ZooKeeperThree => &[Self::Lockkeeper, Self::Curator],
        }
    }

    /// The heading of its column.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Lockkeeper => "Lockkeeper",
            Self::Plain => "plain layout",
            Self::LongBudget => "budget of 50 ms",
            Self::ReplicasZero => "`replicas=0`",
            Self::Rslock => "rslock",
            Self::Redisson => "Redisson",
            Self::Redsync => "redsync",
            Self::Rueidislock => "rueidislock",
            Self::Advisory => "advisory lock",
            Self::LeaseRow => "lease row",
            Self::EtcdGo => "Go client",
            Self::Curator => "Curator",
        }
    }

    /// The name on command lines.
    pub(crate) fn argument(self) -> String {
        let value = self.to_possible_value().expect("no contender is hidden");
        value.get_name().to_owned()
    }

    pub(crate) const fn is_ours(self) -> bool {
        matches!(
            self,
            Self::Lockkeeper | Self::Plain | Self::LongBudget | Self::ReplicasZero
        )
    }

    /// Whether it is Lockkeeper with every object, and so takes part in every line of its deployments.
    pub(crate) const fn runs_every_line(self) -> bool {
        matches!(self, Self::Lockkeeper | Self::ReplicasZero)
    }

    pub(crate) const fn is_in_rust(self) -> bool {
        self.is_ours() || matches!(self, Self::Rslock | Self::Advisory | Self::LeaseRow)
    }

    pub(crate) const fn needs_jvm(self) -> bool {
        matches!(self, Self::Redisson | Self::Curator)
    }

    /// Whether its worker offers this kind of lock.
    pub(crate) const fn has(self, object: Object) -> bool {
        match object {
            Object::Mutex => true,
            Object::DroppedMutex => self.is_ours() || matches!(self, Self::Rslock),
            Object::FairMutex
            | Object::SmallSemaphore
            | Object::CountingSemaphore
            | Object::TwoOfTen
            | Object::ReadLock
            | Object::WriteLock
            | Object::OneReader
            | Object::MostlyRead
            | Object::Latch => self.runs_every_line() || matches!(self, Self::Redisson),
            Object::DetachedMutex | Object::CoveredExtension | Object::LongerExtension | Object::ResumedMutex => {
                matches!(self, Self::Lockkeeper)
            }
            Object::BlockingMutex | Object::TenMutexes | Object::Barrier => self.runs_every_line(),
            Object::Semaphore => self.runs_every_line() || matches!(self, Self::Redisson | Self::Curator),
        }
    }
}
