//! The replica of a simulated Redis server, its sentinels, and the connection on which a keeper asks about them.
//!
//! A replica has every write at once, until a test stalls it. The keeper runs the real rules of confirmation.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::ModelOptions;
use super::server::ModelServer;
use crate::backend::recipes::store::keyspace::Keyspace;
use crate::backend::redis::Confirmation;
use crate::backend::redis::confirmation::{
    Census, CensusDetail, Confirmer, IN_TOUCH_WITHIN, KnownReplica, ListedReplica, MasterConnection, Objection,
    POLL_INTERVAL, ReplicaLink, Rounds, Verdict, Wait, Warning, Warnings,
};
use crate::backend::redis::reply::HostAndPort;
use crate::base::clock::{Clock, Moment};
use crate::engine::StepError;
use crate::simulation::network::{Call, CallKind, Link, connection_reset};

/// How often a sentinel pings each server, and a replica acknowledges.
const PING_PERIOD: Duration = Duration::from_secs(1);

/// How often a blocked `WAIT` looks at the replica.
const WAIT_TICK: Duration = Duration::from_millis(20);

/// The times are those of the network, at which the state began.
pub(super) enum Replica {
    Following,
    /// The master still lists it, but it has only these keys.
    Stalled(Keyspace, Duration),
    /// Its link was reset, and it has only these keys. The sentinels still reach it.
    Disconnected(Keyspace, Duration),
    /// Only the sentinels remember it.
    Dead(Duration),
}

fn replica_address() -> HostAndPort {
    ("replica".to_owned(), 6379)
}

/// The time from `since` to `now` by a clock that counts whole seconds, as a server reports it.
const fn whole_seconds_between(since: Duration, now: Duration) -> Duration {
    Duration::from_secs(now.as_secs() - since.as_secs())
}

/// Replication. The server has no replica until a test adds one.
impl ModelServer {
    /// Adds the replica, or lets it catch up.
    pub fn connect_replica(&self) {
        self.state().replica = Some(Replica::Following);
    }

    /// Stops the replica from receiving writes. The master does not notice that.
    pub fn stall_replica(&self) {
        let now = self.network().now();
        let mut state = self.state();
        if let Some(Replica::Following) = state.replica {
            state.replica = Some(Replica::Stalled(state.keyspace.clone(), now));
        }
    }

    /// Kills the replica, which the master notices at once.
    pub fn kill_replica(&self) {
        let now = self.network().now();
        self.state().replica = Some(Replica::Dead(now));
    }

    /// Cuts the server off from its replica and its sentinels, until the next failover. Keepers still reach it.
    pub fn cut_off(&self) {
        self.stall_replica();
        let now = self.network().now();
        self.state().cut_off_at.get_or_insert(now);
    }

    /// Like [`cut_off`](Self::cut_off), but the master and its replica notice at once that their link is down.
    pub fn cut_off_with_reset(&self) {
        self.cut_off();
        let mut state = self.state();
        state.replica = match state.replica.take() {
            Some(Replica::Stalled(keyspace, since)) => Some(Replica::Disconnected(keyspace, since)),
            other => other,
        };
    }

    /// Promotes the replica, which takes this server's place in the network. The old master becomes a dead replica.
    ///
    /// # Panics
    /// If there is no living replica.
    pub fn fail_over(&self) {
        let now = self.network().now();
        let mut state = self.state();
        match state.replica.replace(Replica::Dead(now)) {
            Some(Replica::Following) => {}
            Some(Replica::Stalled(keyspace, _) | Replica::Disconnected(keyspace, _)) => state.keyspace = keyspace,
            Some(Replica::Dead(_)) | None => panic!("there is no replica to promote"),
        }
        state.cut_off_at = None;
        drop(state);

        self.restart_with_data();
        self.announce_failover();
    }

    pub(super) fn has_replica(&self) -> bool {
        self.state().replica.is_some()
    }

    fn listed_replica(&self, detail: CensusDetail) -> Option<ListedReplica> {
        let now = self.network().now();
        let lag = match self.state().replica.as_ref()? {
            Replica::Following => Duration::ZERO,
            // Its last acknowledgement may be a whole period older than the stall.
            Replica::Stalled(_, since) => whole_seconds_between(since.saturating_sub(PING_PERIOD), now),
            Replica::Disconnected(..) | Replica::Dead(_) => return None,
        };
        Some(ListedReplica {
            address: Some(replica_address()),
            link: match detail {
                CensusDetail::Presence => ReplicaLink::Online,
                CensusDetail::Links => ReplicaLink::Acknowledged { lag },
            },
        })
    }

    fn confirming_replicas(&self) -> u32 {
        matches!(self.state().replica, Some(Replica::Following)).into()
    }

    fn verdict_of_sentinels(&self) -> Verdict {
        let now = self.network().now();
        let last_contact = self.state().cut_off_at.unwrap_or(now);
        let last_ping = PING_PERIOD.mul_f64(last_contact.div_duration_f64(PING_PERIOD).floor());
        let heard = now.saturating_sub(last_ping);
        if heard > IN_TOUCH_WITHIN {
            return Verdict::Against(Objection::OutOfTouch);
        }

        let missing_for = match self.state().replica {
            Some(Replica::Disconnected(_, since)) => Some(whole_seconds_between(since, now)),
            Some(Replica::Dead(since)) => now.checked_sub(since + PING_PERIOD),
            _ => None,
        };
        let replica = KnownReplica {
            addresses: vec![replica_address()],
            missing_for,
        };
        Verdict::Vouched {
            heard,
            replicas: vec![replica],
        }
    }
}

/// A keeper's connection to one run of a server. Unlike a real `WAIT`, its own does not block other requests.
pub(super) struct ModelConnection {
    link: Link,
    server: ModelServer,
    run: u64,
    clock: Arc<dyn Clock>,
    options: ModelOptions,
    confirmer: Confirmer,
    rounds: Rounds,
    warnings: Warnings,
}

impl ModelConnection {
    pub(super) fn new(link: &Link, server: &ModelServer, clock: &Arc<dyn Clock>, options: ModelOptions) -> Arc<Self> {
        Arc::new(Self {
            link: link.clone(),
            server: server.clone(),
            run: server.run(),
            clock: Arc::clone(clock),
            options,
            confirmer: Confirmer::new(Confirmation::of(options.replicas), options.response_timeout),
            rounds: Rounds::on(Handle::current()),
            warnings: Warnings::new(),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.server.run() == self.run
    }

    fn ask<T: Send + 'static>(
        &self,
        kind: CallKind,
        timeout: Duration,
        read: impl Fn(&ModelServer) -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StepError>> {
        let server = self.server.clone();
        let run = self.run;
        self.link.call(Call::new(kind, server.node()), timeout, move || {
            if server.run() != run {
                return Err(connection_reset(server.node()));
            }
            Ok(read(&server))
        })
    }
}

impl MasterConnection for ModelConnection {
    fn confirmer(&self) -> &Confirmer {
        &self.confirmer
    }

    fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    fn census(&self, detail: CensusDetail) -> BoxFuture<'_, Result<Census, StepError>> {
        let known_to_voters = Ok(self.options.has_sentinels.into());
        self.ask(CallKind::Census, self.options.response_timeout, move |server| Census {
            listed: server.listed_replica(detail).into_iter().collect(),
            known_to_voters,
        })
    }

    fn wait(&self, wait: Wait) -> BoxFuture<'_, Result<u32, StepError>> {
        Box::pin(async move {
            let timeout = self.options.response_timeout;
            let mut confirmed = self
                .ask(CallKind::Wait, timeout, ModelServer::confirming_replicas)
                .await?;

            let until = Instant::now() + wait.timeout;
            while confirmed < wait.replicas && Instant::now() < until {
                sleep(WAIT_TICK).await;
                if !self.is_open() {
                    return Err(connection_reset(self.server.node()));
                }
                confirmed = self.server.confirming_replicas();
            }
            Ok(confirmed)
        })
    }

    fn poll_voters(&self) -> BoxFuture<'_, Verdict> {
        Box::pin(async move {
            if !self.options.has_sentinels {
                return Verdict::NoVoters;
            }
            let verdict = self.ask(CallKind::Poll, POLL_INTERVAL, ModelServer::verdict_of_sentinels);
            verdict.await.unwrap_or(Verdict::Against(Objection::OutOfTouch))
        })
    }

    fn warn(&self, warning: Warning) {
        self.warnings.log(self.options.address, warning);
    }
}
