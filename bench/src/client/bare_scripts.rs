//! Lockkeeper's own two scripts without Lockkeeper: what the library may cost is measured against this.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use lockkeeper::Layout;
use lockkeeper::redis::scripts;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};

use super::{Client, LEASE, Lock, connection};

/// Microseconds in which a copy may run: the response limit that Lockkeeper sends along.
const WINDOW: u64 = 2_000_000;

/// What a token record lives beyond its lease, in milliseconds.
const RECORD_OUTLIVES_LEASE: u128 = 600_000;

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
        .expect("the server takes the script");
    hash.into()
}

/// A lock with its keys.
#[derive(Clone, Debug)]
pub(crate) struct BareLock {
    client: BareScripts,
    channel: Arc<str>,
    /// What the scripts declare, in their order.
    acquire_keys: Arc<[String]>,
    release_keys: Arc<[String]>,
    lease: u128,
}

impl BareLock {
    /// The channel on which a release is signalled.
    pub(crate) fn channel(&self) -> &str {
        &self.channel
    }

    /// Takes the lock; false if it is busy.
    async fn acquire(&self, owner: &str) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let use_by = now.as_micros() + u128::from(WINDOW);
        let mut command = Cmd::with_capacity(12, 320);
        command
            .arg("EVALSHA")
            .arg(&*self.client.acquire)
            .arg(self.acquire_keys.len())
            .arg(&*self.acquire_keys)
            .arg(owner)
            .arg(self.lease.to_string())
            .arg((self.lease + RECORD_OUTLIVES_LEASE).to_string())
            .arg(1)
            .arg(use_by.to_string())
            .arg(WINDOW);
        if self.client.layout != Layout::Plain {
            // It takes no entry in the queue.
            command.arg(0);
        }
        match self.send(&command).await {
            0 => true,
            1 => false,
            status => panic!("the script refused with {status}"),
        }
    }

    async fn release(&self, owner: &str) {
        let mut command = Cmd::with_capacity(11, 320);
        command
            .arg("EVALSHA")
            .arg(&*self.client.release)
            .arg(self.release_keys.len())
            .arg(&*self.release_keys)
            .arg(owner);
        if self.client.layout != Layout::Plain {
            // It has no entry in the queue.
            command.arg("");
        }
        let status = self.send(&command).await;
        assert_eq!(status, 0, "the hold must still be there");
    }

    /// The status in the reply.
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
            acquire_keys.push(key("lockkeeper_number"));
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

/// The bare driver has no waiting: it is measured only where nobody else wants the lock.
impl Lock for BareLock {
    type Held = String;

    async fn take(&self) -> String {
        let number = self.client.owners.fetch_add(1, Ordering::Relaxed);
        let owner = format!("6b1c1d54-8f0e-4c3e-9d2a-3f5a7b9c1e20:{number:019}");
        assert!(self.acquire(&owner).await, "the bare driver cannot wait");
        owner
    }

    async fn give_back(&self, owner: String) {
        self.release(&owner).await;
    }
}
