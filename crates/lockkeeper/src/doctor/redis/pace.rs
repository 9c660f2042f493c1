//! Measures how long a master's replicas take to confirm a write.
//!
//! A grant waits for its slowest replica, so that one sets the pace of every lock. A replica that does not confirm at
//! all is missing rather than slow, and is left out.

use std::time::Duration;

use redis::{Value, cmd};

use super::fields::ReplyFields;
use crate::backend::redis::RedisConfig;
use crate::backend::redis::cluster::map::SlotMap;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::probe_key::PROBE_PREFIX;
use crate::backend::redis::reply::{number, time_reply};
use crate::backend::redis::slot::{SLOTS, clock_key_in};
use crate::base::process::ProcessId;

/// The time from which a confirmation counts as slow.
const SLOW_FROM: Duration = Duration::from_millis(200);

/// How many confirmations in a row must be slow, so that one stall of a machine causes no finding.
const SAMPLES: usize = 3;

/// The timeout of each `WAIT`. It outlasts the period of a tool that acknowledges once a second.
const WAIT_TIMEOUT_MS: u64 = 1_500;

/// The lifetime of the written key, in case the diagnosis is cancelled.
const KEY_TTL_MS: u64 = 5_000;

/// The result of a measurement in which every confirmation was slow.
pub(super) struct SlowConfirmation {
    pub(super) quickest: Duration,
    /// The addresses of the replicas that confirm last. Empty if this user may not run `INFO`.
    pub(super) slowest_replicas: Vec<String>,
}

impl SlowConfirmation {
    /// Times the confirmation by `awaited` replicas. Returns `None` if it is quick, or if this user may not write.
    pub(super) async fn find(master: &RedisConfig, awaited: u64) -> Option<Self> {
        let writer = Writer {
            connection: AdminConnection::open(master).await.ok()?,
            key: unused_key(master).await?,
        };
        let slow = writer.measure(awaited).await;
        drop(writer.connection.request(cmd("PEXPIRE").arg((&writer.key, 0))).await);
        slow
    }
}

/// A key with a random name, in a slot of this master.
async fn unused_key(master: &RedisConfig) -> Option<String> {
    let mut name = ProcessId::random().to_string();
    if master.of_cluster {
        let map = SlotMap::read(master).await.ok()?;
        let is_own = |(host, port): &(String, u16)| master.at(host, *port).server() == master.server();
        let slot = (0..SLOTS).find(|slot| map.master_of(*slot).is_some_and(is_own))?;

        // The name of a clock key has the hash tag of its slot.
        name = clock_key_in(slot, &name);
    }
    Some(format!("{PROBE_PREFIX}{name}"))
}

/// One write, and its confirmation.
struct Sample {
    confirmed: u64,
    /// The time by the master's clock, which leaves out the doctor's own distance.
    took: Duration,
}

/// Writes a key before each `WAIT`, which covers only the writes of its own connection.
struct Writer {
    connection: AdminConnection,
    key: String,
}

impl Writer {
    async fn measure(&self, awaited: u64) -> Option<SlowConfirmation> {
        // The samples must begin right after a confirmation. Otherwise a replica that acknowledges periodically looks
        // quick if it happens to be due. So the first write only counts the replicas, and is repeated after a timeout.
        let replicas = self.sample(awaited).await?.confirmed.min(awaited);
        if replicas == 0 {
            return None;
        }
        if replicas < awaited {
            self.sample(replicas).await?;
        }

        let offset_before = self.offset().await;
        let mut quickest = Duration::MAX;
        for _ in 0..SAMPLES {
            let sample = self.sample(replicas).await?;
            if sample.took < SLOW_FROM || sample.confirmed < replicas {
                return None;
            }
            quickest = quickest.min(sample.took);
        }

        Some(SlowConfirmation {
            quickest,
            slowest_replicas: self.slowest(replicas, offset_before).await.unwrap_or_default(),
        })
    }

    /// Writes, and waits for `replicas`. Returns `None` if a command fails.
    async fn sample(&self, replicas: u64) -> Option<Sample> {
        let mut commands = redis::pipe();
        commands.cmd("TIME").add_command(self.write());
        commands.cmd("WAIT").arg((replicas, WAIT_TIMEOUT_MS)).cmd("TIME");

        let replies = self.connection.request_all(&commands).await.ok()?;
        let [before, Value::Okay, confirmed, after] = &replies[..] else {
            return None;
        };
        Some(Sample {
            confirmed: number(confirmed)?,
            took: Duration::from_micros(time_reply(after)?.saturating_sub(time_reply(before)?)),
        })
    }

    /// Writes, waits for all but one of the `replicas`, and returns those that are still behind.
    ///
    /// A replica that has acknowledged nothing beyond `offset_before` is silent, and is left out.
    async fn slowest(&self, replicas: u64, offset_before: Option<u64>) -> Option<Vec<String>> {
        let mut commands = redis::pipe();
        commands.add_command(self.write()).cmd("INFO").arg("replication");
        commands.cmd("WAIT").arg((replicas - 1, WAIT_TIMEOUT_MS));
        commands.cmd("INFO").arg("replication");

        let replies = self.connection.request_all(&commands).await.ok()?;
        let [Value::Okay, written, _, waited] = <[Value; 4]>::try_from(replies).ok()? else {
            return None;
        };

        let behind = offset_before? + 1..ReplyFields::parse(written).number("master_repl_offset")?;
        let slowest = acknowledged_offsets(&ReplyFields::parse(waited))
            .filter(|(_, offset)| behind.contains(offset))
            .map(|(address, _)| address)
            .collect();
        Some(slowest)
    }

    /// The master's position in its replication stream.
    async fn offset(&self) -> Option<u64> {
        let info = ReplyFields::query(&self.connection, cmd("INFO").arg("replication")).await;
        info.ok()?.number("master_repl_offset")
    }

    fn write(&self) -> redis::Cmd {
        cmd("SET").arg((&self.key, "", "PX", KEY_TTL_MS)).take()
    }
}

/// Reads each replica's address and offset from lines such as `slave0:ip=10.0.0.2,port=6379,offset=512`.
fn acknowledged_offsets(info: &ReplyFields) -> impl Iterator<Item = (String, u64)> {
    info.0.values().filter_map(|line| {
        let field = |prefix: &str| line.split(',').find_map(|field| field.strip_prefix(prefix));
        let address = format!("{}:{}", field("ip=")?, field("port=")?);
        Some((address, field("offset=")?.parse().ok()?))
    })
}
