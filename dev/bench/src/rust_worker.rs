//! The [worker](crate::worker) for the contenders in Rust. Any error panics, as it would invalidate the measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use crc::{CRC_16_XMODEM, Crc};
use lockkeeper::{Keeper, Layout, MultiLock, Mutex, Semaphore};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncCommands, IntoConnectionInfo};
use rslock::LockManager;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, yield_now};

use crate::contender::Contender;
use crate::crowd::{Crowd, Members};
use crate::load::{LONGEST_PAUSE, Load, Names, Object, PERMITS, SLEEP, Section, WORK};
use crate::postgres::{Pool, SqlLock};

/// The lease of rslock's locks. Equals Lockkeeper's default.
const LEASE: Duration = Duration::from_secs(30);

#[derive(Debug, Parser)]
#[command(multicall = true)]
enum Request {
    Connect {
        url: String,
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
}

/// Answers requests until standard input ends.
pub(crate) fn serve(contender: Contender) {
    // The panic of a task would not end the process, and thousands of tasks may fail for the same reason.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("the worker {panic}");
        std::process::exit(1);
    }));
    let mut connected: Option<(Client, String, Runtime)> = None;
    let mut crowd = None;
    for request in std::io::stdin().lines().map_while(Result::ok) {
        match Request::parse_from(request.split(' ')) {
            Request::Connect { url } => {
                if let Some((Client::Lockkeeper(keeper) | Client::Plain(keeper), _, runtime)) = &connected {
                    let _ = runtime.block_on(keeper.close());
                }
                let runtime = runtime();
                connected = Some((runtime.block_on(Client::connect(contender, &url)), url, runtime));
                println!("ok");
            }
            Request::Load {
                name,
                milliseconds,
                load,
            } => {
                let (client, url, runtime) = connected.as_ref().expect("`connect` comes first");
                let length = Duration::from_millis(milliseconds);
                println!("ok {}", runtime.block_on(run(client, url, &name, length, load)));
            }
            Request::Gather { name, members, size } => {
                let Some((Client::Lockkeeper(keeper), _, runtime)) = &connected else {
                    panic!("a crowd needs a keeper");
                };
                crowd = Some(runtime.block_on(Crowd::gather(keeper, &name, members, size)));
                println!("ok");
            }
            Request::Disperse => {
                let (.., runtime) = connected.as_ref().expect("`connect` comes first");
                runtime.block_on(crowd.take().expect("`gather` comes first").disperse());
                println!("ok");
            }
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
    /// A manager for each master.
    Rslock(Vec<LockManager>),
    Sql(Arc<Pool>),
}

#[derive(Debug)]
enum Lock {
    Mutex(Mutex),
    Dropped(Mutex),
    Multi(MultiLock),
    Semaphore(Semaphore),
    Rslock(LockManager, String),
    Sql(SqlLock),
}

impl Client {
    async fn connect(contender: Contender, url: &str) -> Self {
        let keeper = async || Keeper::connect(url).await.expect("the server answers");
        match contender {
            Contender::Lockkeeper => Self::Lockkeeper(keeper().await),
            Contender::Plain => Self::Plain(keeper().await),
            Contender::Rslock => {
                let (_, hosts) = url.split_once("://").expect("a URL");
                let manager = |host| LockManager::new(vec![format!("redis://{host}")]);
                Self::Rslock(hosts.split(',').map(manager).collect())
            }
            Contender::Advisory | Contender::LeaseRow => Self::Sql(Pool::new(contender == Contender::Advisory, url)),
            _ => panic!("{} is not written in Rust", contender.title()),
        }
    }

    fn lock(&self, object: Object, name: String) -> Lock {
        match (self, object) {
            (Self::Lockkeeper(keeper), Object::Mutex) => Lock::Mutex(keeper.mutex(&name)),
            (Self::Lockkeeper(keeper), Object::DroppedMutex) => Lock::Dropped(keeper.mutex(&name)),
            (Self::Lockkeeper(keeper), Object::FairMutex) => Lock::Mutex(keeper.fair_mutex(&name)),
            (Self::Lockkeeper(keeper), Object::TenMutexes) => {
                Lock::Multi(keeper.multi_lock((0..10).map(|member| format!("{name}:{member}"))))
            }
            (Self::Lockkeeper(keeper), Object::Semaphore) => Lock::Semaphore(keeper.semaphore(&name).permits(PERMITS)),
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

/// What the tasks of a load share.
#[derive(Debug)]
struct Shared {
    client: Client,
    load: Load,
    /// The connection for the round trips inside the lock.
    data: Option<MultiplexedConnection>,
    is_over: AtomicBool,
    /// The tasks that hold the name, if all use the same.
    holders: AtomicU32,
}

/// Runs a load, and returns the numbers of the reply.
async fn run(client: &Client, url: &str, name: &str, length: Duration, load: Load) -> String {
    let data = match load.section {
        Section::TwoRoundTrips => Some(data_connection(url).await.expect("the server answers")),
        _ => None,
    };
    let shared = Arc::new(Shared {
        client: client.clone(),
        load,
        data,
        is_over: AtomicBool::new(false),
        holders: AtomicU32::new(0),
    });
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    for number in 0..load.tasks {
        let name = match load.names {
            Names::One => name.to_owned(),
            Names::PerTask | Names::Fresh => format!("{name}:{number}"),
        };
        tasks.spawn(task(Arc::clone(&shared), name));
    }
    tokio::time::sleep(length).await;
    shared.is_over.store(true, Ordering::Relaxed);
    let elapsed = start.elapsed();
    let ended = tasks.join_all().await;
    let pairs_in_time: u64 = ended.iter().map(|(pairs, _)| pairs).sum();
    let longest_wait = ended.iter().map(|(_, wait)| *wait).max().unwrap_or_default();
    format!("{pairs_in_time} {} {}", elapsed.as_nanos(), longest_wait.as_nanos())
}

/// Returns the number of pairs that ended in time, which is all but the last, and the longest wait.
async fn task(shared: Arc<Shared>, name: String) -> (u64, Duration) {
    let (load, mut data, counter) = (shared.load, shared.data.clone(), format!("{name}:counter"));
    let mut lock = shared.client.lock(load.object, name.clone());
    let (mut pairs, mut longest_wait) = (0, Duration::ZERO);
    let is_shared = load.names == Names::One;
    let most_holders = if load.object == Object::Semaphore { PERMITS } else { 1 };
    loop {
        if load.names == Names::Fresh {
            lock = shared.client.lock(load.object, format!("{name}:{pairs}"));
        }
        let requested = Instant::now();
        lock.hold_during(async {
            longest_wait = longest_wait.max(requested.elapsed());
            if is_shared {
                assert!(
                    shared.holders.fetch_add(1, Ordering::AcqRel) < most_holders,
                    "too many holders"
                );
            }
            if let Some(data) = &mut data {
                increment(data, &counter).await.expect("the server answers");
            } else if load.section == Section::Yield {
                yield_now().await;
            } else if load.section == Section::Sleep {
                tokio::time::sleep(SLEEP).await;
            } else if matches!(load.section, Section::Work | Section::WorkThenPause) {
                // tokio's timer would add a millisecond, which those of Go and Java do not.
                std::thread::sleep(WORK);
            }
            if is_shared {
                shared.holders.fetch_sub(1, Ordering::AcqRel);
            }
        })
        .await;
        if shared.is_over.load(Ordering::Relaxed) {
            return (pairs, longest_wait);
        }
        pairs += 1;
        if load.section == Section::WorkThenPause {
            tokio::time::sleep(LONGEST_PAUSE.mul_f64(fastrand::f64())).await;
        }
    }
}

async fn data_connection(url: &str) -> redis::RedisResult<MultiplexedConnection> {
    let settings = TcpSettings::default().set_nodelay(true);
    let client = redis::Client::open(url.into_connection_info()?.set_tcp_settings(settings))?;
    client.get_multiplexed_async_connection().await
}

async fn increment(data: &mut MultiplexedConnection, counter: &str) -> redis::RedisResult<()> {
    let value: Option<u64> = data.get(counter).await?;
    data.set(counter, value.unwrap_or(0) + 1).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::LINES;

    #[test]
    fn the_load_of_every_line_is_parsed_as_it_was_sent() {
        for line in LINES {
            let request = Request::try_parse_from(format!("load bench:1 400 {}", line.load).split(' '));
            assert!(
                matches!(request, Ok(Request::Load { load, .. }) if load == line.load),
                "{request:?}"
            );
        }
    }
}
