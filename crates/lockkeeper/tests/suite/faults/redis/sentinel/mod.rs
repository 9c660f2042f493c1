//! A master with replicas and sentinels: which guarantees hold across a failover, and which do not.

#[cfg(target_os = "linux")]
mod clocks;
mod confirmed;
mod connections;
mod discovery;
mod failover;
mod one_address;
mod permissions;
