//! The engine against real servers.

mod confirming;
mod connecting;
mod connection_kinds;
mod late;
mod layout;
#[cfg(feature = "__full-tests")]
mod masters;
mod permissions;
mod planted;
mod refusals;
mod renewal;
mod rwlock;
mod scripts;
mod semaphores;
mod sharding;
mod signals;
mod tokens;
mod uncontended;
mod unknown;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::FromRedisValue;
use redis::aio::PubSub;
use tokio::runtime::{Builder, Runtime};

use super::{RedisConfig, RedisEngine};
use crate::backend::tests::stopped_timers::stop_timers;
use crate::base::clock::SystemClock;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Answer, Engine, ForceRelease, InFlightRequests, Inspect, Inspection, Layout, NewTtl, Release,
    Released, Renew, RenewalKind, Renewed, Reply, Step, StepError, StepOrigin, Target, TypedStep, mutex_in,
};
use crate::error::Error;

const FREED: Result<Released, StepError> = Ok(Released::Freed { receivers: 0 });

const BOTH: [Layout; 2] = [Layout::Redisson, Layout::Plain];

/// Longer than anything a test waits for.
const LONG_TIMEOUT: Duration = Duration::from_secs(10);

/// The response timeout, unless a test is about it.
const LIMIT: Duration = Duration::from_secs(2);

/// A background runtime on its own thread, like a keeper's.
struct Keeper(Option<Runtime>);

impl Keeper {
    fn start() -> Self {
        Self(Some(
            Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
        ))
    }

    fn handle(&self) -> &tokio::runtime::Handle {
        self.0.as_ref().unwrap().handle()
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // Dropping it would wait, which is not allowed in async code.
            runtime.shutdown_background();
        }
    }
}

/// A server and an engine on it.
struct EngineOnRedis {
    engine: Arc<RedisEngine>,
    keeper: Keeper,
    server: RedisServer,
}

impl EngineOnRedis {
    async fn new() -> Self {
        Self::on(RedisServer::start(), |config| config).await
    }

    async fn on(server: RedisServer, adjust: impl FnOnce(RedisConfig) -> RedisConfig) -> Self {
        let url = server.url();
        Self::through(server, &url, adjust).await
    }

    async fn through(server: RedisServer, url: &str, adjust: impl FnOnce(RedisConfig) -> RedisConfig) -> Self {
        let keeper = Keeper::start();
        let config = adjust(RedisConfig::from_url(url).unwrap());
        let engine = RedisEngine::connect(config, Arc::new(SystemClock), keeper.handle().clone())
            .await
            .unwrap();
        Self { engine, keeper, server }
    }

    /// Runs one command on a connection of the test's own.
    async fn ask<T: FromRedisValue>(&self, words: &[&str]) -> T {
        let mut command = redis::cmd(words[0]);
        for word in &words[1..] {
            command.arg(word);
        }
        self.server.query(&command).await
    }

    /// Runs `steps`, and returns their result and the number of their requests. It is exact after [`stop_timers`].
    async fn counting<T>(&self, steps: impl Future<Output = T>) -> (T, u64) {
        let before = self.engine.round_trips();
        (steps.await, self.engine.round_trips() - before)
    }

    async fn acquire(&self, acquire: &Acquire) -> Result<Acquired, StepError> {
        self.acquire_on(StepOrigin::Caller, acquire.clone()).await
    }

    async fn acquire_on(&self, origin: StepOrigin, acquire: Acquire) -> Result<Acquired, StepError> {
        Ok(self.perform_on(origin, acquire, LIMIT).await?.reply)
    }

    async fn granted(&self, acquire: &Acquire) -> (u64, u32) {
        match self.acquire(acquire).await {
            Ok(Acquired::Granted { first_token, block }) => (first_token, block),
            other => panic!("{other:?}"),
        }
    }

    /// Expects a busy reply for a new owner, and returns the time left.
    async fn busy(&self, target: &Arc<Target>) -> Option<u64> {
        self.busy_as(target, &owner()).await
    }

    /// Like `busy`, for a given owner id.
    async fn busy_as(&self, target: &Arc<Target>, owner: &Owner) -> Option<u64> {
        match self.acquire(&asking(target, owner)).await {
            Ok(Acquired::Busy(busy)) => busy.time_left_ms,
            other => panic!("{other:?}"),
        }
    }

    async fn release(&self, target: &Arc<Target>, owner: &Owner) -> Result<Released, StepError> {
        let step = Release::new(target, owner);
        Ok(self.perform(step).await?.reply.outcome)
    }

    async fn force_release(&self, target: &Arc<Target>) -> Result<bool, StepError> {
        let step = ForceRelease(Arc::clone(target));
        Ok(self.perform(step).await?.reply)
    }

    async fn renew(&self, entries: Vec<Renew>) -> Result<Vec<Result<Renewed, StepError>>, StepError> {
        Ok(self.perform(entries).await?.reply)
    }

    async fn inspect(&self, target: &Target) -> Inspection {
        let step = Inspect::of(target.name.clone());
        *self.perform(step).await.unwrap().reply
    }

    async fn perform<S: TypedStep>(&self, step: S) -> Result<Answer<S::Reply>, StepError> {
        self.perform_on(StepOrigin::Caller, step, LIMIT).await
    }

    async fn perform_on<S: TypedStep>(
        &self,
        origin: StepOrigin,
        step: S,
        timeout: Duration,
    ) -> Result<Answer<S::Reply>, StepError> {
        let engine: &dyn Engine = &*self.engine;
        engine.ask(origin, step, timeout).await
    }
}

/// A separate client that subscribes to every channel.
struct Subscriber(PubSub);

impl Subscriber {
    async fn new(redis: &EngineOnRedis) -> Self {
        let client = redis::Client::open(redis.server.url()).unwrap();
        let mut subscriber = client.get_async_pubsub().await.unwrap();
        subscriber.psubscribe("*").await.unwrap();
        Self(subscriber)
    }

    /// Returns the messages since the last call, in order. Publishes a marker to find their end.
    async fn received(&mut self, redis: &EngineOnRedis) -> Vec<(String, String)> {
        let _: u64 = redis.ask(&["PUBLISH", "mark", "mark"]).await;

        let mut received = Vec::new();
        let mut messages = self.0.on_message();
        loop {
            let message = tokio::time::timeout(LONG_TIMEOUT, messages.next()).await;
            let message = message.unwrap().expect("the connection lives");
            if message.get_channel_name() == "mark" {
                return received;
            }
            received.push((message.get_channel_name().to_owned(), message.get_payload().unwrap()));
        }
    }
}

fn published(channel: &str, message: &str) -> (String, String) {
    (channel.to_owned(), message.to_owned())
}

/// A slow attempt to connect is hedged, so a further connection may exist for a moment.
async fn wait_for_our_connections(server: &RedisServer, wanted: usize) {
    wait_until("the number of connections", LONG_TIMEOUT, async || {
        let clients = server.client_list().await;
        let ours = clients.iter().filter(|client| client.name().contains(":lockkeeper-"));
        let found = ours.count();
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

fn target(layout: Layout, name: &str) -> Arc<Target> {
    Arc::new(Target::new(mutex_in(layout), Name::new(name).unwrap()))
}

fn owner() -> Owner {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    Owner::from_text(&format!("test:{}", NEXT.fetch_add(1, Ordering::Relaxed)))
}

/// An acquire with a lease of 30 s and a block of one token.
fn asking(target: &Arc<Target>, owner: &Owner) -> Acquire {
    Acquire::new(target, owner, 30_000)
}

/// A renewal of a hold that was taken with [`asking`].
fn renewing(target: &Arc<Target>, owner: &Owner) -> Renew {
    Renew {
        kind: RenewalKind::Scheduled,
        target: Arc::clone(target),
        owner: owner.clone(),
        ttl: NewTtl::AtLeast(30_000),
        longest_ms: 30_000,
        requests: Arc::new(InFlightRequests::new()),
    }
}

async fn connecting(url: &str, keeper: &Keeper) -> Result<Arc<RedisEngine>, Error> {
    let config = RedisConfig::from_url(url).unwrap();
    RedisEngine::connect(config, Arc::new(SystemClock), keeper.handle().clone()).await
}
