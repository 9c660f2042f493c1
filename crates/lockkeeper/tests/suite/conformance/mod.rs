//! Behaviour that all engines and layouts share. Each case is written once and runs on every stage.
//!
//! On the embedded engine the cases run in virtual time, so they measure and wait by tokio's clock.

mod any;
mod barrier;
mod barrier_breaking;
mod blocking;
pub(crate) mod capability;
mod case;
mod counting_semaphore;
mod crowds;
mod declared_permits;
mod dropped;
mod election;
mod extremes;
mod fair;
mod fenced;
mod forced;
mod job_lock;
mod latch;
pub(crate) mod multi;
mod multi_keepers;
mod multi_leases;
mod mutex;
mod numbers;
mod order;
mod ownership;
mod rwlock;
mod rwlock_conversion;
mod rwlock_fairness;
mod rwlock_reentry;
mod scan;
mod semaphore;
mod semaphore_counts;
mod thousands;
mod waiting;

use lockkeeper::{Error, LossReason};

use crate::fixture::Stage;

/// The error for a hold that was removed on the server.
const GONE: Error = Error::Lost(LossReason::GoneOnServer);

/// Runs each named case on the embedded engine and on Redis in both layouts, and on each store with sessions.
///
/// A case takes a [`Stage`], or a [`blocking::Pair`] if it is not async. `#[needs(..)]` before a case names the
/// [capabilities](capability::Capability) without which it is skipped. `#![needs(..)]` does that for the whole list.
macro_rules! on_every_stage {
    ($($list:tt)*) => {
        $crate::conformance::declare!([
            embedded_redisson: None, Redisson;
            embedded_plain: None, Plain;
            redis_redisson: Some($crate::fixture::deployment::Topology::chosen()), Redisson;
            redis_plain: Some($crate::fixture::deployment::Topology::chosen()), Plain;
        ] $($list)*);
    };
}
pub(crate) use on_every_stage;

/// Like [`on_every_stage`], for objects that have one layout.
macro_rules! on_both_engines {
    ($($list:tt)*) => {
        $crate::conformance::declare!([
            embedded: None, Redisson;
            redis: Some($crate::fixture::deployment::Topology::chosen()), Redisson;
        ] $($list)*);
    };
}
pub(crate) use on_both_engines;

/// Also runs some of those cases over TLS, with sentinels, with confirming replicas, on a cluster and on the
/// stand-ins for rented Redis.
///
/// The prefix `quorum:` adds a quorum. Each object lists only a few cases here, and `./test --topologies` runs all.
macro_rules! on_every_topology {
    (quorum: $($case:ident),* $(,)?) => {
        mod independent_masters {
            use super::cases;
            $crate::conformance::on_topology!(quorum, Quorum, $($case),*);
        }
        $crate::conformance::on_every_topology!($($case),*);
    };
    ($($case:ident),* $(,)?) => {
        mod topologies {
            use super::cases;
            $crate::conformance::on_topology!(tls, Tls, $($case),*);
            $crate::conformance::on_topology!(sentinel, Sentinel, $($case),*);
            $crate::conformance::on_topology!(replicas, Replicas, $($case),*);
            $crate::conformance::on_topology!(cluster, Cluster, $($case),*);
            $crate::conformance::on_topology!(checks_slots, CHECKS_SLOTS, $($case),*);
            $crate::conformance::on_topology!(sharding_proxy, SHARDING_PROXY, $($case),*);
            $crate::conformance::on_topology!(renamed, RENAMED, $($case),*);
            $crate::conformance::on_topology!(forbidden, FORBIDDEN, $($case),*);
            $crate::conformance::on_topology!(dragonfly, DRAGONFLY, $($case),*);
        }
    };
}
pub(crate) use on_every_topology;

macro_rules! on_topology {
    ($module:ident, $topology:ident, $($case:ident),*) => {
        $crate::conformance::tests!(
            $module, Some($crate::fixture::deployment::Topology::$topology), Redisson, [$($case)*]
        );
    };
}
pub(crate) use on_topology;

/// Compiles each case once, into the module `cases`. Adds its tests on the given stages and each store with sessions.
macro_rules! declare {
    ($stages:tt $(#![needs($($all:ident),*)])? $($(#[needs($($own:ident),*)])? $case:ident),* $(,)?) => {
        mod cases {
            use $crate::conformance::{capability::Capability, case};
            use $crate::fixture::deployment::Topology;

            const NEEDS: &[Capability] = &[$($(Capability::$all),*)?];
            $(pub(super) fn $case(topology: Option<Topology>, layout: lockkeeper::Layout) {
                let needs = [NEEDS, &[$($(Capability::$own),*)?]];
                case::run(topology, layout, &needs, |setting| case::Body::run(super::$case, setting));
            })*
        }
        $crate::conformance::tests!($stages [$($case)*]);
        $crate::conformance::on_topology!(etcd, Etcd, $($case),*);
        $crate::conformance::on_topology!(zookeeper, ZooKeeper, $($case),*);
        $crate::conformance::on_topology!(postgres, Postgres, $($case),*);
        $crate::conformance::on_topology!(pgbouncer, PgBouncer, $($case),*);
    };
}
pub(crate) use declare;

/// A module of tests for each stage.
macro_rules! tests {
    ([$($module:ident: $topology:expr, $layout:ident;)*] $cases:tt) => {
        $($crate::conformance::tests!($module, $topology, $layout, $cases);)*
    };
    ($module:ident, $topology:expr, $layout:ident, [$($case:ident)*]) => {
        mod $module { $(
            #[test]
            fn $case() { super::cases::$case($topology, lockkeeper::Layout::$layout); }
        )* }
    };
}
pub(crate) use tests;
