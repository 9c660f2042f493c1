//! The process's limit on open files, which bounds the buyers of a run.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Enough for the default number of connections and the largest run. macOS allows no more.
const WANTED: u64 = 10_240;
/// The files that the database, the lock server and open pages need.
const RESERVED: u64 = 100;
/// Both ends of a buyer's connection are in this process, and the client's pool keeps some idle connections.
const PER_BUYER: u64 = 3;

/// Raises the soft limit, which is usually only 1,024, as far as the service needs and the hard limit allows.
///
/// # Errors
/// If the operating system refuses.
pub fn raise_limit() -> std::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    limit.current = limit.current.map(|current| current.max(wanted));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// The number of concurrent buyers for which the limit leaves room.
pub(crate) fn max_buyers() -> u32 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let buyers = limit.saturating_sub(RESERVED) / PER_BUYER;
    u32::try_from(buyers).unwrap_or(u32::MAX).max(1)
}
