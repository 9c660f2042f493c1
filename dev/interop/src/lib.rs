//! Interoperability tests against the real lock libraries for Redis, etcd and ZooKeeper.
//!
//! A [`Peer`] is a small program that runs one of these libraries and reads commands from standard input.
//! `dev/interop/test` builds the peers. The tests drive Lockkeeper and a peer on one server. A [mixed load](load) lets
//! Rust and Java processes contend.

pub mod consensus;
pub mod holding;
pub mod load;
mod peer;
pub mod redis_py;
pub mod redisson;
pub mod redlock;

pub use peer::{Peer, PeerError, PeerThread, Pending};
