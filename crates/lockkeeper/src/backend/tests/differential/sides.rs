//! The two engines of the differential test.

use std::sync::Arc;
use std::time::Duration;

use lockkeeper_testkit::RedisServer;
use tokio::runtime::Handle;

use crate::backend::embedded::EmbeddedEngine;
use crate::backend::embedded::tests::{Foreign, HandClock};
use crate::backend::recipes::mutex::native;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::backend::tests::redis_keys::RedisKeys;
use crate::engine::{Released, Reply, Step, StepError};

/// The two engines, with direct access to their keys. Both go by one clock, which stands still during a step.
pub(super) struct Sides<'a> {
    pub(super) redis: Arc<RedisEngine>,
    pub(super) embedded: EmbeddedEngine,
    /// The server time in microseconds since 1970.
    pub(super) now: u64,
    server: &'a RedisServer,
    pub(super) on_redis: RedisKeys,
    clock: Arc<HandClock>,
}

impl<'a> Sides<'a> {
    /// Both empty, at the server time `now`.
    pub(super) async fn begin(server: &'a RedisServer, now: u64) -> Self {
        let on_redis = RedisKeys::emptied(server).await;
        server.stop_clock(now);

        let (embedded, clock) = EmbeddedEngine::by_hand(now);
        let config = RedisConfig::from_url(&server.url()).unwrap();
        let redis = RedisEngine::connect(config, clock.clone(), Handle::current());

        Self {
            redis: redis.await.unwrap_or_else(|error| panic!("{error}")),
            embedded,
            now,
            server,
            on_redis,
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

    /// Waits until all signals that Redis has published so far have arrived.
    ///
    /// They share one connection, on which the confirmation of a new subscription cannot overtake them.
    pub(super) async fn wait_for_signals(&self) {
        let subscription = self.redis.listen("the end of the walk");
        subscription.channel().becomes_live().await;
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
        self.on_redis.write(key, value, life).await;
        self.embedded.put_foreign(key, value.clone(), life);
    }

    pub(super) async fn remove(&mut self, key: &str) {
        self.on_redis.remove(key).await;
        self.embedded.remove_key(key);
    }
}
