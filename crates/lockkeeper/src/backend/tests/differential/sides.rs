//! The two engines of the differential test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockkeeper_testkit::RedisServer;
use redis::aio::MultiplexedConnection;
use tokio::runtime::Handle;

use crate::backend::embedded::EmbeddedEngine;
use crate::backend::embedded::tests::{Foreign, HandClock};
use crate::backend::recipes::mutex::native;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::engine::{Released, Reply, Step, StepError};

const WRITE: &str = "redis.call('DEL', KEYS[1])
redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3))
if ARGV[1] ~= '' then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end";
const TTLS: &str = "local reply = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
    reply[#reply + 1] = {key, redis.call('PTTL', key)}
end
return reply";

/// The two engines, with direct access to their keys. Both go by one clock, which stands still during a step.
pub(super) struct Sides<'a> {
    pub(super) redis: Arc<RedisEngine>,
    pub(super) embedded: EmbeddedEngine,
    /// The server time in microseconds since 1970.
    pub(super) now: u64,
    server: &'a RedisServer,
    connection: MultiplexedConnection,
    clock: Arc<HandClock>,
}

impl<'a> Sides<'a> {
    /// Both empty, at the server time `now`.
    pub(super) async fn begin(server: &'a RedisServer, now: u64) -> Self {
        let mut connection = server.connection().await;
        // The server then expires keys only during a request, so never while its clock is being written.
        let mut reset = redis::pipe();
        reset.cmd("DEBUG").arg(("SET-ACTIVE-EXPIRE", 0)).cmd("FLUSHDB");
        reset.exec_async(&mut connection).await.unwrap();
        server.stop_clock(now);
        let (embedded, clock) = EmbeddedEngine::by_hand(now);
        let config = RedisConfig::from_url(&server.url()).unwrap();
        let redis = RedisEngine::connect(config, clock.clone(), Handle::current());
        Self {
            redis: redis.await.unwrap_or_else(|error| panic!("{error}")),
            embedded,
            now,
            server,
            connection,
            clock,
        }
    }

    /// Performs a step on the embedded engine, in as many parts as Redis gets it.
    pub(super) fn expected(&self, step: Step) -> Result<Reply, StepError> {
        if let Step::Release(release) = &step
            && native::is_native(release)
            && let Some(replies) = self.embedded.with_store(|store| native::release(store, release))
        {
            let serve = || {
                self.embedded
                    .with_store(|store| native::serve_waiters(store, &release.target))
            };
            let receivers = replies.shows_waiters.then(serve).flatten().unwrap_or(replies.receivers);
            return Ok(Reply::released(Released::Freed { receivers }));
        }
        Ok(self.embedded.perform_now(step)?.reply)
    }

    async fn script<T: redis::FromRedisValue>(&mut self, source: &str, key: &str, arguments: &[&str]) -> T {
        let mut call = redis::cmd("EVAL");
        call.arg((source, 1, key, arguments));
        call.query_async(&mut self.connection).await.unwrap()
    }

    /// Lets these milliseconds pass on both engines, or a few more if a key would expire just then.
    ///
    /// Redis keeps a key during the millisecond of its expiry, and the model does not.
    pub(super) fn lapse(&mut self, mut milliseconds: u64) {
        while self.embedded.has_ttl(milliseconds) {
            milliseconds += 1;
        }
        self.now += milliseconds * 1_000;
        self.clock.advance(Duration::from_millis(milliseconds));
        self.server.stop_clock(self.now);
    }

    pub(super) async fn write(&mut self, key: &str, value: &Foreign, life: Option<u64>) {
        let (mut numbers, mut members) = (Vec::new(), Vec::new());
        let life_text = life.map_or_else(String::new, |life| life.to_string());
        let mut arguments = vec![life_text.as_str()];
        match value {
            Foreign::Text(text) => arguments.extend(["SET", text]),
            Foreign::List => arguments.extend(["RPUSH", "x"]),
            Foreign::Queue(members) => {
                arguments.push("RPUSH");
                arguments.extend(members.iter().map(String::as_str));
            }
            Foreign::Scores(scores) | Foreign::Permits(scores) => {
                numbers.extend(scores.iter().map(|(_, score)| score.to_string()));
                arguments.push("ZADD");
                let is_bytes = matches!(value, Foreign::Permits(_));
                members.extend(
                    scores
                        .iter()
                        .map(|(member, _)| if is_bytes { as_bytes(member) } else { member.clone() }),
                );
                for (member, score) in members.iter().zip(&numbers) {
                    arguments.extend([score.as_str(), member.as_str()]);
                }
            }
            Foreign::Hash(fields) => {
                arguments.push("HSET");
                arguments.extend(
                    fields
                        .iter()
                        .flat_map(|(field, value)| [field.as_str(), value.as_str()]),
                );
            }
        }
        let () = self.script(WRITE, key, &arguments).await;
        self.embedded.put_foreign(key, value.clone(), life);
    }

    pub(super) async fn remove(&mut self, key: &str) {
        redis::cmd("DEL")
            .arg(key)
            .exec_async(&mut self.connection)
            .await
            .unwrap();
        self.embedded.remove_key(key);
    }

    /// The TTL of each key on Redis, in milliseconds.
    pub(super) async fn ttls_on_redis(&mut self) -> BTreeMap<String, Option<u64>> {
        let ttls: Vec<(String, i64)> = self.script(TTLS, "", &[]).await;
        let ttls = ttls.into_iter().map(|(key, left)| (key, u64::try_from(left).ok()));
        ttls.collect()
    }

    pub(super) async fn scores_on_redis(&mut self, key: &str) -> Option<BTreeMap<String, i64>> {
        let mut range = redis::cmd("ZRANGE");
        range.arg((key, 0, -1, "WITHSCORES"));
        let scores: Vec<(String, f64)> = range.query_async(&mut self.connection).await.ok()?;
        let whole = |(member, score): (String, f64)| (member, format!("{score:.0}").parse().unwrap());
        (!scores.is_empty()).then(|| scores.into_iter().map(whole).collect())
    }

    pub(super) async fn text_on_redis(&mut self, key: &str) -> Option<String> {
        let value: redis::RedisResult<Option<String>> =
            redis::cmd("GET").arg(key).query_async(&mut self.connection).await;
        value.ok().flatten()
    }
}

/// Decodes a permit id from hex digits. The ids in this test are valid UTF-8.
fn as_bytes(id: &str) -> String {
    let byte = |place: usize| u8::from_str_radix(&id[place..place + 2], 16).expect("hex digits");
    (0..id.len()).step_by(2).map(|place| char::from(byte(place))).collect()
}
