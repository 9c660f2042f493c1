//! What a new connection learns from `INFO`. It also works if the server refuses that command.

use std::net::SocketAddr;
use std::sync::Arc;

use redis::{Pipeline, Value};

use super::Connection;
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::endpoint::Master;
use crate::backend::redis::reply::info_field;
use crate::backend::redis::server::MasterSource;
use crate::backend::redis::uptime::ReportedRun;

/// The replies to the last commands of the handshake.
pub(super) struct InfoReplies {
    server: Value,
    memory: Value,
    /// Only if the keeper follows a host name.
    replication: Option<Value>,
}

impl InfoReplies {
    /// Before Redis 7, `INFO` takes only one section.
    pub(super) fn add_commands(handshake: &mut Pipeline, config: &RedisConfig) {
        handshake.cmd("INFO").arg("server").cmd("INFO").arg("memory");
        if config.follows_host_name() {
            handshake.cmd("INFO").arg("replication");
        }
    }

    pub(super) fn take_from(replies: &mut Vec<Value>, config: &RedisConfig) -> Self {
        Self {
            replication: replies.pop_if(|_| config.follows_host_name()),
            memory: replies.pop().unwrap_or(Value::Nil),
            server: replies.pop().unwrap_or(Value::Nil),
        }
    }

    /// Describes the master at `address`, if the keeper follows a host name and the server tells its `run_id`.
    pub(super) fn named_master(&self, address: Option<SocketAddr>) -> Option<Master> {
        let replication = self.replication.as_ref()?;

        // Redis reports zeros for a history that does not exist.
        let history = |name| info_field(replication, name).filter(|id| id.contains(|digit| digit != '0'));
        Some(Master {
            address: address?,
            run_id: ReportedRun::parse(&self.server)?.id,
            history: history("master_replid").map(Arc::from),
            former_history: history("master_replid2").map(Arc::from),
        })
    }
}

impl Connection {
    pub(super) fn note_info(&mut self, info: &InfoReplies) {
        let server = &self.server;
        if let Some(warning) = &server.eviction_warning {
            warning.check(&server.config, &info.memory);
        }

        if let (MasterSource::HostName(name), Some(master)) = (&server.source, &self.named_master) {
            name.note_connection(master.clone(), Arc::clone(&self.closed));
        }

        if server.config.learns_uptime() {
            let reply = self.unless_refused(&info.server).cloned();
            server.uptime.learn(&reply, server.now());
        } else if !server.config.is_quorum_node()
            && self.may_carry_steps()
            && let Some(run) = ReportedRun::parse(&info.server)
        {
            self.restart_pause = self.endpoint.restarts.note(&run, self.role, server.now());
        }
    }
}
