//! Tests that the server's work grows no faster than a crowd whose waits or leases end together.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Lease};
use lockkeeper_testkit::{Proxy, RedisCluster, RedisServer};
use redis::cmd;
use tokio::time::sleep;

use crate::fixture::{HOUR, ms, spawn, wait_for, wait_for_silence};

const NAME: &str = "hot";

/// Long enough for a lookup of the holder.
const WAIT: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(1);
const SHORT_LEASE: Lease = Lease::fixed(LEASE);

/// How much the replies may grow with four times the crowd. A linear cost grows 4 times, and a quadratic one 16 times.
const MAX_BYTES_GROWTH: u64 = 7;

/// The same for commands. As those ahead of it leave, a waiter with a ticket asks again a logarithmic number of times.
const MAX_COMMANDS_GROWTH: u64 = 8;

#[derive(Clone, Copy, Debug)]
enum Crowd {
    /// Each member has a keeper of its own.
    TimesOutBehind(Holder),
    ExpiringReaders,
    ExpiringPermits,
    ExpiringNames,
    /// Each member calls `is_locked`, while as many others wait for that fair mutex.
    AsksOnACluster,
}

#[derive(Clone, Copy, Debug)]
enum Holder {
    Mutex,
    FairMutex,
    Writer,
    Reader,
    Semaphore,
}

const CROWDS: [Crowd; 9] = [
    Crowd::TimesOutBehind(Holder::Mutex),
    Crowd::TimesOutBehind(Holder::FairMutex),
    Crowd::TimesOutBehind(Holder::Writer),
    Crowd::TimesOutBehind(Holder::Reader),
    Crowd::TimesOutBehind(Holder::Semaphore),
    Crowd::ExpiringReaders,
    Crowd::ExpiringPermits,
    Crowd::ExpiringNames,
    Crowd::AsksOnACluster,
];

#[test(timed = CROWDS, multi_thread)]
async fn the_servers_work_grows_no_faster_than_the_crowd(crowd: Crowd) {
    let size = match crowd {
        Crowd::TimesOutBehind(_) | Crowd::AsksOnACluster => 20,
        // A script examines the readers only if there are at most 1,000.
        Crowd::ExpiringReaders | Crowd::ExpiringPermits | Crowd::ExpiringNames => 200,
    };

    let (small, large) = tokio::join!(crowd.cost(size), crowd.cost(4 * size));

    note!("{small:?} for {size}, and {large:?} for four times as many");

    // A stall can end the waits of the small crowd before they have done their usual work.
    assert_in_time!(large.commands <= MAX_COMMANDS_GROWTH * small.commands);
    assert_in_time!(large.reply_bytes <= MAX_BYTES_GROWTH * small.reply_bytes);
}

impl Crowd {
    async fn cost(self, size: u32) -> Cost {
        match self {
            Self::TimesOutBehind(holder) => time_out_behind(holder, size).await,
            Self::ExpiringReaders => leave_readers(size).await,
            Self::ExpiringPermits => leave_permits(size).await,
            Self::ExpiringNames => leave_names(size).await,
            Self::AsksOnACluster => ask_on_a_cluster(size).await,
        }
    }
}

/// What a server has done. The commands include those of scripts.
#[derive(Debug)]
struct Cost {
    commands: u64,
    reply_bytes: u64,
}

/// A server whose work is counted.
struct MeteredRedis {
    server: RedisServer,
    proxy: Proxy,
}

impl MeteredRedis {
    fn of(server: RedisServer) -> Self {
        let proxy = Proxy::start(server.address());
        Self { server, proxy }
    }

    async fn keeper(&self) -> Keeper {
        Keeper::connect(&self.proxy.url()).await.unwrap()
    }

    async fn cost_of(&self, work: impl Future<Output = ()>) -> Cost {
        let before = self.total().await;
        work.await;
        let after = self.total().await;

        Cost {
            commands: after.commands - before.commands,
            reply_bytes: after.reply_bytes - before.reply_bytes,
        }
    }

    /// Leaves out the signals. Each reaches every waiting process, which is a known limitation.
    async fn total(&self) -> Cost {
        let signal_bytes = self.proxy.message_bytes();
        let all_bytes = self.server.info_field("stats", "total_net_output_bytes").await;
        Cost {
            commands: self.server.total_commands().await,
            reply_bytes: all_bytes.parse::<u64>().unwrap() - signal_bytes,
        }
    }
}

impl Holder {
    async fn acquire(self, keeper: &Keeper, wait: Duration) -> Result<Box<dyn Send>, Error> {
        Ok(match self {
            Self::Mutex => Box::new(keeper.mutex(NAME).max_wait(wait).lock().await?),
            Self::FairMutex => Box::new(keeper.fair_mutex(NAME).max_wait(wait).lock().await?),
            Self::Writer => Box::new(keeper.rwlock(NAME).max_wait(wait).write().await?),
            Self::Reader => Box::new(keeper.rwlock(NAME).max_wait(wait).read().await?),
            Self::Semaphore => Box::new(keeper.semaphore(NAME).permits(1).max_wait(wait).acquire().await?),
        })
    }

    /// The kind of caller that has to wait for this holder.
    const fn rival(self) -> Self {
        match self {
            Self::Writer => Self::Reader,
            Self::Reader => Self::Writer,
            _ => self,
        }
    }
}

async fn time_out_behind(holder: Holder, size: u32) -> Cost {
    let redis = MeteredRedis::of(RedisServer::start());
    let _guard = holder.acquire(&redis.keeper().await, HOUR).await.unwrap();
    let keepers = join_all((0..size).map(|_| redis.keeper())).await;

    let time_out = async {
        let waits = keepers.iter().map(|keeper| holder.rival().acquire(keeper, WAIT));
        let results = join_all(waits).await;
        assert!(results.iter().all(Result::is_err), "two holders");

        // Only an inspection reads the name's mark.
        let has_lookup = async || redis.proxy.log().iter().any(|sent| sent.contains("lockkeeper_mark"));
        wait_for("a lookup", has_lookup).await;

        // This waits until the waiters have left the queue.
        join_all(keepers.iter().map(Keeper::close)).await;
    };
    redis.cost_of(time_out).await
}

async fn leave_readers(size: u32) -> Cost {
    let redis = MeteredRedis::of(RedisServer::start());
    let rwlock = redis.keeper().await.rwlock(NAME);
    let _live_reader = rwlock.read().await.unwrap();
    let rwlock = rwlock.lease(SHORT_LEASE);

    let expire = async {
        for _ in 0..size {
            assert_in_time!(rwlock.read().await.unwrap().leave_to_expire().is_ok());
        }

        // The mode and the live reader remain.
        let fields = async || redis.server.query::<u32>(cmd("HLEN").arg(NAME)).await;
        wait_for("the releases", async || fields().await == 2).await;
    };
    redis.cost_of(expire).await
}

async fn leave_permits(size: u32) -> Cost {
    let redis = MeteredRedis::of(RedisServer::start());
    let semaphore = redis.keeper().await.semaphore(NAME).permits(size);
    let expiring = semaphore.clone().lease(SHORT_LEASE);

    let expire = async {
        for _ in 0..size {
            assert_in_time!(expiring.acquire().await.unwrap().leave_to_expire().is_ok());
        }
        sleep(LEASE).await;

        let all = semaphore.acquire_many(size).await.unwrap();
        all.unlock().await.unwrap();
    };
    redis.cost_of(expire).await
}

async fn leave_names(size: u32) -> Cost {
    let redis = MeteredRedis::of(RedisServer::start());
    let keeper = redis.keeper().await;
    let mutexes: Vec<_> = (0..size).map(|number| keeper.mutex(format!("form:{number}"))).collect();

    let expire = async {
        for mutex in &mutexes {
            let expiring = mutex.clone().lease(SHORT_LEASE);
            assert_in_time!(expiring.lock().await.unwrap().leave_to_expire().is_ok());
        }
        sleep(LEASE).await;

        for mutex in &mutexes {
            mutex.lock().await.unwrap().unlock().await.unwrap();
        }
    };
    redis.cost_of(expire).await
}

async fn ask_on_a_cluster(size: u32) -> Cost {
    let cluster = RedisCluster::start(1, false).await;
    let keeper = Keeper::connect(&cluster.url()).await.unwrap();
    let redis = MeteredRedis::of(cluster.into_only_node());
    let mutex = keeper.fair_mutex(NAME);
    let _guard = mutex.lock().await.unwrap();

    for _ in 0..size {
        let mutex = mutex.clone();
        spawn(async move { mutex.lock().await.map(drop) });
    }
    let queued = async || keeper.inspect(NAME).await.unwrap().waiting.len();
    wait_for("the queue", async || queued().await == size as usize).await;
    wait_for_silence(&keeper, ms(50)).await;

    let ask = async {
        for _ in 0..size {
            assert!(mutex.is_locked().await.unwrap());
        }
    };
    redis.cost_of(ask).await
}
