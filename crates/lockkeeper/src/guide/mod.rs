//! The guide: how to use Lockkeeper, one topic per chapter.
//!
//! Start with [`choosing`]. Read [`fencing`] and [`failover`] before you protect important data with a lock.
//!
//! Most examples run on the embedded engine, without a server. [`testing`] shows how to test your own code that way.
//!
//! # Terms
//!
//! - A **keeper** is the client. Its **engine** stores the locks, on Redis, etcd or ZooKeeper, or in the process.
//! - An **object** is a lock or synchronizer: a mutex, a semaphore, a latch and so on.
//! - A **grant** is the server's acceptance of a request to acquire. It starts a **hold**, which lasts until the lock
//!   is released or lost. A **guard** is the Rust value that represents the hold.
//! - The **lease** is the time after which the server expires a hold that is not renewed.
//! - The **deadline** is the moment until which the holder can rely on the lock, shortly before the lease expires.
//! - The **owner id** identifies one acquisition on the server.
//! - A **fencing token** is a number that rises with each grant, so that a resource can reject late writes.
//! - A **hand-off** passes a lock directly to the next waiter, in the same process (local) or another one (remote).
//! - A **session** ties the holds of one keeper together on etcd and ZooKeeper. If it expires, they all end.
//! - The **layout** is the format in which a mutex is stored in Redis.

#[doc = include_str!("choosing.md")]
pub mod choosing {}

#[doc = include_str!("reading.md")]
pub mod reading {}

#[doc = include_str!("semaphores.md")]
pub mod semaphores {}

#[doc = include_str!("fleets.md")]
pub mod fleets {}

#[doc = include_str!("fencing.md")]
pub mod fencing {}

#[doc = include_str!("cancellation.md")]
pub mod cancellation {}

#[doc = include_str!("testing.md")]
pub mod testing {}

#[doc = include_str!("failover.md")]
pub mod failover {}

#[doc = include_str!("managed.md")]
pub mod managed {}

#[doc = include_str!("consensus.md")]
pub mod consensus {}

#[doc = include_str!("moving.md")]
pub mod moving {}

#[doc = include_str!("observing.md")]
pub mod observing {}

#[doc = include_str!("operating.md")]
pub mod operating {}

#[doc = include_str!("security.md")]
pub mod security {}

#[cfg(test)]
mod tests;

/// Runs the code in the crate's README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct CrateReadme;

/// Runs the code in the repository's README as doctests.
#[cfg(all(doctest, repository))]
#[doc = include_str!("../../../../README.md")]
struct Readme;
