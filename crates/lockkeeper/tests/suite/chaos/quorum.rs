//! A mixed run on a quorum whose nodes are killed, frozen, cut off and restarted without data.
//!
//! Several keepers contend, and the history checker verifies their holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkeeper::{HoldState, Keeper, Layout, Lease, Mutex};
use lockkeeper_testkit::history::{History, Recorder, Sharing};
use lockkeeper_testkit::{Matcher, boot_time_ns};

use crate::fixture::{Bed, ms};

const LEASE: Duration = Duration::from_millis(800);
const KEEPERS: usize = 4;
const NAMES: [&str; 2] = ["hot", "warm"];

/// The environment variable that sets the run's length in seconds.
const SOAK: &str = "LOCKKEEPER_SOAK_SECONDS";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes() {
    run(Bed::quorum(3, Layout::Redisson)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes() {
    run(Bed::quorum(5, Layout::Plain)).await;
}

async fn run(bed: Bed) {
    let seconds = std::env::var(SOAK).map_or(6, |text| text.parse().expect("a number of seconds"));
    let seed = fastrand::u64(..);
    println!("seed {seed}, {seconds} s");
    let mut random = fastrand::Rng::with_seed(seed);
    let folder = bed.servers[0].folder().to_owned();
    let over = Arc::new(AtomicBool::new(false));
    let (mut files, mut tasks) = (Vec::new(), Vec::new());
    for number in 0..KEEPERS {
        let file = folder.join(format!("keeper-{number}.jsonl"));
        let recorder = Recorder::open(&file, format!("keeper-{number}")).unwrap();
        files.push(file);
        let keeper = Keeper::connect(&(bed.forgetful_url() + "&response-limit=300ms"))
            .await
            .unwrap();
        for name in NAMES {
            for renewed in [false, true] {
                let lease = if renewed {
                    Lease::renewed(LEASE)
                } else {
                    Lease::fixed(LEASE)
                };
                let mutex = bed.mutex(&keeper, name).lease(lease).wait(ms(1_500));
                tasks.push(tokio::spawn(work(
                    mutex,
                    name,
                    recorder.clone(),
                    Arc::clone(&over),
                    random.fork(),
                )));
            }
        }
    }

    let end = Instant::now() + Duration::from_secs(seconds);
    let mut disturbances = 0;
    // A slow machine needs longer for as many grants.
    let latest = end + Duration::from_secs(60);
    let enough = || History::read(&files).unwrap().grants() > 50;
    while Instant::now() < end || disturbances < 6 || (!enough() && Instant::now() < latest) {
        tokio::time::sleep(ms(random.u64(100..400))).await;
        disturb(&bed, disturbances, &mut random).await;
        disturbances += 1;
    }
    tokio::time::sleep(LEASE * 2).await;
    over.store(true, Ordering::SeqCst);
    for task in tasks {
        task.await.unwrap();
    }
    let history = History::read(&files).unwrap();
    println!(
        "{} attempts, {} grants, {disturbances} disturbances",
        history.entries().len(),
        history.grants()
    );
    history.assert_sound();
    assert!(history.grants() > 50, "{} grants prove little", history.grants());
    for name in NAMES {
        bed.everywhere(name, 0).await;
    }
}

/// Injects one fault and ends it. Its consequences may remain.
async fn disturb(bed: &Bed, number: usize, random: &mut fastrand::Rng) {
    let node = random.usize(0..bed.servers.len());
    let (server, proxy) = (&bed.servers[node], &bed.proxies[node]);
    match number % 6 {
        0 => server.restart_empty(),
        1 => {
            server.freeze();
            tokio::time::sleep(ms(random.u64(50..600))).await;
            server.thaw();
        }
        2 => drop(proxy.reset_all()),
        3 => {
            let held = proxy.on(Matcher::scripts()).hold();
            tokio::time::sleep(ms(random.u64(50..600))).await;
            held.release();
        }
        4 => {
            server.kill();
            tokio::time::sleep(ms(random.u64(50..600))).await;
            server.restart_empty();
        }
        _ => {
            // Restart a whole minority at once.
            let nodes = bed.servers.len();
            for step in 0..nodes / 2 {
                bed.servers[(node + step) % nodes].restart_empty();
            }
        }
    }
}

async fn work(mutex: Mutex, name: &str, recorder: Recorder, over: Arc<AtomicBool>, mut random: fastrand::Rng) {
    while !over.load(Ordering::SeqCst) {
        let attempt = recorder.call(name, Sharing::Exclusive);
        let guard = match mutex.lock().await {
            Ok(guard) => guard,
            Err(error) => {
                attempt.refused(error.to_string());
                continue;
            }
        };
        // Read the clock first, so that the recorded deadline is never too late.
        let now = boot_time_ns();
        let left = u64::try_from(guard.remaining().as_nanos()).unwrap_or(u64::MAX);
        let hold = attempt.granted(guard.owner(), Some(guard.token().get()), Some(now + left));
        // This task may notice a loss late, so record the last time that the guard was held.
        let mut held = now;
        let mut is_lost = || {
            let now = boot_time_ns();
            let is_lost = matches!(guard.state(), HoldState::Lost(_));
            if is_lost {
                hold.lost_since(held);
            }
            held = now;
            is_lost
        };
        tokio::time::sleep(ms(random.u64(0..30))).await;
        if random.u32(0..8) == 0 {
            // This may exceed the lease. A renewed hold survives that, and a fixed one is lost.
            let until = Instant::now() + ms(random.u64(200..1_200));
            while Instant::now() < until {
                tokio::time::sleep(ms(20)).await;
                let now = boot_time_ns();
                let left = u64::try_from(guard.remaining().as_nanos()).unwrap_or(u64::MAX);
                if is_lost() {
                    break;
                }
                hold.renewed(now + left);
            }
        }
        is_lost();
        hold.release_called();
        if random.bool() {
            drop(guard);
        } else {
            // The hold has ended, whatever the result is.
            let _outcome = guard.unlock().await;
        }
    }
}
