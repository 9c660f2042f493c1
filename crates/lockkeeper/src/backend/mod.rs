//! The implementations of [`Engine`](crate::engine::Engine).
//!
//! There are two families. Redis, the quorum and the embedded engine run the `recipes`. etcd and ZooKeeper share one
//! implementation of the objects, in `session`.

pub(crate) mod embedded;
#[cfg(feature = "redis")]
pub(crate) mod quorum;
pub(crate) mod recipes;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) mod session;

#[cfg(test)]
mod tests;
