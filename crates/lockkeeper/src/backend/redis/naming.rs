//! Connection names, which describe a process as `program@host:pid:lockkeeper-id`.

use super::RedisConfig;
use crate::base::process::{Process, ProcessId};

/// Precedes the process id in a connection name.
const ID_PREFIX: &str = ":lockkeeper-";

pub(super) fn connection_name(config: &RedisConfig) -> String {
    let Process { host, pid, .. } = Process::current();
    format!(
        "{}@{host}:{pid}{ID_PREFIX}{}",
        config.options.client_name, config.process
    )
}

pub(super) fn parse_name(name: &str) -> Option<(ProcessId, Process)> {
    let (rest, id) = name.rsplit_once(ID_PREFIX)?;
    let (rest, pid) = rest.rsplit_once(':')?;
    let (program, host) = rest.rsplit_once('@')?;
    Some((ProcessId::parse(id)?, Process::new(host, pid.parse().ok()?, program)))
}
