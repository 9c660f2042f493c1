//! The Redis engine: one server, or the master among several, reached by three connections.
//!
//! [`server`] is one keeper of the state, [`endpoint`] where it is at present, by a fixed address or by [`sentinel`]; [`connection`] one
//! connection to it and [`reconnecting`] one that is made again when it is over; [`connections`] says which link a call takes, and
//! [`confirming`] has connections on which replicas confirm. [`hedging`] performs a step, on a second connection if need be.
//! [`hold`], [`renewal`] and [`inspect`] turn steps into calls of the [objects](super::object)' scripts. [`signals`] listens.

mod access;
pub(crate) mod cluster;
mod config;
mod confirming;
mod connection;
mod connections;
mod diagnosis;
mod endpoint;
mod hedging;
mod hold;
mod inspect;
mod listing;
mod loading;
mod offset;
mod operation;
pub(crate) mod optimistic;
mod parameters;
mod permissions;
mod pool;
mod quarantine;
mod reconnecting;
mod refusal;
mod renewal;
mod replicas;
pub(crate) mod reply;
mod sentinel;
mod server;
mod signals;
#[cfg(feature = "tls")]
mod tls;
mod uptime;
mod version;

#[cfg(test)]
mod script_tests;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::config::RedisConfig;
pub(crate) use self::config::{Deployment, QuorumConfig};
use self::confirming::Confirming;
use self::connections::Connections;
pub use self::diagnosis::{Diagnosis, Finding, Guarantee, Severity, diagnose, diagnose_all};
use self::hedging::perform;
pub use self::loading::{Loaded, LuaScript, load_scripts, load_scripts_everywhere, scripts};
use self::server::Server;
use self::uptime::Run;
use super::{
    Cause, Cursor, Engine, Lane, Listing, SignalTable, Step, StepError, StepFuture, Subscription, Target, Topic,
};
use crate::base::clock::Clock;
use crate::error::Error;

/// Keeps the state on one Redis or Valkey server.
pub(crate) struct RedisEngine {
    server: Arc<Server>,
    connections: Arc<Connections>,
    confirming: Option<Arc<Confirming>>,
    signals: Arc<SignalTable>,
    updates: optimistic::Updates,
}

impl RedisEngine {
    /// Connects at once, so that a bad URL, a server that is down and a wrong password are told here. Connections that
    /// outlive the caller's runtime, and whatever is done with them, live on the runtime `keeper`.
    ///
    /// # Errors
    /// [`Error::Unreachable`], [`Error::Tls`], [`Error::Refused`] or [`Error::Url`].
    pub(crate) async fn connect(
        config: RedisConfig,
        clock: Arc<dyn Clock>,
        keeper: Handle,
    ) -> Result<Arc<Self>, Error> {
        let engine = Self::new(config, clock, keeper)?;
        engine.reach().await.map_err(connecting_error)?;
        if engine.confirming.is_none() && engine.server.failovers().is_some() {
            engine.warn_of_second_masters(engine.connections.keeper());
        }
        Ok(engine)
    }

    /// Makes the background connection, if there is none. The caller may be on no runtime of tokio's.
    pub(in crate::engine) async fn reach(&self) -> Result<(), StepError> {
        let limit = self.server.config.connect_limit;
        let reconnecting = Arc::clone(self.connections.background());
        // The keeper's runtime always has a timer.
        let connecting = self
            .connections
            .keeper()
            .spawn(async move { reconnecting.connection(Instant::now() + limit * 2).await });
        match connecting.await {
            Ok(outcome) => outcome.map(drop),
            Err(_) => Err(keeper_ended()),
        }
    }

    /// The present run of the server, asked for on a connection that is made if need be; `None` where that is not learned.
    pub(in crate::engine) async fn run(&self, lane: Lane, until: Instant) -> Result<Option<Run>, StepError> {
        let reconnecting = match Handle::try_current() {
            Ok(current) => self.connections.choose(lane, &current),
            Err(_) => Arc::clone(self.connections.background()),
        };
        reconnecting.connection(until).await?;
        if !self.server.config.learns_uptime() {
            return Ok(None);
        }
        self.known_run().transpose()
    }

    /// The run of the server that was met last.
    pub(in crate::engine) fn known_run(&self) -> Option<Result<Run, StepError>> {
        self.server.uptime.run()
    }

    /// Host and port, or the path of the socket.
    pub(in crate::engine) fn server(&self) -> String {
        self.server.config.server()
    }

    /// Tells the operator if a master that was replaced would go on granting for those who have not heard of it.
    fn warn_of_second_masters(self: &Arc<Self>, keeper: &Handle) {
        let engine = Arc::clone(self);
        drop(keeper.spawn(async move {
            let mut command = ::redis::cmd("CONFIG");
            command.arg("GET").arg("min-replicas-*");
            let until = Instant::now() + engine.server.config.response_limit;
            // Who may not ask is not told.
            let Ok(reply) = engine.ask(&command, until).await else { return };
            let settings = ::redis::from_redis_value(reply).unwrap_or_default();
            if !diagnosis::stops_alone(&settings) {
                tracing::warn!(
                    server = %engine.server.config.server(),
                    "a master that was cut off goes on granting until its clients hear of the new one: set min-replicas-to-write 1 and min-replicas-max-lag 1"
                );
            }
        }));
    }

    /// Connects when something is asked for.
    pub(in crate::engine) fn new(
        config: RedisConfig,
        clock: Arc<dyn Clock>,
        keeper: Handle,
    ) -> Result<Arc<Self>, Error> {
        let server = Arc::new(Server::new(config, clock)?);
        let connections = Arc::new(Connections::new(&server, keeper.clone()));
        server.watch(&keeper);
        if let Some(failovers) = server.failovers() {
            drop(keeper.spawn(follow(failovers, Arc::downgrade(&connections))));
        }
        Ok(Arc::new(Self {
            signals: signals::start(&server, &keeper),
            updates: optimistic::Updates::new(&server, &keeper),
            confirming: Confirming::new(&server, &keeper),
            server,
            connections,
        }))
    }

    /// Asks something about the deployment, on the background connection.
    async fn ask(&self, command: &::redis::Cmd, until: Instant) -> Result<::redis::Value, StepError> {
        let connection = self.connections.background().connection(until).await?;
        connection
            .request(command, until)
            .await
            .map_err(|failure| failure.error)
    }

    /// Subscribes to a channel by its name.
    pub(in crate::engine) fn listen(&self, channel: &Arc<str>) -> Subscription {
        self.signals.subscribe(channel)
    }

    /// Optimistic updates on this server.
    pub(crate) fn updates(&self) -> &optimistic::Updates {
        &self.updates
    }
}

/// Cuts the links over whenever the state has moved.
async fn follow(mut failovers: watch::Receiver<u64>, connections: Weak<Connections>) {
    while failovers.changed().await.is_ok() {
        let Some(connections) = connections.upgrade() else {
            return;
        };
        connections.moved();
    }
}

fn connecting_error(error: StepError) -> Error {
    error.into_nameless_error("connecting")
}

pub(in crate::engine) fn keeper_ended() -> StepError {
    StepError::possible(Cause::Unreachable("the keeper's runtime has ended".to_owned()))
}

impl Engine for RedisEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.server.clock
    }

    fn perform(&self, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
        Box::pin(async move {
            if let Ok(current) = Handle::try_current() {
                let reconnecting = self.connections.choose(lane, &current);
                return perform(&reconnecting, self.confirming.as_ref(), step, limit).await;
            }
            // No runtime drives this future, so the keeper's does the work.
            let reconnecting = Arc::clone(self.connections.background());
            let confirming = self.confirming.clone();
            let work = self
                .connections
                .keeper()
                .spawn(async move { perform(&reconnecting, confirming.as_ref(), step, limit).await });
            work.await.unwrap_or_else(|_| Err(keeper_ended()))
        })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a> {
        Box::pin(async move {
            if let Ok(current) = Handle::try_current() {
                let reconnecting = self.connections.choose(Lane::Foreground, &current);
                return listing::list(&reconnecting, cursor, pattern, Instant::now() + limit).await;
            }
            // No runtime drives this future, so the keeper's does the work.
            let reconnecting = Arc::clone(self.connections.background());
            let pattern = pattern.to_owned();
            let work = self
                .connections
                .keeper()
                .spawn(async move { listing::list(&reconnecting, cursor, &pattern, Instant::now() + limit).await });
            work.await.unwrap_or_else(|_| Err(keeper_ended()))
        })
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.listen(&target.channel_of(topic))
    }

    fn hands_off(&self) -> bool {
        self.server.config.hands_off()
    }

    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        self.server.failovers()
    }

    fn round_trips(&self) -> u64 {
        self.server.round_trips()
    }
}

impl fmt::Debug for RedisEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisEngine")
            .field("node", &self.server)
            .finish_non_exhaustive()
    }
}
