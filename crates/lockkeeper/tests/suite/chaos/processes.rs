//! Worker processes on hot and cold names. They are killed and frozen, and the server crashes and keeps its data.

use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use lockkeeper::{Keeper, Layout};
use lockkeeper_testkit::history::History;
use lockkeeper_testkit::{Process, RedisServer, boot_time_ns, wait_until};
use redis::cmd;
use tokio::time::sleep;

use super::caller::{Callers, Registers};
use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, LongHold, Work};
use crate::fixture::{SOON, ms, worker};

const LEASE: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillWorker,
    /// One for longer than a lease, and another for a quarter of a lease.
    FreezeWorkers,
    CrashServer,
}

#[test(long, multi_thread)]
async fn redisson() {
    run("redisson").await;
}

#[test(long, multi_thread)]
async fn plain() {
    run("plain").await;
}

/// Several kinds of lock on each name, and several ways to wait.
#[test(long, multi_thread)]
async fn kinds() {
    run("kinds").await;
}

/// A worker's two jobs: one on the contended name [`HOT`], and one on twenty cold names.
///
/// `mix` is the name of one of the tests above.
fn jobs(mix: &str) -> Vec<Job> {
    let works: &[Work] = match mix {
        "kinds" => &[
            Work::Mutex,
            Work::Mutex,
            Work::Fair,
            Work::Fenced,
            Work::Spin,
            Work::Polling,
        ],
        _ => &[Work::Mutex],
    };

    let layout = if mix == "plain" {
        Layout::Plain
    } else {
        Layout::Redisson
    };
    let job = Job {
        layout,
        hold: ms(4),
        ..Job::new(LEASE, Some(WAIT))
    };

    let cold_names: Vec<_> = (0..20).map(|number| format!("cold:{number}")).collect();
    let cold = Job {
        // Longer than the lease, so that renewals are needed.
        long_hold: Some(LongHold {
            one_in: 50,
            length: LEASE + LEASE / 2,
        }),
        pause: ms(50),
        ..job.doing(works, &cold_names)
    };

    vec![job.doing(works, &[HOT]), cold]
}

/// A process that runs callers, in [`work`].
pub(super) struct Worker {
    /// Its name in the history.
    name: String,
    pub(super) process: Process,
}

impl Worker {
    /// Starts a worker, and waits until its callers run.
    pub(super) async fn start(run: &mut Run, url: &str, mix: &str) -> Self {
        let seed = run.random.u64(..).to_string();
        let (folder, registers) = run.folder_and_registers();
        let arguments = [
            url.to_owned(),
            mix.to_owned(),
            folder.display().to_string(),
            registers.fenced.to_string(),
            registers.blind.to_string(),
            seed.clone(),
        ];

        let mut process = worker::start("chaos", &arguments);
        process.line_starting_with("> ready", SOON).await.expect("a worker");
        Self { name: seed, process }
    }

    /// Kills the process, and records the time of its end.
    pub(super) fn kill(mut self, run: &mut Run) {
        self.process.kill().unwrap();
        run.killed.push((self.name, boot_time_ns()));
    }

    fn assert_running_and_thaw(&mut self) {
        let process = &mut self.process;
        assert!(process.is_running(), "a frozen worker has ended: {:?}", process.kill());
        process.thaw();
    }
}

/// Asks the workers to stop, and asserts that each exits successfully.
pub(super) async fn stop_workers(workers: &mut [Worker]) {
    for worker in workers.iter_mut() {
        worker.process.close_input();
    }

    for Worker { name, process } in workers {
        let status = process.wait(WAIT + SOON).await;
        assert!(status.as_ref().is_ok_and(ExitStatus::success), "{name}: {status:?}");
    }
}

/// The worker's main function. The seed is also its name. Runs until standard input closes.
pub(crate) async fn work(arguments: &[&str]) {
    let [url, mix, folder, fenced, blind, seed] = arguments else {
        panic!("arguments: {arguments:?}")
    };

    let registers = Registers { fenced, blind }.map(|address| address.parse().unwrap());
    let mut callers = Callers::new(jobs(mix), Path::new(folder), seed, registers);
    let keeper = Keeper::builder().fair_grace(ms(500)).connect(url).await.unwrap();

    callers.start(&keeper, 4, &mut fastrand::Rng::with_seed(seed.parse().unwrap()));
    println!("> ready");
    // The callers run on other threads meanwhile.
    drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));

    callers.stop().await;
    let report = keeper.close().await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
}

/// Runs four workers under the faults. This process has no callers of its own.
async fn run(mix: &str) {
    let server = RedisServer::builder().append_only().config("appendfsync", "always");
    let server = server.start();
    let mut run = Run::new(Vec::new(), SOON);
    let url = format!("{}?response-timeout=500ms", server.url());

    let mut workers = Vec::new();
    for _ in 0..4 {
        workers.push(Worker::start(&mut run, &url, mix).await);
    }

    let faults = [
        Fault::KillWorker,
        Fault::FreezeWorkers,
        Fault::CrashServer,
        Fault::KillWorker,
    ];
    let mut fault_ends = Vec::new();
    run.repeat(&faults, Duration::ZERO, async |run, fault| {
        sleep(ms(500)).await;
        inject(run, &server, &mut workers, fault).await;
        fault_ends.push(boot_time_ns());

        if workers.len() < 4 {
            workers.push(Worker::start(run, &url, mix).await);
        }
    })
    .await;

    // The recovery from the last fault must be visible.
    sleep(LEASE * 2 + ms(500)).await;
    wait_until("enough writes to prove something", SOON, async || {
        run.fenced_writes() > 100
    })
    .await;
    stop_workers(&mut workers).await;

    let history = run.check(Promise::Exclusion).await;
    assert!(history.grants() > 500, "{} grants prove little", history.grants());
    for fault_end in fault_ends {
        assert_hot_lock_granted_soon_after(fault_end, &history);
    }
    assert_nothing_left(&server).await;
}

async fn inject(run: &mut Run, server: &RedisServer, workers: &mut Vec<Worker>, fault: Fault) {
    match fault {
        Fault::KillWorker => workers.remove(0).kill(run),
        Fault::FreezeWorkers => {
            let long = 1;
            let short = 2;
            workers[long].process.freeze();
            workers[short].process.freeze();

            sleep(LEASE / 4).await;
            workers[short].assert_running_and_thaw();

            sleep(LEASE * 2).await;
            workers[long].assert_running_and_thaw();
        }
        Fault::CrashServer => {
            server.kill();
            server.restart();
        }
    }
}

/// `fault_end` is in nanoseconds of the boot clock.
fn assert_hot_lock_granted_soon_after(fault_end: u64, history: &History) {
    let hot = history.entries().iter().filter(|entry| entry.object == HOT);
    let delays = hot.filter_map(|entry| entry.grant()?.returned.checked_sub(fault_end));
    let waited = delays.min().map(Duration::from_nanos);

    // A dead holder blocks the lock for one lease. The further two seconds are generous.
    assert!(
        waited.is_some_and(|waited| waited < LEASE + Duration::from_secs(2)),
        "the first grant after a fault came after {waited:?}"
    );
}

/// Asserts that only expiring records remain after the leases.
///
/// Two of Redisson's structures are exempt: the fenced mutex's token, and the fair mutex's queue. A killed waiter stays
/// in that queue until the next request.
async fn assert_nothing_left(server: &RedisServer) {
    let own_keys = async || {
        let mut keys = server.keys().await;
        keys.retain(|key| !key.starts_with("redisson_lock_"));
        keys
    };

    wait_until("an empty server", SOON, async || {
        let mut keys = own_keys().await;
        // A mutex's queue leaves a record of its last yield, which is a pause that lets other clients in.
        keys.retain(|key| !key.starts_with("lockkeeper_yield:"));
        // A killed fair waiter may leave a wake-up record.
        keys.retain(|key| !key.contains(":woken:"));

        let channels = server.pubsub_channels().await;
        if keys.is_empty() && channels.is_empty() {
            Ok(())
        } else {
            Err((keys, channels))
        }
    })
    .await;

    for key in own_keys().await {
        let ttl_ms: i64 = server.query(cmd("PTTL").arg(&key)).await;
        // -1 means no expiry. A yield record may expire after the listing, which gives -2. It lives for ten minutes,
        // and the bound allows one more.
        assert!(ttl_ms != -1 && ttl_ms <= 660_000, "{key} lives for {ttl_ms} ms");
    }
}
