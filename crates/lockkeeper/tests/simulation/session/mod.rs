//! The session engine on the model of etcd, ZooKeeper and PostgreSQL.
//!
//! Each holder or waiter has an *entry* under the lock's name, which belongs to a session and ends with it. A keeper
//! opens one session for each length of lease, and keeps it alive with heartbeats. Semaphores, latches and barriers
//! also have a *record*, which stores their state.

mod backlog;
mod closing;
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
mod sizes;
mod unknown_outcomes;

use lockkeeper::simulation::Flavour::{self, Etcd, Postgres, ZooKeeper};

use self::simulated_store::{SimulatedSessionStore, commits};
