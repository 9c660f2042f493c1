//! What a new connection learns from `INFO`. It also works if the server refuses that command.

use redis::{Pipeline, Value};

use super::Connection;
use crate::backend::redis::uptime::ReportedRun;

/// The replies to the last commands of the handshake.
pub(super) struct InfoReplies {
    server: Value,
    memory: Value,
}

impl InfoReplies {
    /// Before Redis 7, `INFO` takes only one section.
    pub(super) fn add_commands(handshake: &mut Pipeline) {
        for section in ["memory", "server"] {
            handshake.cmd("INFO").arg(section);
        }
    }

    pub(super) fn take_from(replies: &mut Vec<Value>) -> Self {
        Self {
            server: replies.pop().unwrap_or(Value::Nil),
            memory: replies.pop().unwrap_or(Value::Nil),
        }
    }
}

impl Connection {
    pub(super) fn note_info(&mut self, info: &InfoReplies) {
        let server = &self.server;
        if let Some(warning) = &server.eviction_warning {
            warning.check(&server.config, &info.memory);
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
