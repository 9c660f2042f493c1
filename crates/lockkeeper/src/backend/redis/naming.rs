//! Formats and parses the name that a keeper gives to its connections: `program@host:pid:lockkeeper-<id>`.
//!
//! The name appears in `CLIENT LIST`. The id is also part of the keeper's owner ids, so an inspection can find out
//! which process holds a lock.

use super::RedisConfig;
use crate::base::process::{Process, ProcessId};

/// The text before the keeper's id in a connection name.
const ID_PREFIX: &str = ":lockkeeper-";

pub(super) fn connection_name(config: &RedisConfig) -> String {
    let Process { host, pid, .. } = Process::current();
    format!(
        "{}@{host}:{pid}{ID_PREFIX}{}",
        config.options.client_name, config.process
    )
}

/// Parses a connection name. Returns `None` if it is not the name of a keeper.
pub(super) fn parse_name(name: &str) -> Option<(ProcessId, Process)> {
    let (rest, id) = name.rsplit_once(ID_PREFIX)?;
    let (rest, pid) = rest.rsplit_once(':')?;
    let (program, host) = rest.rsplit_once('@')?;
    Some((ProcessId::parse(id)?, Process::new(host, pid.parse().ok()?, program)))
}
