//! The [worker](crate::worker) for the contenders in Rust. Any error panics, as it would invalidate the measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use crc::{CRC_16_XMODEM, Crc};
use lockkeeper::{CountingSemaphore, Keeper, Layout, MultiLock, Mutex, RwLock, Semaphore};
use lockkeeper_testkit::with_parameters;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncCommands, IntoConnectionInfo};
use rslock::LockManager;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, spawn_blocking, yield_now};

use crate::contender::Contender;
use crate::crowd::{Crowd, Members};
use crate::detached::DetachedUse;
use crate::figure::median;
use crate::jobs::JobLoops;
use crate::load::{
    FEW_PERMITS, LONGEST_PAUSE, LONGEST_SHORT_PAUSE, Load, Names, Object, PERMITS, SLEEP, Section, WORK,
};
use crate::opening;
use crate::postgres::{self, Pool, SqlLock};

/// The lease of rslock's locks. Equals Lockkeeper's default.
const LEASE: Duration = Duration::from_secs(30);

/// The hand-off budget of [`Contender::LongBudget`].
const LONG_BUDGET: Duration = Duration::from_millis(50);

/// The shares of a lock, which its holders divide among them. The Java worker has the same number.
const ALL_SHARES: u32 = 1 << 16;

#[derive(Debug, Parser)]
#[command(multicall = true)]
enum Request {
    Connect {
        url: String,
        clients: u32,
    },
    Load {
        name: String,
        milliseconds: u64,
        #[command(flatten)]
        load: Load,
    },
    Gather {
        name: String,
        members: Members,
        size: u32,
    },
    Disperse,
    Repeat {
        size: u32,
        due: jiff::Timestamp,
        #[arg(action = clap::ArgAction::Set)]
        has_probes: bool,
    },
    Progress,
}

/// What the last `connect` has made.
struct Connected {
    clients: Vec<Client>,
    url: String,
    runtime: Runtime,
}

/// Answers requests until standard input ends.
pub(crate) fn serve(contender: Contender) {
    // The panic of a task would not end the process, and thousands of tasks may fail for the same reason.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("the worker {panic}");
        std::process::exit(1);
    }));

    let mut connected: Option<Connected> = None;
    let mut crowd = None;
    let mut jobs = None;
    for request in std::io::stdin().lines().map_while(Result::ok) {
        match Request::parse_from(request.split(' ')) {
            Request::Connect { url, clients } => {
                if let Some(Connected { clients, runtime, .. }) = &connected {
                    for keeper in clients.iter().filter_map(Client::keeper) {
                        let _ = runtime.block_on(keeper.close());
                    }
                }

                let runtime = runtime();
                let clients = (0..clients)
                    .map(|_| runtime.block_on(Client::connect(contender, &url)))
                    .collect();
                connected = Some(Connected { clients, url, runtime });
                println!("ok");
            }
            Request::Load {
                name,
                milliseconds,
                load,
            } => {
                let Connected { clients, url, runtime } = connected.as_ref().expect("`connect` comes first");
                let length = Duration::from_millis(milliseconds);
                let outcome = if load.object.opens() {
                    let keepers: Vec<_> = clients.iter().filter_map(Client::keeper).collect();
                    runtime.block_on(opening::run(&keepers, &name, length, load))
                } else {
                    runtime.block_on(run(clients, url, &name, length, load))
                };
                println!("ok {outcome}");
            }
            Request::Gather { name, members, size } => {
                let Connected { clients, runtime, .. } = connected.as_ref().expect("`connect` comes first");
                let keeper = clients[0].keeper().expect("a crowd needs a keeper");
                crowd = Some(runtime.block_on(Crowd::gather(keeper, &name, members, size)));
                println!("ok");
            }
            Request::Disperse => {
                let Connected { runtime, .. } = connected.as_ref().expect("`connect` comes first");
                runtime.block_on(crowd.take().expect("`gather` comes first").disperse());
                println!("ok");
            }
            Request::Repeat { size, due, has_probes } => {
                let Connected { clients, runtime, .. } = connected.as_ref().expect("`connect` comes first");
                let [keeper, second] = [0, 1].map(|index| clients[index].keeper().expect("jobs need a keeper").clone());
                jobs = Some(runtime.block_on(JobLoops::start(
                    keeper,
                    second,
                    size,
                    due.try_into().expect("a time of this age"),
                    has_probes,
                )));
                println!("ok");
            }
            Request::Progress => println!("ok {}", jobs.as_ref().expect("`repeat` comes first").progress()),
        }
    }
}

/// A runtime with two workers, or the single-threaded one if the process has one core.
fn runtime() -> Runtime {
    let has_one_core = std::thread::available_parallelism().is_ok_and(|cores| cores.get() == 1);
    let mut builder = if has_one_core {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    let runtime = builder.worker_threads(2).enable_all().build();
    runtime.expect("a runtime can be made")
}

#[derive(Clone, Debug)]
enum Client {
    Lockkeeper(Keeper),
    Plain(Keeper),
    /// A manager for each master of a cluster, or one for all nodes of a quorum.
    Rslock(Vec<LockManager>),
    Sql(Arc<Pool>),
}

#[derive(Debug)]
enum Lock {
    Mutex(Mutex),
    Dropped(Mutex),
    Detached(DetachedUse),
    Multi(MultiLock),
    Semaphore(Semaphore),
    Counting(CountingSemaphore),
    Read(RwLock),
    Write(RwLock),
    Rslock(LockManager, String),
    Sql(SqlLock),
}

impl Client {
    async fn connect(contender: Contender, url: &str) -> Self {
        let keeper = async || Keeper::connect(url).await.expect("the server answers");

        match contender {
            Contender::Lockkeeper => Self::Lockkeeper(keeper().await),
            Contender::Plain => Self::Plain(keeper().await),
            Contender::LongBudget => {
                let keeper = Keeper::builder().handoff_budget(LONG_BUDGET).connect(url).await;
                Self::Lockkeeper(keeper.expect("the server answers"))
            }
            Contender::ReplicasZero => {
                let keeper = Keeper::connect(&with_parameters(url, "replicas=0")).await;
                Self::Lockkeeper(keeper.expect("the server answers"))
            }
            Contender::Rslock => {
                let (scheme, rest) = url.split_once("://").expect("a URL");
                let hosts = rest.split_once('?').map_or(rest, |(hosts, _)| hosts);
                let nodes = hosts.split(',').map(|host| format!("redis://{host}"));
                if scheme == "quorum" {
                    Self::Rslock(vec![LockManager::new(nodes.collect::<Vec<_>>())])
                } else {
                    Self::Rslock(nodes.map(|node| LockManager::new(vec![node])).collect())
                }
            }
            Contender::Advisory | Contender::LeaseRow => Self::Sql(Pool::new(contender == Contender::Advisory, url)),
            _ => panic!("{} is not written in Rust", contender.title()),
        }
    }

    const fn keeper(&self) -> Option<&Keeper> {
        match self {
            Self::Lockkeeper(keeper) | Self::Plain(keeper) => Some(keeper),
            Self::Rslock(_) | Self::Sql(_) => None,
        }
    }

    fn lock(&self, object: Object, name: String) -> Lock {
        match (self, object) {
            (Self::Lockkeeper(keeper), Object::Mutex) => Lock::Mutex(keeper.mutex(&name)),
            (Self::Lockkeeper(keeper), Object::DroppedMutex) => Lock::Dropped(keeper.mutex(&name)),
            (
                Self::Lockkeeper(keeper),
                Object::DetachedMutex | Object::CoveredExtension | Object::LongerExtension | Object::ResumedMutex,
            ) => Lock::Detached(DetachedUse::new(keeper.mutex(&name), object)),
            (Self::Lockkeeper(keeper), Object::FairMutex) => Lock::Mutex(keeper.fair_mutex(&name)),
            (Self::Lockkeeper(keeper), Object::TenMutexes) => {
                Lock::Multi(keeper.multi_lock((0..10).map(|member| format!("{name}:{member}"))))
            }
            (Self::Lockkeeper(keeper), Object::Semaphore) => Lock::Semaphore(keeper.semaphore(&name).permits(PERMITS)),
            (Self::Lockkeeper(keeper), Object::SmallSemaphore) => {
                Lock::Semaphore(keeper.semaphore(&name).permits(FEW_PERMITS))
            }
            (Self::Lockkeeper(keeper), Object::CountingSemaphore) => Lock::Counting(keeper.counting_semaphore(&name)),
            (Self::Lockkeeper(keeper), Object::TwoOfTen) => {
                let one = fastrand::u32(0..10);
                let other = (one + fastrand::u32(1..10)) % 10;
                Lock::Multi(keeper.multi_lock([format!("{name}:{one}"), format!("{name}:{other}")]))
            }
            (Self::Lockkeeper(keeper), Object::ReadLock) => Lock::Read(keeper.rwlock(&name)),
            (Self::Lockkeeper(keeper), Object::WriteLock) => Lock::Write(keeper.rwlock(&name)),
            (Self::Plain(keeper), Object::Mutex) => Lock::Mutex(keeper.mutex(&name).layout(Layout::Plain)),
            (Self::Plain(keeper), Object::DroppedMutex) => Lock::Dropped(keeper.mutex(&name).layout(Layout::Plain)),
            (Self::Rslock(managers), Object::Mutex | Object::DroppedMutex) => {
                Lock::Rslock(managers[shard(&name, managers.len())].clone(), name)
            }
            (Self::Sql(pool), Object::Mutex) => Lock::Sql(pool.lock(name)),
            _ => panic!("{self:?} has no {object:?}"),
        }
    }
}

/// The master of a name, where the masters have equal ranges of slots.
///
/// rslock's own support for clusters would add features to the `redis` crate in every build of the workspace.
fn shard(name: &str, masters: usize) -> usize {
    const SLOTS: usize = 16_384;
    static CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let slot = usize::from(CHECKSUM.checksum(name.as_bytes())) % SLOTS;
    (slot / (SLOTS / masters)).min(masters - 1)
}

impl Lock {
    /// Acquires the lock, runs `section`, and releases the lock.
    async fn hold_during(&self, section: impl Future<Output = ()>) {
        match self {
            Self::Mutex(mutex) => {
                let guard = mutex.lock().await.expect("the lock is granted");
                section.await;
                guard.unlock().await.expect("the lock is released");
            }
            Self::Dropped(mutex) => {
                let _guard = mutex.lock().await.expect("the lock is granted");
                section.await;
            }
            Self::Detached(calls) => calls.make().await.expect("the calls succeed"),
            Self::Multi(set) => {
                let guard = set.lock().await.expect("the locks are granted");
                section.await;
                guard.unlock().await.expect("the locks are released");
            }
            Self::Semaphore(semaphore) => {
                let permit = semaphore.acquire().await.expect("a permit is granted");
                section.await;
                permit.unlock().await.expect("the permit is released");
            }
            Self::Counting(semaphore) => {
                semaphore.acquire().await.expect("a permit is granted");
                section.await;
                semaphore.release(1).await.expect("the permit is released");
            }
            Self::Read(lock) => {
                let guard = lock.read().await.expect("the lock is granted");
                section.await;
                guard.unlock().await.expect("the lock is released");
            }
            Self::Write(lock) => {
                let guard = lock.write().await.expect("the lock is granted");
                section.await;
                guard.unlock().await.expect("the lock is released");
            }
            Self::Rslock(manager, name) => {
                let guard = manager.acquire(name.as_bytes(), LEASE).await;
                let guard = guard.expect("the lock is granted");
                section.await;
                guard.release().await;
            }
            Self::Sql(lock) => lock.hold_during(section).await,
        }
    }
}

/// The connection for the requests inside the lock.
#[derive(Debug)]
enum DataConnection {
    Redis(MultiplexedConnection),
    Postgres(tokio_postgres::Client),
    Unused,
}

/// What the tasks of a load share.
#[derive(Debug)]
struct Shared {
    load: Load,
    data: DataConnection,
    is_over: AtomicBool,
    /// The shares that are held, if all tasks use the same name.
    held_shares: AtomicU32,
}

/// Runs a load, and returns the numbers of the reply.
async fn run(clients: &[Client], url: &str, name: &str, length: Duration, load: Load) -> String {
    let data = match load.section {
        Section::TwoRoundTrips => DataConnection::Redis(connect_to_redis(url).await.expect("the server answers")),
        Section::Transaction => DataConnection::Postgres(postgres::connect(url).await),
        _ => DataConnection::Unused,
    };
    let shared = Arc::new(Shared {
        load,
        data,
        is_over: AtomicBool::new(false),
        held_shares: AtomicU32::new(0),
    });

    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for (number, client) in (0..load.tasks).zip(clients.iter().cycle()) {
        let name = match load.names {
            Names::One => name.to_owned(),
            Names::PerTask | Names::Fresh => format!("{name}:{number}"),
        };
        let shared = Arc::clone(&shared);
        if load.object == Object::BlockingMutex {
            let keeper = client.keeper().expect("the blocking calls need a keeper").clone();
            tasks.spawn_blocking(move || blocking_task(&shared, &keeper, &name));
        } else {
            tasks.spawn(task(shared, client.clone(), number, name));
        }
    }

    tokio::time::sleep(length).await;
    shared.is_over.store(true, Ordering::Relaxed);
    let elapsed = start.elapsed();

    let ended = tasks.join_all().await;
    let pairs_in_time: u64 = ended.iter().map(|(pairs, _)| pairs).sum();
    let waits = ended.iter().flat_map(|(_, waits)| waits);
    let longest_wait_ns = waits.clone().max().map_or(0, Duration::as_nanos);
    let median_wait_ns = median(waits.map(|wait| wait.as_secs_f64() * 1e9)).unwrap_or_default();
    format!(
        "{pairs_in_time} {} {longest_wait_ns} {median_wait_ns}",
        elapsed.as_nanos()
    )
}

/// Returns the number of pairs that ended in time, which is all but the last, and the waits that count.
async fn task(shared: Arc<Shared>, client: Client, number: u32, name: String) -> (u64, Vec<Duration>) {
    let load = shared.load;
    let counter = format!("{name}:counter");
    let counts_holders = load.names == Names::One && load.object != Object::TwoOfTen;
    let counts_waits = load.object != Object::OneReader || number == 0;

    let mut object = next_object(load.object, number);
    let mut lock = client.lock(object, name.clone());
    if let Lock::Counting(semaphore) = &lock {
        semaphore
            .try_set_permits(FEW_PERMITS)
            .await
            .expect("the server answers");
    }

    let mut pairs = 0;
    let mut waits = Vec::new();
    loop {
        if load.names == Names::Fresh {
            lock = client.lock(object, format!("{name}:{pairs}"));
        } else if matches!(load.object, Object::TwoOfTen | Object::MostlyRead) {
            object = next_object(load.object, number);
            lock = client.lock(object, name.clone());
        }

        let requested = Instant::now();
        lock.hold_during(async {
            if counts_waits {
                waits.push(requested.elapsed());
            }
            if counts_holders {
                let others = shared.held_shares.fetch_add(shares(object), Ordering::AcqRel);
                assert!(others + shares(object) <= ALL_SHARES, "too many holders");
            }
            run_section(load, &shared.data, &counter).await;
            if counts_holders {
                shared.held_shares.fetch_sub(shares(object), Ordering::AcqRel);
            }
        })
        .await;

        if shared.is_over.load(Ordering::Relaxed) {
            return (pairs, waits);
        }
        pairs += 1;

        let longest_pause = match load.section {
            Section::WorkThenPause => LONGEST_PAUSE,
            Section::WorkThenShortPause => LONGEST_SHORT_PAUSE,
            _ => continue,
        };
        tokio::time::sleep(longest_pause.mul_f64(fastrand::f64())).await;
    }
}

/// As [`task`], for an [`Object::BlockingMutex`].
fn blocking_task(shared: &Shared, keeper: &Keeper, name: &str) -> (u64, Vec<Duration>) {
    let mut pairs = 0;
    let mut waits = Vec::new();
    loop {
        let mutex = keeper.mutex(format!("{name}:{pairs}"));
        let requested = Instant::now();
        let guard = mutex.blocking_lock().expect("the lock is granted");
        waits.push(requested.elapsed());
        guard.unlock().expect("the lock is released");

        if shared.is_over.load(Ordering::Relaxed) {
            return (pairs, waits);
        }
        pairs += 1;
    }
}

/// Decides whether a task reads or writes, if the load does both.
fn next_object(object: Object, task: u32) -> Object {
    match object {
        Object::OneReader if task == 0 => Object::ReadLock,
        Object::MostlyRead if fastrand::u32(0..10) > 0 => Object::ReadLock,
        Object::OneReader | Object::MostlyRead => Object::WriteLock,
        _ => object,
    }
}

/// The part of [`ALL_SHARES`] that one holder takes.
const fn shares(object: Object) -> u32 {
    match object {
        Object::ReadLock => 1,
        Object::Semaphore => ALL_SHARES / PERMITS,
        Object::SmallSemaphore | Object::CountingSemaphore => ALL_SHARES / FEW_PERMITS,
        _ => ALL_SHARES,
    }
}

async fn run_section(load: Load, data: &DataConnection, counter: &str) {
    match load.section {
        Section::Empty => {}
        Section::Yield => yield_now().await,
        Section::TwoRoundTrips | Section::Transaction => match data {
            DataConnection::Redis(data) => increment(data.clone(), counter).await.expect("the server answers"),
            DataConnection::Postgres(data) => postgres::run_transaction(data).await,
            DataConnection::Unused => panic!("the load has no connection"),
        },
        Section::Sleep => tokio::time::sleep(SLEEP).await,
        // tokio's timer would add a millisecond, which those of Go and Java do not.
        Section::Work | Section::WorkThenPause | Section::WorkThenShortPause => {
            if load.tasks == 1 {
                std::thread::sleep(WORK);
            } else {
                spawn_blocking(|| std::thread::sleep(WORK))
                    .await
                    .expect("a sleep does not panic");
            }
        }
    }
}

async fn connect_to_redis(url: &str) -> redis::RedisResult<MultiplexedConnection> {
    let settings = TcpSettings::default().set_nodelay(true);
    let client = redis::Client::open(url.into_connection_info()?.set_tcp_settings(settings))?;
    client.get_multiplexed_async_connection().await
}

async fn increment(mut data: MultiplexedConnection, counter: &str) -> redis::RedisResult<()> {
    let value: Option<u64> = data.get(counter).await?;
    data.set(counter, value.unwrap_or(0) + 1).await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::line::LINES;
    use crate::objects::OBJECT_LINES;

    #[test]
    fn the_load_of_every_line_is_parsed_as_it_was_sent() {
        for line in LINES.iter().chain(OBJECT_LINES) {
            let request = Request::try_parse_from(format!("load bench:1 400 {}", line.load).split(' '));
            assert_matches!(request, Ok(Request::Load { load, .. }) if load == line.load);
        }
    }
}
