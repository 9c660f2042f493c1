//! Redis servers, sentinels and clusters on a faulty network, in memory and in virtual time.
//!
//! A client gets a byte stream from [`RedisWorld::connect`], and speaks RESP3 on it. The servers run its scripts in Lua.
//! The model has what a client can observe. It leaves out how sentinels and the nodes of a cluster come to agree.
//!
//! A test describes a [`Deployment`], injects [`Fault`]s, acts as the operator, and then reads the [`History`].
//! Everything runs on the caller's runtime, which must have one thread and a paused clock. The seed decides the rest.

mod address;
mod cluster;
mod data;
mod deployment;
mod fault;
mod history;
mod network;
mod node;
mod operator;
mod replication;
mod resp;
mod sentinel;
mod server;
mod stream;
mod world;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub use self::address::{Entrance, NodeId, ProcessId};
pub use self::cluster::slot_of;
pub use self::deployment::{Deployment, Release, ReplicaKind, Topology};
pub use self::fault::{Cut, DataKept, Fault, FaultId, Host, Restart};
pub use self::history::{Condition, FaultRecord, History, Promotion, Request, Run, SlotMove, Spell, Write};
pub use self::resp::Reply;
pub use self::stream::ClientStream;
use self::world::World;
pub use self::world::{Step, UNIX_START};

/// One deployment and its network. Clones are the same world.
#[derive(Clone)]
pub struct RedisWorld(Arc<Mutex<World>>);

impl RedisWorld {
    /// Starts the servers, which run until the current runtime ends.
    #[must_use]
    pub fn start(deployment: Deployment, seed: u64) -> Self {
        let this = Self(Arc::new(Mutex::new(World::new(deployment, seed))));
        tokio::spawn(this.clone().drive());
        this
    }

    /// The virtual time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.world().now
    }

    /// Waits for the next such step of any server. Neither its reply nor its write has left that server by then.
    pub async fn next(&self, step: Step) {
        let happened = Arc::clone(&self.world().steps[step as usize]);
        happened.notified().await;
    }

    /// Reads all that has happened so far. `read` must not use this world.
    pub fn history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.world().history)
    }

    fn world(&self) -> MutexGuard<'_, World> {
        // Streams are still dropped while a panic unwinds.
        let mut world = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        world.now = world.started.elapsed();
        world
    }

    /// Runs each event of the agenda at its time.
    async fn drive(self) {
        let rescheduled: Arc<Notify> = Arc::clone(&self.world().rescheduled);
        loop {
            let next: Instant = self.world().run_due_events();
            let _ = timeout_at(next, rescheduled.notified()).await;
        }
    }
}

impl std::fmt::Debug for RedisWorld {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisWorld").finish_non_exhaustive()
    }
}
