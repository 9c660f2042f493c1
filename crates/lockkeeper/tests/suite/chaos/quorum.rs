//! A quorum whose nodes are killed, frozen, cut off and restarted without data.

use std::time::Duration;

use lockkeeper::{Keeper, Layout, Lease};
use lockkeeper_testkit::Matcher;

use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, LongHold, Work};
use crate::fixture::{LONG_TIMEOUT, ProxiedRedis, ms};

const LEASE: Duration = ms(800);
const NAMES: [&str; 2] = [HOT, "warm"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The node restarts at once, without its data.
    Restart,
    Freeze,
    /// The node's connections are reset.
    Reset,
    /// A script on its way to the node is held back for a while.
    Delay,
    /// The node is down for a while, and restarts without its data.
    Outage,
    RestartMinority,
}

#[test(long, multi_thread)]
async fn three_nodes() {
    run(ProxiedRedis::quorum(3, Layout::Redisson)).await;
}

#[test(long, multi_thread)]
async fn five_nodes() {
    run(ProxiedRedis::quorum(5, Layout::Plain)).await;
}

/// Three keepers compete for two mutexes under each fault. No holds may overlap, and no node may keep a lock.
async fn run(redis: ProxiedRedis) {
    use Fault::{Delay, Freeze, Outage, Reset, Restart, RestartMinority};

    let job = Job {
        layout: redis.layout,
        leases: vec![Lease::renewed(LEASE), Lease::fixed(LEASE)],
        // A renewed hold survives this length, and a fixed one is lost.
        long_hold: Some(LongHold {
            one_in: 24,
            length: LEASE + LEASE / 4,
        }),
        may_vanish: true,
        ..Job::new(LEASE, Some(ms(1_500)))
    };
    let jobs = NAMES.map(|name| job.doing(&[Work::Mutex], &[name]));
    let mut run = Run::new(jobs.into(), LONG_TIMEOUT);

    let url = redis.forgetful_url() + "&response-timeout=300ms";
    let mut keepers = Vec::new();
    for index in 0..3 {
        keepers.push(Keeper::connect(&url).await.unwrap());
        run.add(&keepers[index], 2);
    }

    let faults = [Restart, Freeze, Reset, Delay, Outage, RestartMinority];
    run.repeat(&faults, Duration::ZERO, async |run, fault| {
        inject(run, &redis, fault).await;
    })
    .await;

    run.wait_until_served(1).await;
    run.check(Promise::Exclusion).await;
    for name in NAMES {
        redis.wait_for_copies(name, 0).await;
    }
}

/// Hits a random node, after a pause. The consequences of a fault may last into the next one.
async fn inject(run: &mut Run, redis: &ProxiedRedis, fault: Fault) {
    tokio::time::sleep(ms(run.random.u64(100..400))).await;

    let nodes = redis.servers.len();
    let node = run.random.usize(..nodes);
    let server = &redis.servers[node];
    let proxy = &redis.proxies[node];

    match fault {
        Fault::Restart => server.restart_empty(),
        Fault::Freeze => {
            server.freeze();
            run.sleep_up_to(ms(600)).await;
            server.thaw();
        }
        Fault::Reset => drop(proxy.reset_all()),
        Fault::Delay => {
            let held = proxy.on(Matcher::scripts()).hold();
            run.sleep_up_to(ms(600)).await;
            held.release();
        }
        Fault::Outage => {
            server.kill();
            run.sleep_up_to(ms(600)).await;
            server.restart_empty();
        }
        Fault::RestartMinority => {
            for step in 0..nodes / 2 {
                redis.servers[(node + step) % nodes].restart_empty();
            }
        }
    }
}
