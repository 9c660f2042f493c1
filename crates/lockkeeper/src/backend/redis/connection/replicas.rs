//! The commands with which a connection has its writes [confirmed](crate::backend::redis::confirmation).

use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use redis::{Cmd, Value, cmd};
use tokio::time::{Instant, sleep_until};

use super::{Connection, moved_away};
use crate::backend::redis::confirmation::{
    Census, CensusDetail, Confirmer, ListedReplica, MasterConnection, Objection, Question, ReplicaLink, Rounds,
    Verdict, Wait, unless_question_refused,
};
use crate::backend::redis::refusal::unless_refused;
use crate::backend::redis::reply::{
    Role, host_and_port, info_field, listed_replicas, not_understood, number, role_name, text,
};
use crate::backend::redis::warnings::Warning;
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::timeouts::{Backoff, MAX_REQUEST_TIMEOUT};
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

impl Connection {
    /// The error for a step that has timed out behind a `WAIT` for replicas that are known to be missing.
    pub(in crate::backend::redis) fn blockage(&self) -> Option<Cause> {
        let is_blocked = self.rounds.silent_since() > Instant::now();
        self.confirmer().shortfall(self.now()).filter(|_| is_blocked)
    }

    /// Notes the reply to the handshake's `ROLE`, which was sent at `sent`.
    pub(super) fn note_first_role(&self, role: &Value, sent: Moment) {
        let Ok(census) = self.census_from(role) else { return };
        let confirmer = self.confirmer();

        // In a cluster, a census also needs the node's id, which the handshake has only just brought.
        if self.server.config.of_cluster {
            confirmer.rule().expect_replicas(census.online());
        } else {
            confirmer.rule().note_census(&census, sent);
        }
    }

    /// Warns if the voters refuse a question, which would otherwise show only once a replica is missing.
    ///
    /// Of a cluster it asks only this master, so that it opens no connection.
    pub(in crate::backend::redis) async fn try_questions(&self) {
        let verdict = async {
            if !self.server.config.of_cluster {
                return self.poll_voters().await;
            }
            match self
                .request(cmd("CLUSTER").arg("NODES"), until_after(Duration::ZERO))
                .await
            {
                Err(error) if !error.is_transient() => Verdict::Against(Objection::Refused("CLUSTER NODES")),
                _ => Verdict::NoVoters,
            }
        };
        if let (Ok(census), verdict) = join(self.census(CensusDetail::Presence), verdict).await {
            unless_question_refused(self, &census, verdict);
        }
    }

    /// Parses a reply to `ROLE`, and adds what the sentinels know. A replica that has left may have been promoted.
    fn census_from(&self, role: &Value) -> Result<Census, StepError> {
        if self.server.is_spread() {
            return Err(self.server.spread_error());
        }
        if Role::reported(role_name(unless_refused(&self.server.config, role)?)) == Role::Replica {
            let detail = format!("{} has become a replica", self.server.description());
            return Err(StepError::refused(Refusal::ReadOnly, detail));
        }

        let online = |replica| ListedReplica {
            address: host_and_port(replica),
            link: ReplicaLink::Online,
        };
        let listed = listed_replicas(role).ok_or_else(not_understood)?;
        if listed.len() < self.confirmer().rule().online() as usize {
            self.server.master.hint.notify_one();
        }
        Ok(Census {
            listed: listed.iter().map(online).collect(),
            known_to_voters: self.server.sentinels.as_ref().map_or(Ok(0), |all| all.known_replicas()),
        })
    }

    /// The node's id. `None` outside a cluster.
    fn own_id(&self) -> Result<Option<&str>, Question> {
        let parse = |reply| text(reply).ok_or("CLUSTER MYID");
        self.node_id.as_ref().map(parse).transpose()
    }

    /// Parses a reply to `CLUSTER REPLICAS`. The outer error is transient.
    fn known_to_cluster(&self, reply: &Value) -> Result<Result<u32, Question>, StepError> {
        match unless_refused(&self.server.config, reply) {
            Err(error) if error.is_transient() => Err(error),
            _ => {
                let count = reply.as_sequence().and_then(|replicas| replicas.len().try_into().ok());
                Ok(count.ok_or("CLUSTER REPLICAS"))
            }
        }
    }
}

/// Parses a master's reply to `INFO replication`. `None` for an error, or if any replica is in an unknown form.
fn replica_links(info: &Value) -> Option<Vec<ListedReplica>> {
    let count: usize = info_field(info, "connected_slaves")?.parse().ok()?;
    let parse = |index| {
        let line = info_field(info, &format!("slave{index}"))?;
        let field = |name| {
            line.split(',')
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
        };
        let lag = Duration::from_secs(field("lag")?.parse().ok()?);
        let link = match field("state")? {
            "online" if field("offset")? == "0" => ReplicaLink::Unacknowledged { lag },
            "online" => ReplicaLink::Acknowledged { lag },
            _ => ReplicaLink::Synchronizing,
        };

        let address = Some((field("ip")?.to_owned(), field("port")?.parse().ok()?));
        Some(ListedReplica { address, link })
    };
    (0..count).map(parse).collect()
}

pub(super) fn wait_command(wait: Wait) -> Cmd {
    // A timeout of 0 would wait forever.
    let timeout = whole_milliseconds(wait.timeout).max(1);
    cmd("WAIT").arg(wait.replicas).arg(timeout).take()
}

/// Parses a reply to `WAIT`.
pub(super) fn confirmations(reply: &Value) -> Result<u32, StepError> {
    let count = number(reply).and_then(|count| count.try_into().ok());
    count.ok_or_else(not_understood)
}

/// When a request that may block for this long times out. The steps that wait for it have timeouts of their own.
pub(super) fn until_after(blocking: Duration) -> Instant {
    Instant::now() + blocking + MAX_REQUEST_TIMEOUT
}

impl MasterConnection for Connection {
    fn confirmer(&self) -> &Confirmer {
        &self.master.confirmer
    }

    fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    fn now(&self) -> Moment {
        self.server.now()
    }

    fn check_current(&self) -> Result<(), Cause> {
        (!self.master.retired.initialized()).ok_or_else(|| moved_away().cause)
    }

    fn census(&self, detail: CensusDetail) -> BoxFuture<'_, Result<Census, StepError>> {
        Box::pin(async move {
            let mut commands = redis::pipe();
            commands.cmd("ROLE");
            if let Ok(Some(id)) = self.own_id() {
                commands.cmd("CLUSTER").arg("REPLICAS").arg(id);
            }
            if detail == CensusDetail::Links {
                commands.cmd("INFO").arg("replication");
            }

            let mut replies = self.request_beside(&commands, until_after(Duration::ZERO)).await?;
            let info = replies.pop_if(|_| detail == CensusDetail::Links);
            let mut census = self.census_from(replies.first().ok_or_else(not_understood)?)?;
            if let Some(info) = &info {
                self.server.master.note_history(self.run_id.as_ref(), info);
                census.listed = replica_links(info).unwrap_or(census.listed);
            }

            if let Err(question) = self.own_id() {
                census.known_to_voters = Err(question);
            } else if let Some(known) = replies.get(1) {
                census.known_to_voters = self.known_to_cluster(known)?;
            }
            Ok(census)
        })
    }

    fn wait(&self, wait: Wait) -> BoxFuture<'_, Result<u32, StepError>> {
        Box::pin(async move {
            let end = Instant::now() + wait.timeout;
            let mut backoff = Backoff::between(Duration::from_millis(2), wait.timeout);
            loop {
                let sent = Instant::now();
                let timeout = end.saturating_duration_since(sent);
                let command = wait_command(Wait { timeout, ..wait });
                let confirmed = confirmations(&self.request(&command, until_after(timeout)).await?)?;

                // Dragonfly can reply at once without its replicas, and is then polled.
                if confirmed >= wait.replicas || sent.elapsed() >= timeout / 2 {
                    return Ok(confirmed);
                }
                sleep_until(end.min(Instant::now() + backoff.next())).await;
            }
        })
    }

    fn poll_voters(&self) -> BoxFuture<'_, Verdict> {
        Box::pin(async move {
            match (&self.server.sentinels, &self.server.cluster_voters, self.own_id()) {
                (Some(sentinels), ..) => sentinels.poll(&self.master.config).await,
                (_, _, Err(question)) => Verdict::Against(Objection::Refused(question)),
                (_, Some(masters), Ok(Some(id))) => masters(id.to_owned()).await,
                _ => Verdict::NoVoters,
            }
        })
    }

    fn note_excuse(&self) {
        self.server.master.hint.notify_one();
    }

    fn warn(&self, warning: Warning) {
        self.server.warn(warning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(lines: &str) -> Option<Vec<ReplicaLink>> {
        let info = Value::BulkString(format!("# Replication\r\nrole:master\r\n{lines}").into());
        Some(replica_links(&info)?.iter().map(|replica| replica.link).collect())
    }

    #[test]
    fn the_masters_list_tells_the_state_of_each_link() {
        let lines = "connected_slaves:3\r\n\
            slave0:ip=a,port=1,state=online,offset=70,lag=9\r\n\
            slave1:ip=b,port=0,state=online,offset=0,lag=0\r\n\
            slave2:ip=::1,port=3,state=wait_bgsave,offset=0,lag=0,type=replica\r\n";
        let expected = [
            ReplicaLink::Acknowledged {
                lag: Duration::from_secs(9),
            },
            ReplicaLink::Unacknowledged { lag: Duration::ZERO },
            ReplicaLink::Synchronizing,
        ];
        assert_eq!(links(lines).unwrap(), expected);
    }

    /// A replica that is left out would need no excuse.
    #[test]
    fn a_list_in_another_form_is_no_evidence() {
        for lines in [
            "",
            "connected_slaves:1\r\n",
            "connected_slaves:1\r\nslave0:ip=a,port=1,state=online,lag=0\r\n",
        ] {
            assert_eq!(links(lines), None, "{lines}");
        }
    }
}
