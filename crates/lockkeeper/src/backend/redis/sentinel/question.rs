//! Connects to one sentinel, asks it for the master, and parses its replies.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::{Pipeline, PushInfo, Value};
use tokio::time::{sleep, timeout};

use super::Sentinels;
use super::instance::{distinct_replicas, number_field};
use crate::backend::redis::config::{Confirmation, RedisConfig};
use crate::backend::redis::confirmation::Question;
use crate::backend::redis::master::CurrentMaster;
use crate::backend::redis::raw::{DriverConnection, PushHandler, connect};
use crate::backend::redis::refusal::{not_connected, note_sentinel_login, unless_refused};
use crate::backend::redis::reply::{HostAndPort, host_and_port, not_understood, text};
use crate::base::clock::SystemClock;
use crate::base::dns::lookup_note;
use crate::base::task::join_all;
use crate::base::timeouts::{CONNECT_INTERVAL, NO_REPLY_AFTER};
use crate::connect::timeout_unless_resolving;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The channel on which a sentinel announces a failover.
const FAILOVER_CHANNEL: &str = "+switch-master";

/// The error code with which `SENTINEL CKQUORUM` says no. It is an answer, and not a refusal.
const NO_QUORUM: &str = "NOQUORUM";

/// Whether a sentinel reaches enough others for a failover. If it does, it also learns of each failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentinelQuorum {
    Reached,
    Missing,
    /// The sentinel was not asked, has refused the command, or has not replied.
    Unknown,
}

impl SentinelQuorum {
    /// Parses the reply to `SENTINEL CKQUORUM`.
    pub(crate) fn of(reply: &Value) -> Self {
        match reply {
            Value::SimpleString(text) if text.starts_with("OK") => Self::Reached,
            Value::ServerError(error) if error.code() == NO_QUORUM => Self::Missing,
            _ => Self::Unknown,
        }
    }
}

/// A sentinel's replies to one question.
#[derive(Clone, Debug)]
pub(super) struct SentinelReply {
    /// The master, if the sentinel knows one of this name. The error is its refusal to say.
    pub(super) master: Result<Option<HostAndPort>, StepError>,
    /// The number that rises with each failover, unless the sentinel was not asked for it, or has refused.
    pub(super) epoch: Option<u64>,
    pub(super) quorum: SentinelQuorum,
    /// How many replicas the sentinel knows, or 0 if it was not asked. The error is its refusal to say.
    pub(super) replicas: Result<u32, Question>,
}

impl Sentinels {
    /// Whether no other sentinel can outvote the one that the client reaches.
    pub(super) const fn has_one_address(&self) -> bool {
        self.members.len() == 1
    }

    /// Connects to a sentinel, subscribes to its announcements, and asks it for the first time.
    pub(super) async fn subscribe(
        &self,
        sentinel: &RedisConfig,
        connect_timeout: Duration,
    ) -> Result<(DriverConnection, SentinelReply), StepError> {
        let mut commands = redis::pipe();
        commands.cmd("SUBSCRIBE").arg(FAILOVER_CHANNEL);
        self.add_question(&mut commands);

        // The subscription may be refused. The next question then finds a failover, a second later.
        let (driver, replies) = self.open(sentinel, &commands, connect_timeout).await?;
        let (_subscription, replies) = replies.split_first().ok_or_else(not_understood)?;
        Ok((driver, self.parse(replies)?))
    }

    pub(super) async fn ask(&self, driver: &mut DriverConnection) -> Result<SentinelReply, StepError> {
        let mut commands = redis::pipe();
        self.add_question(&mut commands);
        self.parse(&self.send(driver, &commands).await?)
    }

    /// Counts the sentinel's replicas, each once although it may know one under several addresses.
    pub(super) async fn count_replicas(&self, driver: &mut DriverConnection) -> Option<u32> {
        let mut commands = redis::pipe();
        self.add_command(&mut commands, "MASTER");
        self.add_command(&mut commands, "REPLICAS");

        let replies = self.send(driver, &commands).await.ok()?;
        let [master, replicas] = replies.first_chunk()?;
        distinct_replicas(master, replicas.as_sequence()?)
    }

    fn add_question(&self, commands: &mut Pipeline) {
        if self.has_one_address() || self.config.replicas == Confirmation::Automatic {
            self.add_command(commands, "MASTER");
        }
        if self.has_one_address() {
            self.add_command(commands, "CKQUORUM");
        }

        // The address comes last, so that it is never older than the epoch. `SENTINEL MASTER` has an address too, but
        // the sentinel that leads a failover shows the old one there, beside the new epoch.
        self.add_command(commands, "GET-MASTER-ADDR-BY-NAME");
    }

    pub(super) fn add_command(&self, commands: &mut Pipeline, subcommand: &str) {
        commands.cmd("SENTINEL").arg(subcommand).arg(&self.group.master);
    }

    fn parse(&self, replies: &[Value]) -> Result<SentinelReply, StepError> {
        let (address, earlier) = replies.split_last().ok_or_else(not_understood)?;
        let details = earlier.first();
        let number = |name| number_field(details?, name);

        Ok(SentinelReply {
            master: self.unless_refused(address).map(host_and_port),
            epoch: number("config-epoch"),
            quorum: earlier.get(1).map_or(SentinelQuorum::Unknown, SentinelQuorum::of),
            replicas: match details {
                Some(details) if self.refuses_command(details) => Err("SENTINEL MASTER"),
                _ => Ok(number("num-slaves")
                    .and_then(|count| count.try_into().ok())
                    .unwrap_or(0)),
            },
        })
    }

    /// Whether the sentinel forbids or lacks the command, as opposed to knowing no master of this name.
    pub(super) fn refuses_command(&self, reply: &Value) -> bool {
        let cause = self.unless_refused(reply).map_err(|error| error.cause);
        matches!(
            cause,
            Err(Cause::Refused(Refusal::Permission | Refusal::Unsupported, _))
        )
    }

    fn unless_refused<'a>(&self, reply: &'a Value) -> Result<&'a Value, StepError> {
        if SentinelQuorum::of(reply) == SentinelQuorum::Missing {
            return Ok(reply);
        }
        unless_refused(&self.config, reply).map_err(note_sentinel_login)
    }

    /// Connects to a sentinel, and sends the first commands.
    async fn open(
        &self,
        sentinel: &RedisConfig,
        commands: &Pipeline,
        connect_timeout: Duration,
    ) -> Result<(DriverConnection, Vec<Value>), StepError> {
        let attempt = || async {
            let mut driver = connect(sentinel, &self.config, None, self.on_announcement()).await?;
            let replies = self.send(&mut driver, commands).await?;
            Ok((driver, replies))
        };

        // An attempt can hang although the sentinel is back, so others join it. The first result counts.
        let first_result = async {
            let mut attempts = FuturesUnordered::new();
            loop {
                attempts.push(attempt());
                tokio::select! {
                    biased;
                    Some(result) = attempts.next() => return result,
                    () = self.next_attempt_due() => {}
                }
            }
        };

        match timeout_unless_resolving(connect_timeout, || sentinel.server(), first_result).await {
            Ok(result) => result.map_err(note_sentinel_login),
            Err(waited) => {
                let deployment = self.config.server();
                let note = lookup_note(&sentinel.server());
                Err(StepError::not_sent(format!(
                    "timed out after {waited:?} waiting for a sentinel of {deployment}{note}"
                )))
            }
        }
    }

    /// Waits until another attempt to connect may join a silent one. Each costs a busy sentinel a handshake.
    async fn next_attempt_due(&self) {
        sleep(NO_REPLY_AFTER).await;
        drop(timeout(CONNECT_INTERVAL, self.hurry.subscribe().changed()).await);
    }

    /// Hurries all connections when a failover of this master is announced. The sentinels may watch many others.
    fn on_announcement(&self) -> PushHandler {
        let hurry = self.hurry.clone();
        let name = self.group.master.clone();
        Box::new(move |push: PushInfo| {
            // The data are the channel and the message, `<name> <old host> <old port> <new host> <new port>`.
            let message = push.data.get(1).and_then(text).unwrap_or_default();
            if message.split(' ').next() == Some(&name) {
                hurry.send_replace(());
            }
        })
    }

    /// Sends a pipeline. Error replies are returned as values.
    async fn send(&self, driver: &mut DriverConnection, commands: &Pipeline) -> Result<Vec<Value>, StepError> {
        let replies = driver.multiplexed.send_packed_commands(commands, 0, commands.len());
        replies.await.map_err(|error| not_connected(&self.config, &error))
    }

    /// Sends `SENTINEL <subcommand> <master>` on a connection of its own.
    async fn ask_once(&self, sentinel: &RedisConfig, subcommand: &str) -> Result<Value, StepError> {
        let mut command = redis::pipe();
        self.add_command(&mut command, subcommand);

        let (_, replies) = self
            .open(sentinel, &command, self.config.options.connect_timeout)
            .await?;
        let reply = replies.first().ok_or_else(not_understood)?;
        self.unless_refused(reply).cloned()
    }
}

/// Sends `SENTINEL <subcommand> <master>` to each sentinel, and returns each sentinel's address with its reply.
///
/// The doctor (`doctor/`) uses this to check the deployment's settings.
///
/// Returns `None` if the configuration has no sentinels.
pub(crate) async fn ask_each(
    config: &RedisConfig,
    subcommand: &str,
) -> Option<Vec<(String, Result<Value, StepError>)>> {
    let master = CurrentMaster::new(config, &(Arc::new(SystemClock) as _), Arc::default());
    let sentinels = &Sentinels::new(config, config.sentinels()?, master);
    let ask = |one| async move { (RedisConfig::server(one), sentinels.ask_once(one, subcommand).await) };
    Some(join_all(sentinels.members.iter().map(ask)).await)
}
