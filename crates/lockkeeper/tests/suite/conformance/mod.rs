//! Behaviour that all engines and layouts share. Each case is written once and runs on every stage.

mod barrier;
mod blocking;
mod counting_semaphore;
mod declared_permits;
mod deployment;
mod election;
mod fair;
mod fenced;
mod forced;
mod job_lock;
mod latch;
pub(crate) mod multi;
mod mutex;
mod numbers;
mod order;
mod ownership;
mod rwlock;
mod rwlock_fairness;
mod rwlock_reentry;
mod scan;
mod semaphore;
mod stage;
mod waiting;

use stage::Stage;

/// Runs each named case on every stage.
macro_rules! on_every_stage {
    ($($case:ident),* $(,)?) => {
        mod embedded_redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::embedded(lockkeeper::Layout::Redisson)).await; }
        )* }
        mod embedded_plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::embedded(lockkeeper::Layout::Plain)).await; }
        )* }
        mod redis_redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::redis(lockkeeper::Layout::Redisson).await).await; }
        )* }
        mod redis_plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::redis(lockkeeper::Layout::Plain).await).await; }
        )* }
    };
}
pub(crate) use on_every_stage;

/// Runs each named case over TLS, with sentinels, with confirming replicas, on a cluster, on etcd and on ZooKeeper.
///
/// The prefix `quorum:` adds a quorum, and `redis:` leaves out the last two. Each object lists only a few cases here.
/// `./test --topologies` and `./test --consensus` run all.
macro_rules! on_every_topology {
    (quorum: $($case:ident),* $(,)?) => {
        mod independent_masters {
            $crate::conformance::on_topology!(quorum, Quorum, $($case),*);
        }
        $crate::conformance::on_every_topology!($($case),*);
    };
    (redis: $($case:ident),* $(,)?) => {
        mod topologies {
            $crate::conformance::on_topology!(tls, Tls, $($case),*);
            $crate::conformance::on_topology!(sentinel, Sentinel, $($case),*);
            $crate::conformance::on_topology!(replicas, Replicas, $($case),*);
            $crate::conformance::on_topology!(cluster, Cluster, $($case),*);
        }
    };
    ($($case:ident),* $(,)?) => {
        mod sessions {
            $crate::conformance::on_topology!(etcd, Etcd, $($case),*);
            $crate::conformance::on_topology!(zookeeper, ZooKeeper, $($case),*);
        }
        $crate::conformance::on_every_topology!(redis: $($case),*);
    };
}
pub(crate) use on_every_topology;

macro_rules! on_topology {
    ($module:ident, $topology:ident, $($case:ident),*) => {
        mod $module { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                use $crate::conformance::{Stage, deployment::Topology};
                let stage = Stage::on(Topology::$topology, lockkeeper::Layout::Redisson).await;
                let Some(stage) = stage else { return };
                super::super::$case(stage).await;
            }
        )* }
    };
}
pub(crate) use on_topology;

/// Runs each named case on both engines, for objects that have one layout.
macro_rules! on_both_engines {
    ($($case:ident),* $(,)?) => {
        mod embedded { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::embedded(lockkeeper::Layout::Redisson)).await; }
        )* }
        mod redis { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(super::Stage::redis(lockkeeper::Layout::Redisson).await).await; }
        )* }
    };
}
pub(crate) use on_both_engines;
