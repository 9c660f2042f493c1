//! Lockkeeper's test kit: real servers, real processes and injected faults.
//!
//! The kit does not mock Redis. A test starts its own server on a free loopback port. A [`Proxy`] in front of it
//! injects network faults. Workers run as separate processes when they must crash or pause. A recorded history shows
//! whether the locks kept their guarantees.
//!
//! | module | for |
//! |---|---|
//! | [`lanes`] | the test runner, with its table of cases and lanes |
//! | [`server`] | start, kill, freeze, restart and inspect a Redis or Valkey server |
//! | [`replicated`] | a master with replicas and sentinels: fail over, cut replication, find the master |
//! | [`cluster`] | start, kill, freeze and inspect a cluster of masters and replicas |
//! | [`one_replica`] | each deployment in which a master has one replica, and the ways in which that can be missing |
//! | [`independent`] | independent masters for a quorum |
//! | [`managed`] | stand-ins for managed Redis: proxies, checked slots and withheld commands |
//! | [`ensemble`] | start, kill, freeze and isolate etcd and ZooKeeper servers |
//! | [`postgres`] | start, crash, freeze and fail over PostgreSQL, and put PgBouncer or Pgpool-II in front of it |
//! | [`kubernetes`] | start and kill Kubernetes API servers, and create accounts on them |
//! | [`certificates`] | create a certificate authority and valid or invalid certificates |
//! | [`proxy`] | delay, hold, lose, duplicate and cut traffic at an exact request or reply |
//! | [`relay`] | hold back or cut the traffic of any protocol |
//! | [`network`] | make the kernel drop packets, in a private network namespace |
//! | [`process`] | run worker programs and kill or freeze them |
//! | `browser` | open pages in a real headless browser (feature `browser`) |
//! | [`history`] | record which process held which lock when, and check the record |
//! | [`register`] | the resource that a lock protects, with or without fencing |
//! | [`port`] | choose a port that no other test gets |
//! | [`skip`] | skip the tests of a server or tool that is not installed |
//! | [`wait`] | wait for an observable state instead of sleeping |
//! | [`real_time`] | timeouts that hold while tokio's clock is paused |
//! | [`clock`] | the clock that timestamps histories |
//!
//! Certificates and the servers other than Redis need the `full` feature, which the library's
//! [basic build](lanes#builds) leaves out.
//!
//! The kit panics with advice when it fails itself, for example if no server is installed or a wait times out. A test
//! could not recover from such an error anyway.

// Some shared items serve only the modules of that feature, whose builds check them.
#![cfg_attr(not(feature = "full"), allow(dead_code, unused_imports))]

#[cfg(feature = "browser")]
pub mod browser;
#[cfg(feature = "full")]
pub mod certificates;
pub mod clock;
pub mod cluster;
#[cfg(feature = "full")]
pub mod ensemble;
pub mod history;
pub mod independent;
#[cfg(feature = "full")]
pub mod kubernetes;
pub mod lanes;
pub mod managed;
mod movable_name;
pub mod network;
pub mod one_replica;
pub mod port;
#[cfg(feature = "full")]
pub mod postgres;
pub mod process;
pub mod proxy;
pub mod real_time;
pub mod register;
pub mod relay;
pub mod replicated;
pub mod server;
pub mod skip;
pub mod wait;

mod delay;
mod environment;
mod identity;
mod invalid;
mod lost;
mod need;
mod programs;
mod resp;
#[cfg(feature = "full")]
mod session_store;
mod setting;
mod shell;
mod signal;
mod url;
mod watchdog;

#[cfg(feature = "full")]
pub use certificates::{Authority, Certificates};
pub use clock::boot_time_ns;
pub use cluster::RedisCluster;
pub use delay::delayed;
#[cfg(feature = "full")]
pub use ensemble::{Ensemble, EnsembleBuilder, LossyRelay, Store};
pub use identity::Identity;
pub use independent::independent_masters;
pub use invalid::assert_invalid;
#[cfg(feature = "full")]
pub use kubernetes::KubernetesCluster;
pub use lanes::run_length;
pub use lockkeeper_testkit_macros::test;
pub use managed::{ManagedRedis, Restriction};
pub use movable_name::MovableName;
pub use need::Need;
pub use network::Network;
pub use port::free_address;
#[cfg(feature = "full")]
pub use postgres::{
    PgBouncer, Pgpool, PostgresBuilder, PostgresServer, Replication, SqlClient, SqlError, StatementRelay,
};
pub use process::Process;
pub use proxy::{Matcher, Proxy, Rule};
pub use relay::Relay;
pub use replicated::ReplicatedGroup;
pub use server::{RedisFeature, RedisServer, ServerBuilder, ServerVersion, acl_rules};
#[cfg(feature = "full")]
pub use session_store::SessionStore;
pub use setting::{first_seed, is_thorough, repetitions, setting};
pub use shell::shell_quoted;
pub use url::with_parameters;
pub use wait::{block_until, wait_until};
