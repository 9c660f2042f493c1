//! The fixture: a Redis server with a Java process, and waits for what both sides do on it.

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::Stream as _;
use lockkeeper::Keeper;
use lockkeeper_interop::redisson::{self, Times};
use lockkeeper_interop::{Peer, PeerThread};
use lockkeeper_testkit::{Process, RedisServer, wait_until};
use redis::aio::PubSub;
use redis::cmd;

/// Far below any lease and far above a message's latency, so a grant within it proves a wake-up.
pub(crate) const SOON: Duration = Duration::from_secs(10);

/// A lease that no test outlives.
pub(crate) const LONG: Duration = Duration::from_mins(1);

/// What may be left of a fresh [`LONG`] lease, in milliseconds. It is more than either side's default lease.
pub(crate) const LEFT_OF_LONG_MS: RangeInclusive<u64> = 30_001..=60_000;

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Fails instead of hanging.
pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("not after {SOON:?}: {what}"),
    }
}

/// One server and one Java process.
pub(crate) struct RedisWithJava {
    pub(crate) server: RedisServer,
    pub(crate) java: Peer,
}

static SHARED: LazyLock<RedisWithJava> = LazyLock::new(RedisWithJava::new);

/// The server and the Java process that all tests share. Each test uses its own names and Java threads.
pub(crate) fn shared_redis() -> &'static RedisWithJava {
    &SHARED
}

impl RedisWithJava {
    pub(crate) fn new() -> Self {
        let server = RedisServer::start();
        let java = redisson::start(&server, Times::default());
        Self { server, java }
    }

    pub(crate) async fn keeper(&self) -> Keeper {
        Keeper::connect(&self.server.url()).await.expect("a server")
    }

    /// A Java thread that no other test uses.
    pub(crate) fn thread(&self, name: &str) -> PeerThread<'_> {
        self.java.thread(name)
    }

    /// A separate Java process to kill. Its watchdog and fair queue timeouts are three seconds.
    pub(crate) fn another_java(&self) -> Peer {
        let times = Times {
            watchdog: Duration::from_secs(3),
            fair_wait: Duration::from_secs(3),
        };
        redisson::start(&self.server, times)
    }

    /// A separate Rust process that holds `objects` with two-second leases until it is killed.
    pub(crate) async fn another_rust(&self, objects: &[String]) -> Process {
        let mut process = self.start_rust(objects);
        process.line_starting_with("held", SOON).await.expect("a hold");
        process
    }

    /// As [`another_rust`](Self::another_rust), for a process that has to wait first.
    pub(crate) fn start_rust(&self, objects: &[String]) -> Process {
        let mut arguments = vec!["hold".to_owned(), self.server.url(), "2000".to_owned()];
        arguments.extend_from_slice(objects);
        Process::start(env!("CARGO_BIN_EXE_lockkeeper-interop-worker"), arguments).unwrap()
    }

    /// Waits until `channel` has `count` subscribers.
    pub(crate) async fn wait_for_subscribers(&self, channel: &str, count: u64) {
        wait_until(&format!("{count} on {channel}"), SOON, async || {
            let (_, listening): (String, u64) = self.server.query(cmd("PUBSUB").arg("NUMSUB").arg(channel)).await;
            if listening == count { Ok(()) } else { Err(listening) }
        })
        .await;
    }

    /// Waits until `count` processes wait for the object.
    pub(crate) async fn wait_for_waiters(&self, kind: &str, name: &str, count: u64) {
        match kind {
            "mutex" | "fenced" => {
                self.wait_for_subscribers(&key("redisson_lock__channel", name), count)
                    .await;
            }
            "read" | "write" => self.wait_for_subscribers(&key("redisson_rwlock", name), count).await,
            "permits" | "semaphore" => self.wait_for_subscribers(&key("redisson_sc", name), count).await,
            "fair" => self.wait_for_queue_length(name, count).await,
            "spin" => self.wait_for_polls().await,
            other => panic!("no way to see who waits for the kind {other}"),
        }
    }

    /// Waits until this Java thread is parked. A thread that has only subscribed may still miss a message.
    pub(crate) async fn wait_until_asleep(&self, thread: &str) {
        let observer = self.java.thread("observer");
        wait_until(&format!("{thread} to sleep"), SOON, async || {
            observer.ask::<bool>(format!("client isAsleep {thread}")).await
        })
        .await;
    }

    /// Waits until a fair lock's queue has `count` entries.
    pub(crate) async fn wait_for_queue_length(&self, name: &str, count: u64) {
        let queue = key("redisson_lock_queue", name);
        wait_until(&format!("{count} in {queue}"), SOON, async || {
            let waiting: u64 = self.server.query(cmd("LLEN").arg(&queue)).await;
            if waiting == count { Ok(()) } else { Err(waiting) }
        })
        .await;
    }

    /// Waits until the object has no waiters, so that the next waiter can be detected.
    pub(crate) async fn wait_for_no_waiters(&self, kind: &str, name: &str) {
        if kind != "spin" {
            self.wait_for_waiters(kind, name, 0).await;
        }
    }

    /// Waits for three more script calls, which are a spin lock's polls. No other client may be using this server.
    async fn wait_for_polls(&self) {
        let before = self.server.calls("evalsha").await;
        wait_until("several attempts", SOON, async || {
            self.server.calls("evalsha").await >= before + 3
        })
        .await;
    }
}

/// The owner id under which this Java thread holds its locks.
pub(crate) async fn owner_id_of(thread: &PeerThread<'_>) -> String {
    thread.ask("client owner -").await
}

/// Redisson's naming rule for helper keys and channels.
pub(crate) fn key(prefix: &str, name: &str) -> String {
    if name.contains('{') {
        format!("{prefix}:{name}")
    } else {
        format!("{prefix}:{{{name}}}")
    }
}

/// Collects the messages that arrive before the message `last`.
pub(crate) async fn messages_until(listener: PubSub, last: &str) -> Vec<String> {
    let mut messages = listener.into_on_message();
    let mut received = Vec::new();
    loop {
        let next = std::future::poll_fn(|context| Pin::new(&mut messages).poll_next(context));
        let message = soon("a message", next).await.expect("a connection that lasts");
        let text: String = message.get_payload().unwrap();
        if text == last {
            return received;
        }
        received.push(text);
    }
}
