//! Sends Lockkeeper's acquire and release scripts directly, as the baseline for the library's overhead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use lockkeeper::Layout;
use lockkeeper::redis::scripts;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};

use super::{Client, LEASE, Lock, connection};

/// How long the server accepts a request after it was sent. Equals Lockkeeper's default.
const RESPONSE_LIMIT_US: u64 = 2_000_000;

/// How much longer than the lease the server keeps the token record.
const TOKEN_EXTRA_TTL_MS: u128 = 600_000;

/// The driver with the scripts loaded.
#[derive(Clone, Debug)]
pub(crate) struct BareScripts {
    connection: MultiplexedConnection,
    acquire: Arc<str>,
    release: Arc<str>,
    layout: Layout,
    owners: Arc<AtomicU64>,
}

impl BareScripts {
    pub(crate) async fn connect(url: &str, layout: Layout) -> Self {
        let steps = match layout {
            Layout::Plain => ["plain_mutex/acquire", "plain_mutex/release"],
            _ => ["mutex/acquire", "mutex/release"],
        };
        let mut connection = connection(url).await;
        let [acquire, release] = steps;
        Self {
            acquire: load(&mut connection, acquire).await,
            release: load(&mut connection, release).await,
            connection,
            layout,
            owners: Arc::default(),
        }
    }
}

async fn load(connection: &mut MultiplexedConnection, step: &str) -> Arc<str> {
    let known = scripts().into_iter().find(|script| script.name == step);
    let hash: String = redis::cmd("SCRIPT")
        .arg("LOAD")
        .arg(known.expect("the library has the script").text)
        .query_async(connection)
        .await
        .expect("the server accepts the script");
    hash.into()
}

/// A lock with its keys.
#[derive(Clone, Debug)]
pub(crate) struct BareLock {
    client: BareScripts,
    channel: Arc<str>,
    /// The script's `KEYS`, in order.
    acquire_keys: Arc<[String]>,
    release_keys: Arc<[String]>,
    lease: u128,
}

impl BareLock {
    /// The channel on which a release is signalled.
    pub(crate) fn channel(&self) -> &str {
        &self.channel
    }

    /// Acquires the lock. Returns `false` if it is busy.
    async fn send_acquire(&self, owner: &str) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let use_by = now.as_micros() + u128::from(RESPONSE_LIMIT_US);
        let mut command = Cmd::with_capacity(12, 320);
        command
            .arg("EVALSHA")
            .arg(&*self.client.acquire)
            .arg(self.acquire_keys.len())
            .arg(&*self.acquire_keys)
            .arg(owner)
            .arg(self.lease.to_string())
            .arg((self.lease + TOKEN_EXTRA_TTL_MS).to_string())
            .arg(1)
            .arg(use_by.to_string())
            .arg(RESPONSE_LIMIT_US);
        match self.send(&command).await {
            0 => true,
            1 => false,
            status => panic!("the script refused with {status}"),
        }
    }

    async fn send_release(&self, owner: &str) {
        let mut command = Cmd::with_capacity(11, 320);
        command
            .arg("EVALSHA")
            .arg(&*self.client.release)
            .arg(self.release_keys.len())
            .arg(&*self.release_keys)
            .arg(owner);
        let status = self.send(&command).await;
        assert_eq!(status, 0, "the hold must still be there");
    }

    /// Sends a script call and returns the status code of its reply.
    async fn send(&self, command: &Cmd) -> i64 {
        let mut connection = self.client.connection.clone();
        let reply = connection
            .send_packed_command(command)
            .await
            .expect("the server answers");
        match reply {
            Value::Array(parts) => match parts.first() {
                Some(Value::Int(status)) => *status,
                _ => panic!("not a reply of the script"),
            },
            Value::Int(_) | Value::BulkString(_) => 0,
            other => panic!("not a reply of the script: {other:?}"),
        }
    }
}

impl Client for BareScripts {
    type Lock = BareLock;

    fn lock_named(&self, name: &str) -> BareLock {
        let key = |prefix: &str| format!("{prefix}:{{{name}}}");
        let (record, peer) = (key("lockkeeper_token"), key("redisson_lock_token"));
        let mut acquire_keys = vec![name.to_owned(), record.clone(), peer.clone()];
        let (channel, release_keys) = if self.layout == Layout::Plain {
            acquire_keys.extend(["lockkeeper_number", "lockkeeper_yield"].map(key));
            let channel = key("lockkeeper_channel");
            (channel.clone(), vec![name.to_owned(), channel])
        } else {
            let channel = key("redisson_lock__channel");
            acquire_keys.push(key("lockkeeper_yield"));
            let queues = ["lockkeeper_yield", "redisson_lock_queue"].map(key);
            let mut release_keys = vec![name.to_owned(), channel.clone(), key("lockkeeper_queue"), record, peer];
            release_keys.extend(queues);
            (channel, release_keys)
        };
        BareLock {
            client: self.clone(),
            channel: channel.into(),
            acquire_keys: acquire_keys.into(),
            release_keys: release_keys.into(),
            lease: LEASE.as_millis(),
        }
    }
}

/// The bare driver cannot wait, so it is measured only without contention.
impl Lock for BareLock {
    type Held = String;

    async fn acquire(&self) -> String {
        let number = self.client.owners.fetch_add(1, Ordering::Relaxed);
        let owner = format!("6b1c1d54-8f0e-4c3e-9d2a-3f5a7b9c1e20:{number:019}");
        assert!(self.send_acquire(&owner).await, "the bare driver cannot wait");
        owner
    }

    async fn release(&self, owner: String) {
        self.send_release(&owner).await;
    }
}
