//! Keeps decisions from resting on a replica's data.
//!
//! A replica runs any script that writes nothing, and answers it from data that may be old. A job could then miss its
//! mark, and run twice. An address leads to a replica if it is a load balancer's, or that of a former master.

use super::Connection;
use crate::backend::redis::reply::Role;
use crate::backend::redis::warnings::Warning;
use crate::engine::StepError;
use crate::error::Refusal;

impl Connection {
    /// Fails on a replica, and closes the connection. The next one may reach the master, or find this server promoted.
    pub(in crate::backend::redis) fn require_master(&self) -> Result<(), StepError> {
        // A replica in a cluster redirects to its master by itself, and can be promoted.
        if self.role == Role::Master || self.server.config.of_cluster {
            return Ok(());
        }

        self.close();
        self.server.warn(Warning::LedToReplica);

        let server = self.server.config.server();
        let detail =
            format!("{server} has led to a replica; if the master is up, use its address, or redis+sentinel://");
        Err(StepError::refused(Refusal::ReadOnly, detail))
    }

    /// Handles an error that only a replica returns.
    ///
    /// If the server was a master, the keeper's other connections still take it for one, so they are closed too.
    pub(super) fn note_replica_error(&self) {
        if self.role == Role::Master {
            self.server.master.note_demotion(&self.master);
        }
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_calls_itself_a_replica_is_one() {
        for role in [Some("replica"), Some("slave")] {
            assert_eq!(Role::reported(role), Role::Replica);
        }
        for role in [Some("master"), Some("active-replica"), None] {
            assert_eq!(Role::reported(role), Role::Master);
        }
    }
}
