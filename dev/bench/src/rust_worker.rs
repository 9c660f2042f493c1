//! The [worker](crate::worker) for Lockkeeper and rslock. Any error panics, because it would invalidate the measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use lockkeeper::{Keeper, Layout, Mutex};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncCommands, IntoConnectionInfo};
use rslock::LockManager;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, yield_now};

use crate::contender::Contender;
use crate::load::{Load, Names, Object, Section};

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
}

/// Answers requests until standard input ends.
pub(crate) fn serve(contender: Contender) {
    let mut connected = None;
    for request in std::io::stdin().lines().map_while(Result::ok) {
        match Request::parse_from(request.split(' ')) {
            Request::Connect { url } => {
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
    Rslock(LockManager),
}

#[derive(Debug)]
enum Lock {
    Lockkeeper(Mutex),
    Rslock(LockManager, String),
}

impl Client {
    async fn connect(contender: Contender, url: &str) -> Self {
        let keeper = async || Keeper::connect(url).await.expect("the server answers");
        match contender {
            Contender::Lockkeeper => Self::Lockkeeper(keeper().await),
            Contender::Plain => Self::Plain(keeper().await),
            Contender::Rslock => Self::Rslock(LockManager::new(vec![url])),
            _ => panic!("{} is not written in Rust", contender.title()),
        }
    }

    fn lock(&self, object: Object, name: String) -> Lock {
        match (self, object) {
            (Self::Lockkeeper(keeper), Object::Mutex) => Lock::Lockkeeper(keeper.mutex(&name)),
            (Self::Lockkeeper(keeper), Object::FairMutex) => Lock::Lockkeeper(keeper.fair_mutex(&name)),
            (Self::Plain(keeper), Object::Mutex) => Lock::Lockkeeper(keeper.mutex(&name).layout(Layout::Plain)),
            (Self::Rslock(manager), Object::Mutex) => Lock::Rslock(manager.clone(), name),
            _ => panic!("{self:?} has no {object:?}"),
        }
    }
}

impl Lock {
    /// Acquires the lock, runs `section`, and releases the lock.
    async fn hold_during(&self, section: impl Future<Output = ()>) {
        match self {
            Self::Lockkeeper(mutex) => {
                let guard = mutex.lock().await.expect("the lock is granted");
                section.await;
                guard.unlock().await.expect("the lock is released");
            }
            Self::Rslock(manager, name) => {
                let guard = manager.acquire(name.as_bytes(), LEASE).await;
                let guard = guard.expect("the lock is granted");
                section.await;
                guard.release().await;
            }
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
    /// Whether a task holds the name, if all use the same.
    is_held: AtomicBool,
}

/// Runs a load, and returns the numbers of the reply.
async fn run(client: &Client, url: &str, name: &str, length: Duration, load: Load) -> String {
    let data = match load.section {
        Section::TwoRoundTrips => Some(data_connection(url).await.expect("the server answers")),
        Section::Empty | Section::Yield => None,
    };
    let shared = Arc::new(Shared {
        client: client.clone(),
        load,
        data,
        is_over: AtomicBool::new(false),
        is_held: AtomicBool::new(false),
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
    loop {
        if load.names == Names::Fresh {
            lock = shared.client.lock(load.object, format!("{name}:{pairs}"));
        }
        let requested = Instant::now();
        lock.hold_during(async {
            longest_wait = longest_wait.max(requested.elapsed());
            let is_shared = load.names == Names::One;
            assert!(
                !(is_shared && shared.is_held.swap(true, Ordering::AcqRel)),
                "two holders"
            );
            if let Some(data) = &mut data {
                increment(data, &counter).await.expect("the server answers");
            } else if load.section == Section::Yield {
                yield_now().await;
            }
            if is_shared {
                shared.is_held.store(false, Ordering::Release);
            }
        })
        .await;
        if shared.is_over.load(Ordering::Relaxed) {
            return (pairs, longest_wait);
        }
        pairs += 1;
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
