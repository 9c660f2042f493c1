//! A master with replicas and sentinels, under every kind of failover.

use std::ops::Range;
use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::{ReplicatedGroup, boot_time_ns, wait_until};
use tokio::time::sleep;

use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, Work};
use crate::fixture::{LONG_TIMEOUT, ms};

pub(super) const LEASE: Duration = ms(2_000);

/// The pause before a fault.
pub(super) const HEALTHY: Duration = ms(700);

/// A keeper in use requires a replica again within this time of its return. An earlier failover may lose locks.
const REQUIRED_AGAIN: Duration = ms(3_000);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Force,
    Kill,
    Freeze,
}

#[test(long, multi_thread)]
async fn by_default_nothing_overlaps() {
    run("", |_| Promise::Exclusion).await;
}

/// Without confirmation there may be two holders at once, but only around a failover, and never with one token.
#[test(long, multi_thread)]
async fn with_replicas_0_every_overlap_is_explained_by_a_failover() {
    run("&replicas=0", |failovers| Promise::ExclusionButFor {
        failovers,
        lease: LEASE,
    })
    .await;
}

#[test(long, multi_thread)]
async fn with_all_replicas_confirming_nothing_overlaps() {
    run("&replicas=2", |_| Promise::Exclusion).await;
}

/// A run with a mutex for each name, on a deployment that fails over.
pub(super) fn run_on(names: &[impl ToString]) -> Run {
    let job = Job {
        hold: ms(100),
        may_vanish: true,
        ..Job::new(LEASE, Some(2 * LEASE))
    };
    let jobs = names.iter().map(|name| job.doing(&[Work::Mutex], &[name.to_string()]));
    Run::new(jobs.collect(), 5 * LEASE)
}

/// Fails the master over in each way. `promise` gets the times of the failovers, and returns what the run must keep.
async fn run(parameters: &str, promise: fn(Vec<Range<u64>>) -> Promise) {
    let group = ReplicatedGroup::builder().failover_timeout(ms(3_000)).start().await;
    // A frozen server must not cost more time than a failover does.
    let url = format!("{}?connect-timeout=1s&response-timeout=1s{parameters}", group.url());

    let mut run = run_on(&[HOT, "warm"]);
    for _ in 0..3 {
        run.add(&Keeper::connect(&url).await.unwrap(), 1);
    }

    let faults = [Fault::Force, Fault::Kill, Fault::Freeze];
    let mut failovers = Vec::new();
    run.repeat(&faults, Duration::ZERO, async |run, fault| {
        sleep(HEALTHY).await;
        let master = wait_until("a master", LONG_TIMEOUT, async || {
            group.named_master().await.ok_or("none")
        })
        .await;
        let node = &group.nodes()[master];

        let began = boot_time_ns();
        match fault {
            Fault::Force => _ = group.fail_over().await,
            Fault::Kill => {
                node.kill();
                group.wait_for_master_other_than(master).await;
                node.restart_empty();
            }
            Fault::Freeze => {
                node.freeze();
                group.wait_for_master_other_than(master).await;
                node.thaw();
            }
        }
        failovers.push(began..boot_time_ns());

        group.wait_until_replicating().await;
        tokio::join!(run.wait_until_served(1), sleep(REQUIRED_AGAIN));
    })
    .await;

    // The pause exposes overlaps with holds of the last master.
    sleep(LEASE).await;
    run.check(promise(failovers)).await;
}
