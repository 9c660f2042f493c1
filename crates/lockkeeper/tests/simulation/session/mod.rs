//! The session engine on the model of etcd, ZooKeeper and PostgreSQL.

mod backlog;
mod deadlines;
mod idle;
mod leases;
mod local_handoff;
mod long_leases;
mod long_queues;
mod model;
mod operators;
mod outages;
mod permits;
mod records;
mod sets;
mod simulated_store;
mod unknown_outcomes;

use lockkeeper::simulation::Flavour::{self, Etcd, Postgres, ZooKeeper};

use self::simulated_store::{SimulatedSessionStore, commits};
