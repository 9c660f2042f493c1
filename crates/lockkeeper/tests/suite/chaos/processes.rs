//! Worker processes on hot and cold names. They are killed and frozen, and the server crashes and keeps its data.

use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use lockkeeper::{Keeper, Layout};
use lockkeeper_testkit::{Process, RedisServer, boot_time_ns, wait_until};
use redis::cmd;
use tokio::time::sleep;

use super::caller::Callers;
use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, Work};
use crate::fixture::{SOON, ms, worker};

const LEASE: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillWorker,
    /// One for longer than a lease, and another so briefly that it must keep its locks.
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
    let job = Job {
        layout: if mix == "plain" {
            Layout::Plain
        } else {
            Layout::Redisson
        },
        hold: ms(4),
        ..Job::new(LEASE, Some(WAIT))
    };
    let cold: Vec<_> = (0..20).map(|number| format!("cold:{number}")).collect();
    let cold = Job {
        // Longer than the lease, so that renewals are needed.
        long_hold: Some((50, LEASE + LEASE / 2)),
        pause: ms(50),
        ..job.doing(works, &cold)
    };
    vec![job.doing(works, &[HOT]), cold]
}

pub(super) async fn start_worker(run: &mut Run, url: &str, mix: &str) -> (String, Process) {
    let seed = run.random.u64(..).to_string();
    let (folder, [fenced, blind]) = run.folder_and_registers();
    let arguments = [
        url.to_owned(),
        mix.to_owned(),
        folder.display().to_string(),
        fenced.to_string(),
        blind.to_string(),
        seed.clone(),
    ];
    let mut process = worker::start("chaos", &arguments);
    process.line_starting_with("> ready", SOON).await.expect("a worker");
    (seed, process)
}

pub(super) async fn stop_workers(workers: &mut [(String, Process)]) {
    workers.iter_mut().for_each(|(_, process)| process.close_input());
    for (name, process) in workers {
        let status = process.wait(WAIT + SOON).await;
        assert!(status.as_ref().is_ok_and(ExitStatus::success), "{name}: {status:?}");
    }
}

fn thaw(worker: &mut Process) {
    assert!(worker.is_running(), "a frozen worker has ended: {:?}", worker.kill());
    worker.thaw();
}

/// The worker's main function. The seed is also its name. Runs until standard input closes.
pub(crate) async fn work(arguments: &[&str]) {
    let [url, mix, folder, fenced, blind, seed] = arguments else {
        panic!("arguments: {arguments:?}")
    };
    let registers = [fenced, blind].map(|address| address.parse().unwrap());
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

async fn run(mix: &str) {
    let server = RedisServer::builder().append_only().config("appendfsync", "always");
    let server = server.start();
    let mut run = Run::new(Vec::new(), SOON);
    let url = format!("{}?response-timeout=500ms", server.url());
    let mut workers = Vec::new();
    let mut healed = Vec::new();
    for _ in 0..4 {
        workers.push(start_worker(&mut run, &url, mix).await);
    }
    let faults = [
        Fault::KillWorker,
        Fault::FreezeWorkers,
        Fault::CrashServer,
        Fault::KillWorker,
    ];
    run.repeat(&faults, Duration::ZERO, async |run, fault| {
        sleep(ms(500)).await;
        match fault {
            Fault::KillWorker => {
                let (name, mut process) = workers.remove(0);
                process.kill().unwrap();
                run.killed.push((name, boot_time_ns()));
            }
            Fault::FreezeWorkers => {
                let long = 1;
                let short = 2;
                workers[long].1.freeze();
                workers[short].1.freeze();
                sleep(LEASE / 4).await;
                thaw(&mut workers[short].1);
                sleep(LEASE * 2).await;
                thaw(&mut workers[long].1);
            }
            Fault::CrashServer => {
                server.kill();
                server.restart();
            }
        }
        healed.push(boot_time_ns());
        if workers.len() < 4 {
            workers.push(start_worker(run, &url, mix).await);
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
    for at in healed {
        let hot = history.entries().iter().filter(|entry| entry.object == HOT);
        let waited = hot.filter_map(|entry| entry.grant()?.returned.checked_sub(at)).min();
        let waited = waited.map(Duration::from_nanos);
        assert!(
            waited.is_some_and(|waited| waited < LEASE + Duration::from_secs(2)),
            "the first grant after a fault came after {waited:?}"
        );
    }
    assert_nothing_left(&server).await;
}

/// Asserts that only expiring records remain after the leases.
///
/// Two of Redisson's structures are exempt: the fenced mutex's token, and the fair mutex's queue. A killed waiter stays
/// in that queue until the next request.
async fn assert_nothing_left(server: &RedisServer) {
    let ours = async || {
        let mut keys = server.keys().await;
        keys.retain(|key| !key.starts_with("redisson_lock_"));
        keys
    };
    wait_until("an empty server", SOON, async || {
        let mut keys = ours().await;
        keys.retain(|key| !key.starts_with("lockkeeper_yield:"));
        // A killed fair waiter may leave a wake-up record.
        keys.retain(|key| !key.contains(":woken:"));
        let left = (keys, server.pubsub_channels().await);
        if left.0.is_empty() && left.1.is_empty() {
            Ok(())
        } else {
            Err(left)
        }
    })
    .await;
    for key in ours().await {
        let left: i64 = server.query(cmd("PTTL").arg(&key)).await;
        // A yield record may expire after the listing, which gives -2.
        assert!(left != -1 && left <= 660_000, "{key} lives for {left} ms");
    }
}
