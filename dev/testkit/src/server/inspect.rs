//! Inspects a server's clients, command counters and keys.
//!
//! Each query uses a new connection and times out after ten seconds of real time. So a frozen server fails a test
//! instead of hanging it. The queries appear in the server's counters too.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, IntoConnectionInfo, cmd};

use super::RedisServer;
use crate::real_time;

/// Timeout for one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The server's counters for one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CommandStatistics {
    /// How often it ran.
    pub calls: u64,
    /// Processor time it took, in microseconds.
    pub microseconds: u64,
    /// How often it was refused before it ran.
    pub rejected: u64,
    /// How often it ran and ended in an error.
    pub failed: u64,
}

/// One line of `CLIENT LIST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectedClient {
    fields: BTreeMap<String, String>,
}

impl ConnectedClient {
    /// Returns a field such as `id`, `addr` or `cmd`, or an empty string if it is missing.
    #[must_use]
    pub fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// The client's name, or an empty string.
    #[must_use]
    pub fn name(&self) -> &str {
        self.field("name")
    }

    /// The last command in lower case, such as `client|list`.
    #[must_use]
    pub fn command(&self) -> &str {
        self.field("cmd")
    }

    /// Number of channels and patterns it is subscribed to, sharded ones included.
    #[must_use]
    pub fn subscriptions(&self) -> u64 {
        ["sub", "psub", "ssub"]
            .iter()
            .filter_map(|name| self.field(name).parse::<u64>().ok())
            .sum()
    }
}

impl RedisServer {
    /// A new connection for commands, on the runtime of the caller.
    ///
    /// It has no response timeout of its own: with tokio's clock paused that timeout would expire at once. Put
    /// [`real_time::timeout`] around calls that may hang.
    ///
    /// # Panics
    ///
    /// If there is no connection after ten seconds of real time.
    pub async fn connection(&self) -> MultiplexedConnection {
        self.connection_for_db(0).await
    }

    /// As [`connection`](Self::connection), to the database with this number.
    ///
    /// # Panics
    ///
    /// If there is no connection after ten seconds of real time.
    pub async fn connection_for_db(&self, database: u32) -> MultiplexedConnection {
        self.connection_by(&self.url_for_db(database)).await
    }

    /// As [`connection`](Self::connection), with the login and the protocol of this URL.
    ///
    /// # Panics
    ///
    /// If there is no connection after ten seconds of real time.
    pub async fn connection_by(&self, url: &str) -> MultiplexedConnection {
        let target = url.into_connection_info().expect("the server's address is valid");
        // This saves a round trip for each query.
        let settings = target.redis_settings().clone().set_skip_set_lib_name();
        let client = Client::open(target.set_redis_settings(settings)).expect("the server's address is valid");

        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None);
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        real_time::timeout(QUERY_TIMEOUT, connecting)
            .await
            .unwrap_or_else(|elapsed| panic!("connecting to {}: {elapsed}", self.address()))
            .unwrap_or_else(|error| panic!("connecting to {}: {error}", self.address()))
    }

    /// Runs one command on a fresh connection.
    ///
    /// # Panics
    ///
    /// If it fails or is not answered within ten seconds of real time.
    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> T {
        let mut connection = self.connection().await;
        real_time::timeout(QUERY_TIMEOUT, command.query_async(&mut connection))
            .await
            .unwrap_or_else(|elapsed| panic!("asking {}: {elapsed}", self.address()))
            .unwrap_or_else(|error| panic!("asking {}: {error}", self.address()))
    }

    /// Closes the connections of all clients, except those of subscribers and replicas.
    pub async fn disconnect_clients(&self) {
        let _: u64 = self.query(cmd("CLIENT").arg(&["KILL", "TYPE", "normal"])).await;
    }

    /// Closes the links of this master's replicas. They connect again by themselves.
    pub async fn disconnect_replicas(&self) {
        let _: u64 = self.query(cmd("CLIENT").arg(&["KILL", "TYPE", "replica"])).await;
    }

    /// Changes a setting until the server restarts.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn set_config(&self, name: &str, value: &str) {
        let () = self.query(cmd("CONFIG").arg(&["SET", name, value])).await;
    }

    /// All connected clients, including this query's connection.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn client_list(&self) -> Vec<ConnectedClient> {
        let text: String = self.query(cmd("CLIENT").arg("LIST")).await;
        text.lines()
            .map(|line| ConnectedClient {
                fields: line
                    .split(' ')
                    .filter_map(|pair| pair.split_once('='))
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
            })
            .collect()
    }

    /// Counters by lower-case command name, such as `client|list`.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn command_stats(&self) -> BTreeMap<String, CommandStatistics> {
        let text: String = self.query(cmd("INFO").arg("commandstats")).await;
        text.lines().filter_map(command_statistics).collect()
    }

    /// How often `command` ran (lower case, as in [`command_stats`](Self::command_stats)).
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn calls(&self, command: &str) -> u64 {
        self.command_stats()
            .await
            .get(command)
            .map_or(0, |statistics| statistics.calls)
    }

    /// Number of commands that ran since the server started, commands of scripts included.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn total_commands(&self) -> u64 {
        self.info_field("stats", "total_commands_processed")
            .await
            .parse()
            .expect("a counter is a number")
    }

    /// One field of a section of `INFO`.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query), and if the field is missing.
    pub async fn info_field(&self, section: &str, field: &str) -> String {
        let text: String = self.query(cmd("INFO").arg(section)).await;
        text.lines()
            .find_map(|line| line.split_once(':').filter(|(name, _)| *name == field))
            .map(|(_, value)| value.to_owned())
            .unwrap_or_else(|| panic!("INFO {section} has no {field}"))
    }

    /// Channels with at least one subscriber, sharded ones included, sorted.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn pubsub_channels(&self) -> Vec<String> {
        let mut channels: Vec<String> = self.query(cmd("PUBSUB").arg("CHANNELS")).await;
        if self.version().has_sharded_channels() {
            let sharded: Vec<String> = self.query(cmd("PUBSUB").arg("SHARDCHANNELS")).await;
            channels.extend(sharded);
        }
        channels.sort();
        channels
    }

    /// The keys of database 0, sorted, without the process records and the clock keys, which belong to no name.
    ///
    /// # Panics
    ///
    /// As [`query`](Self::query).
    pub async fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.query(cmd("KEYS").arg("*")).await;
        keys.retain(|key| !key.starts_with("lockkeeper_process:") && !key.starts_with("lockkeeper_clock:"));
        keys.sort();
        keys
    }
}

/// Reads a line like `cmdstat_get:calls=1,usec=2,usec_per_call=2.00,rejected_calls=0,failed_calls=0`.
fn command_statistics(line: &str) -> Option<(String, CommandStatistics)> {
    let (name, values) = line.strip_prefix("cmdstat_")?.split_once(':')?;
    let value = |wanted: &str| {
        values
            .split(',')
            .filter_map(|pair| pair.split_once('='))
            .find(|(field, _)| *field == wanted)
            .and_then(|(_, number)| number.trim().parse().ok())
            .unwrap_or(0)
    };

    let statistics = CommandStatistics {
        calls: value("calls"),
        microseconds: value("usec"),
        rejected: value("rejected_calls"),
        failed: value("failed_calls"),
    };
    Some((name.to_owned(), statistics))
}
