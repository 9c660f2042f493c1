//! The commands with which a connection has its writes [confirmed](crate::backend::redis::confirmation).

use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::{Value, cmd};
use tokio::time::Instant;

use super::Connection;
use crate::backend::redis::confirmation::{Census, Confirmer, MasterConnection, Rounds, Verdict, Wait};
use crate::backend::redis::refusal::server_refused;
use crate::backend::redis::reply::{listed_replicas, not_understood, number, role_name, text};
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::lock;
use crate::base::timeouts::{MAX_REQUEST_TIMEOUT, NO_REPLY_AFTER};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

impl Connection {
    /// Until when a `WAIT` explains that the connection is silent. `None` if it does not.
    pub(in crate::backend::redis) fn blocked_until(&self) -> Option<Instant> {
        lock(&self.blocked_until).filter(|until| *until > Instant::now())
    }

    /// The error for a step that has timed out behind a `WAIT` for replicas that are known to be missing.
    pub(in crate::backend::redis) fn blockage(&self) -> Option<Cause> {
        self.blocked_until().and(self.confirmer().shortfall(self.now()))
    }

    /// Notes the reply to the handshake's `ROLE`, which was sent at `sent`.
    pub(super) fn note_first_role(&self, role: &Value, sent: Moment) {
        let Ok(census) = self.census_from(role) else { return };
        let confirmer = self.confirmer();

        // In a cluster, a census also needs the node's id, which the handshake has only just brought.
        if self.server.config.of_cluster {
            confirmer.expect_replicas(census.listed);
        } else {
            confirmer.note_census(census, sent);
        }
    }

    /// Parses a reply to `ROLE`, and adds what the sentinels know.
    fn census_from(&self, role: &Value) -> Result<Census, StepError> {
        if self.server.is_spread() {
            return Err(self.server.spread_error());
        }
        if matches!(role_name(self.unless_refused(role)?), Some("slave" | "replica")) {
            let detail = format!("{} has become a replica", self.server.description());
            return Err(StepError::refused(Refusal::ReadOnly, detail));
        }

        Ok(Census {
            listed: count(listed_replicas(role))?,
            known_to_voters: self.server.sentinels().map_or(Ok(0), |all| all.known_replicas())?,
        })
    }

    /// The node's id. `None` outside a cluster.
    fn own_id(&self) -> Result<Option<&str>, StepError> {
        let parse = |reply| text(self.unless_refused(reply)?).ok_or_else(not_understood);
        self.node_id.as_ref().map(parse).transpose()
    }

    fn unless_refused<'a>(&self, reply: &'a Value) -> Result<&'a Value, StepError> {
        match reply {
            Value::ServerError(error) => Err(server_refused(&self.server.config, error)),
            reply => Ok(reply),
        }
    }
}

fn count(replicas: Option<&[Value]>) -> Result<u32, StepError> {
    let count = replicas.and_then(|replicas| replicas.len().try_into().ok());
    count.ok_or_else(not_understood)
}

/// When a request that may block for this long times out. The steps that wait for it have timeouts of their own.
fn until_after(blocking: Duration) -> Instant {
    Instant::now() + blocking + MAX_REQUEST_TIMEOUT
}

impl MasterConnection for Connection {
    fn confirmer(&self) -> &Confirmer {
        &self.endpoint.confirmer
    }

    fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    fn now(&self) -> Moment {
        self.server.now()
    }

    fn census(&self) -> BoxFuture<'_, Result<Census, StepError>> {
        Box::pin(async move {
            let mut commands = redis::pipe();
            commands.cmd("ROLE");
            if let Some(id) = self.own_id()? {
                commands.cmd("CLUSTER").arg("REPLICAS").arg(id);
            }

            let replies = self.request_beside(&commands, until_after(Duration::ZERO)).await?;
            let (role, of_cluster) = replies.split_first().ok_or_else(not_understood)?;
            let mut census = self.census_from(role)?;
            if let [known] = of_cluster {
                census.known_to_voters = count(self.unless_refused(known)?.as_sequence())?;
            }
            Ok(census)
        })
    }

    fn wait(&self, wait: Wait) -> BoxFuture<'_, Result<u32, StepError>> {
        Box::pin(async move {
            // A timeout of 0 would wait forever.
            let mut command = cmd("WAIT");
            command.arg(wait.replicas).arg(whole_milliseconds(wait.timeout).max(1));

            *lock(&self.blocked_until) = Some(Instant::now() + wait.timeout + NO_REPLY_AFTER);
            let reply = self.request(&command, until_after(wait.timeout)).await;
            let confirmed = reply.and_then(|reply| {
                let count = number(&reply).and_then(|count| count.try_into().ok());
                count.ok_or_else(not_understood)
            });

            // A `WAIT` that has run out still explains why the requests behind it are late.
            if !confirmed.as_ref().is_ok_and(|count| *count < wait.replicas) {
                *lock(&self.blocked_until) = None;
            }
            confirmed
        })
    }

    fn poll_voters(&self) -> BoxFuture<'_, Result<Verdict, StepError>> {
        Box::pin(async move {
            if let Some(sentinels) = self.server.sentinels() {
                sentinels.poll(&self.endpoint.config).await
            } else if let Some((masters, id)) = self.server.cluster_voters.as_ref().zip(self.own_id()?) {
                masters(id.to_owned()).await
            } else {
                Ok(Verdict::UNOPPOSED)
            }
        })
    }

    fn warn_of_refusal(&self, error: StepError) {
        self.server.confirmation_warning.call_once(|| {
            tracing::warn!(
                server = %self.server.config.server(), reason = %error.into_nameless_error("waiting for replicas"),
                "cannot wait for replicas, so a failover can give a lock two holders; run `lockkeeper doctor`, or set replicas=0"
            );
        });
    }
}
