//! Two Java and two Rust processes run a random load on the same few names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_interop::holding::Kind;
use lockkeeper_interop::load::{Contended, Limit};
use lockkeeper_interop::redisson::{self, Times};
use lockkeeper_interop::{Peer, Pending};
use lockkeeper_testkit::history::{Ending, History, Sharing};
use lockkeeper_testkit::{Process, RedisServer, wait_until};
use redis::cmd;
use rustix::time::{ClockId, clock_gettime};

use super::redis_with_java::SOON;

/// The environment variable that sets the load's duration in seconds.
const SECONDS: &str = "LOCKKEEPER_INTEROP_SECONDS";

/// The contended objects, as `KIND:NAME` or `KIND:NAME:PERMITS`.
const OBJECTS: [&str; 8] = [
    "mutex:hot",
    "mutex:{tag}warm",
    "fenced:fenced",
    "fair:fair",
    "rwlock:rwlock",
    "permits:permits:3",
    "semaphore:semaphore:3",
    "spin:spin",
];

/// Processes of each kind, and threads or tasks in each.
const PROCESSES: u64 = 2;
const TASKS: u64 = 3;

/// Extra time for the last waits, which take at most 30 seconds.
const END: Duration = Duration::from_mins(1);

/// The offset in nanoseconds from Java's clock to the history's clock: the time that the machine was suspended.
fn clock_offset() -> i64 {
    let nanoseconds = |clock| {
        let now = clock_gettime(clock);
        now.tv_sec * 1_000_000_000 + now.tv_nsec
    };

    if cfg!(not(target_os = "linux")) {
        return 0;
    }

    let before = nanoseconds(ClockId::Monotonic);
    let boot = nanoseconds(ClockId::Boottime);
    let offset = boot - before;
    // Less than a millisecond is just the delay between the two readings.
    if offset < 1_000_000 { 0 } else { offset }
}

/// What all processes of the load have in common. Each process records its history in a file in `folder`.
struct Load<'a> {
    server: &'a RedisServer,
    folder: &'a Path,
    milliseconds: u64,
    /// Each Java thread and each Rust process derives another seed from this one.
    seed: u64,
    history_files: Vec<PathBuf>,
}

impl Load<'_> {
    fn add_history_file(&mut self, process: &str) -> String {
        let file = self.folder.join(format!("{process}.jsonl"));
        self.history_files.push(file.clone());
        file.display().to_string()
    }

    /// Starts the threads of one Java process. Each answers with its number of grants.
    fn start_java_threads(&mut self, java: &Peer, number: u64) -> Vec<Pending> {
        let name = format!("java-{number}");
        let file = self.add_history_file(&name);
        let milliseconds = self.milliseconds;
        let objects = OBJECTS.join(" ");

        let mut threads = Vec::new();
        for task in 0..TASKS {
            let seed = self.seed + 100 * (number + 1) + task;
            let offset = clock_offset();
            let request = format!("load run {name} {file} {offset} {milliseconds} {seed} {objects}");
            threads.push(java.thread(format!("load-{task}")).start(request));
        }
        threads
    }

    /// Starts one Rust process. It ends by printing its number of grants.
    fn start_rust_process(&mut self, number: u64) -> Process {
        let name = format!("rust-{number}");
        let file = self.add_history_file(&name);
        let seed = self.seed + 1000 * (number + 1);

        let mut arguments = vec![
            "load".to_owned(),
            self.server.url(),
            name,
            file,
            self.milliseconds.to_string(),
            seed.to_string(),
            TASKS.to_string(),
        ];
        arguments.extend(OBJECTS.map(str::to_owned));
        Process::start(env!("CARGO_BIN_EXE_lockkeeper-interop-worker"), arguments).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_each() {
    let seconds = std::env::var(SECONDS).map_or(8, |text| text.parse().expect("a number of seconds"));
    let seed = lockkeeper_testkit::first_seed();
    println!("seed {seed}, {seconds} s");

    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();

    let keeper = Keeper::connect(&server.url()).await.unwrap();
    set_permits(&keeper).await;

    // Java's lease is 10 seconds, like that of the Rust processes.
    let times = Times {
        watchdog: Duration::from_secs(10),
        ..Times::default()
    };
    let javas: Vec<_> = (0..PROCESSES).map(|_| redisson::start(&server, times)).collect();

    let mut load = Load {
        server: &server,
        folder: folder.path(),
        milliseconds: seconds * 1000,
        seed,
        history_files: Vec::new(),
    };
    let mut theirs = Vec::new();
    for (number, java) in (0..).zip(&javas) {
        theirs.extend(load.start_java_threads(java, number));
    }
    let mut ours = Vec::new();
    for number in 0..PROCESSES {
        ours.push(load.start_rust_process(number));
    }

    // Each Rust process and each Java thread ends by reporting its number of grants.
    let timeout = Duration::from_secs(seconds) + END;
    let mut grants: Vec<u64> = Vec::new();
    for process in &mut ours {
        let output = process.line_starting_with("grants ", timeout).await;
        grants.push(output.expect("a process without a fault").parse().unwrap());
    }
    for pending in theirs {
        grants.push(pending.value().await);
    }

    println!("grants {grants:?}");
    assert!(
        grants.iter().all(|grants| *grants > 0),
        "somebody never had a turn: {grants:?}"
    );
    assert_history_is_sound(&server, &load.history_files).await;
    assert_all_permits_are_back(&keeper).await;

    drop(keeper);
    assert_nothing_held(&server).await;
}

fn contended() -> Vec<Contended> {
    OBJECTS.iter().flat_map(|text| Contended::read(text)).collect()
}

/// The objects whose number of permits has to be set first.
fn with_permits() -> Vec<(Contended, u32)> {
    let mut objects = Vec::new();
    for contended in contended() {
        if let Limit::Permits(permits) = contended.limit {
            objects.push((contended, u32::try_from(permits).unwrap()));
        }
    }
    objects
}

async fn set_permits(keeper: &Keeper) {
    for (Contended { kind, name, .. }, permits) in with_permits() {
        let set = match kind {
            Kind::Permit => keeper.semaphore(&name).try_set_permits(permits).await,
            _ => keeper.counting_semaphore(&name).try_set_permits(permits).await,
        };
        assert!(set.unwrap());
    }
}

async fn assert_all_permits_are_back(keeper: &Keeper) {
    for (contended, permits) in with_permits() {
        let available = match contended.kind {
            Kind::Permit => keeper.semaphore(&contended.name).available_permits().await,
            _ => keeper.counting_semaphore(&contended.name).available_permits().await,
        };
        assert_eq!(available.unwrap(), i64::from(permits), "{contended:?}");
    }
}

/// Asserts that no limit on holders was exceeded, no long wait failed, and no update was lost.
async fn assert_history_is_sound(server: &RedisServer, files: &[PathBuf]) {
    let history = History::read(files).unwrap();

    let mut granted: BTreeMap<&str, u64> = BTreeMap::new();
    let mut not_granted: BTreeMap<&str, u64> = BTreeMap::new();
    for entry in history.entries() {
        match &entry.ending {
            Some(Ending::Granted(_)) => *granted.entry(&entry.object).or_default() += 1,
            Some(Ending::Refused(reason)) => *not_granted.entry(reason).or_default() += 1,
            _ => {}
        }
    }
    println!("grants {granted:?}, refused {not_granted:?}");

    history.assert_sound();
    assert_eq!(
        not_granted.get("stuck"),
        None,
        "a wait of 30 seconds ended without a grant"
    );

    // Each exclusive holder has incremented the name's counter by a read and a write.
    for contended in contended() {
        for name in &contended.names() {
            match contended.limit {
                Limit::One => {
                    let counter: u64 = server.query(cmd("GET").arg(format!("counter:{name}"))).await;
                    let writes = history
                        .entries()
                        .iter()
                        .filter(|entry| entry.object == *name && entry.grant().is_some())
                        .filter(|entry| entry.sharing == Sharing::Exclusive)
                        .count() as u64;
                    assert_eq!(counter, writes, "updates of {name} were lost");
                }
                Limit::Readers => {}
                Limit::Permits(limit) => assert_eq!(history.more_than(limit, name), []),
            }
        }
    }
}

/// Asserts that only the load's data, Redisson's tokens and latches, and our expiring records remain.
///
/// Subscriptions are not checked, because Redisson may leak one if it gives up while subscribing.
async fn assert_nothing_held(server: &RedisServer) {
    const MAY_REMAIN: [&str; 4] = ["counter:", "inside:", "redisson_lock_token:", "redisson_unlock_latch:"];
    let objects = with_permits();
    let may_remain = |key: &String| {
        MAY_REMAIN.iter().any(|prefix| key.starts_with(prefix))
            || objects.iter().any(|(contended, _)| contended.name == *key)
    };

    let ours = wait_until("an end of all holds", SOON, async || {
        let (ours, others): (Vec<_>, Vec<_>) = server
            .keys()
            .await
            .into_iter()
            .filter(|key| !may_remain(key))
            .partition(|key| key.starts_with("lockkeeper_"));
        if others.is_empty() { Ok(ours) } else { Err(others) }
    })
    .await;

    for key in ours {
        let left: i64 = server.query(cmd("PTTL").arg(&key)).await;
        // -1 means no expiry. Any other value is fine, since the key may have expired meanwhile.
        assert_ne!(left, -1, "{key} never ends");
    }
}
