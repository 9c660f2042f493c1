//! Direct access to the keys of a Redis server whose clock a test sets.

use std::collections::BTreeMap;

use lockkeeper_testkit::RedisServer;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, FromRedisValue, RedisResult, cmd};

use crate::backend::embedded::tests::Foreign;

/// Replaces a key. The arguments are its TTL or "" for none, the command that writes it, and that command's arguments.
const WRITE: &str = "redis.call('DEL', KEYS[1])
redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3))
if ARGV[1] ~= '' then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end";

/// Returns each key with its `PTTL`.
const TTLS: &str = "local reply = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
    reply[#reply + 1] = {key, redis.call('PTTL', key)}
end
return reply";

pub(super) struct RedisKeys(MultiplexedConnection);

impl RedisKeys {
    pub(super) async fn emptied(server: &RedisServer) -> Self {
        let keys = Self(server.connection().await);
        // The server then expires keys only during a request, so never while its clock is being written.
        keys.run(cmd("DEBUG").arg(("SET-ACTIVE-EXPIRE", 0))).await;
        keys.run(&cmd("FLUSHDB")).await;
        keys
    }

    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> RedisResult<T> {
        command.query_async(&mut self.0.clone()).await
    }

    pub(super) async fn run(&self, command: &Cmd) {
        self.query::<()>(command).await.unwrap();
    }

    pub(super) async fn write(&self, key: &str, value: &Foreign, life: Option<u64>) {
        let mut call = cmd("EVAL");
        call.arg((WRITE, 1, key, life.map_or_else(String::new, |life| life.to_string())));
        match value {
            Foreign::Text(text) => call.arg(("SET", text)),
            Foreign::List => call.arg(("RPUSH", "x")),
            Foreign::Queue(members) => call.arg(("RPUSH", members)),
            Foreign::Scores(scores) => {
                let pairs: Vec<_> = scores.iter().map(|(member, score)| (score, member)).collect();
                call.arg(("ZADD", pairs))
            }
            Foreign::Permits(scores) => {
                let pairs: Vec<_> = scores.iter().map(|(id, score)| (score, from_hex(id))).collect();
                call.arg(("ZADD", pairs))
            }
            Foreign::Hash(fields) => call.arg(("HSET", fields)),
        };

        self.run(&call).await;
    }

    pub(super) async fn remove(&self, key: &str) {
        self.run(cmd("DEL").arg(key)).await;
    }

    /// The TTL of each key in milliseconds; `None` if it has no expiry.
    pub(super) async fn ttls(&self) -> BTreeMap<String, Option<u64>> {
        let ttls: Vec<(String, i64)> = self.query(cmd("EVAL").arg((TTLS, 0))).await.unwrap();
        let ttls = ttls.into_iter().map(|(key, left)| (key, u64::try_from(left).ok()));
        ttls.collect()
    }

    pub(super) async fn scores(&self, key: &str) -> Option<BTreeMap<String, i64>> {
        let scores: Vec<(String, f64)> = self.query(cmd("ZRANGE").arg((key, 0, -1, "WITHSCORES"))).await.ok()?;
        let whole = |(member, score): (String, f64)| (member, format!("{score:.0}").parse().unwrap());
        (!scores.is_empty()).then(|| scores.into_iter().map(whole).collect())
    }

    pub(super) async fn text(&self, key: &str) -> Option<String> {
        self.query(cmd("GET").arg(key)).await.ok().flatten()
    }
}

fn from_hex(id: &str) -> Vec<u8> {
    let byte = |place: usize| u8::from_str_radix(&id[place..place + 2], 16).expect("hex digits");
    (0..id.len()).step_by(2).map(byte).collect()
}
