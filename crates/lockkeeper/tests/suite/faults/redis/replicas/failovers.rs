//! Failovers under Sentinel that promote a replica which lacks the latest writes.

use std::time::{Duration, Instant};

use futures_util::future::join;
use lockkeeper_testkit::{ReplicatedGroup, lanes, wait_until};
use tokio::time::{sleep, timeout};

use super::Setting;
use super::callers::Callers;
use crate::fixture::sentinel::shown_instances;
use crate::fixture::{LONG_TIMEOUT, ms};

/// A replica is excused only after a `WAIT` of one second has fallen short. From then on, a crash may lose locks.
pub(super) const BEFORE_ANY_EXCUSE: Duration = ms(900);

/// Long enough for the sentinels to leave a proxied link alone until the test has cut it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Node 1 lags, and is promoted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lagging {
    OnlyReplica,
    /// Another replica goes on confirming.
    PreferredReplica,
}

const LAGS: [(Lagging, Setting); 4] = [
    (Lagging::OnlyReplica, Setting::Default),
    (Lagging::OnlyReplica, Setting::ReplicasZero),
    (Lagging::PreferredReplica, Setting::Default),
    (Lagging::PreferredReplica, Setting::ReplicasZero),
];

#[test(multi_thread, long = LAGS)]
async fn a_crash_while_a_replica_lags_loses_nothing((lagging, setting): (Lagging, Setting)) {
    let group = start_with_proxied_links(lagging).await;
    let mut callers = Callers::new(&group.url(), setting);
    callers.wait_until_served().await;
    callers.start_older_work().await;

    let lag_began = Instant::now();
    group.cut_link(1);
    callers.finish_older_work();
    match setting {
        Setting::Default => callers.call_until(sleep(BEFORE_ANY_EXCUSE / 2)).await,
        Setting::ReplicasZero => callers.wait_until_served().await,
    }
    group.nodes()[0].kill();
    if matches!(setting, Setting::Default) && lag_began.elapsed() > BEFORE_ANY_EXCUSE {
        lanes::skip("the machine has stalled, so the replica may have been excused before the crash");
    }

    let promoted = callers.call_until(group.wait_for_master_other_than(0)).await;
    callers.wait_until_served().await;

    assert_eq!(promoted, 1);
    callers.assert_outcome(&group.nodes()[promoted].url()).await;
}

/// The old master goes on granting until its clients learn of the failover, and a second replica goes on confirming.
///
/// With `replicas=0`, the loss depends on a call within that short time, so no row shows it.
#[test(multi_thread, long = [1_usize, 2])]
async fn a_forced_failover_loses_nothing(replicas: usize) {
    let group = ReplicatedGroup::builder().replicas(replicas).down_after(ms(5_000));
    let group = group.start().await;
    let mut callers = Callers::new(&group.url(), Setting::Default);
    callers.set_pace(ms(25));
    callers.wait_until_served().await;

    let promoted = callers.call_until(group.fail_over()).await;
    callers.wait_until_served().await;

    callers.assert_outcome(&group.nodes()[promoted].url()).await;
}

/// If the two absences counted as one, the sentinels would have heard from the master since it began.
#[test(timed, multi_thread)]
async fn a_short_absence_does_not_shorten_the_pause_of_the_next() {
    let group = start_with_proxied_links(Lagging::OnlyReplica).await;
    let keeper = Setting::Default.keeper(&group.url());
    keeper.mutex("first").lock().await.unwrap().unlock().await.unwrap();

    group.nodes()[1].freeze();
    let dropped = keeper.mutex("dropped");
    drop(join(timeout(ms(1_000), dropped.lock()), sleep(ms(1_600))).await);
    group.nodes()[1].thaw();
    sleep(ms(1_100)).await;
    group.cut_link(1);

    // The voters excuse no absence of less than two seconds.
    let granted = timeout(ms(1_700), keeper.mutex("second").lock()).await;
    assert_in_time!(granted.is_err(), "{granted:?}");
}

pub(super) async fn start_with_proxied_links(lagging: Lagging) -> ReplicatedGroup {
    let group = ReplicatedGroup::builder()
        .proxied_links()
        .down_after(ms(3_000))
        .failover_timeout(FAILOVER_TIMEOUT);

    match lagging {
        Lagging::OnlyReplica => group.replicas(1).start().await,
        Lagging::PreferredReplica => {
            let group = group.replicas(2).start().await;
            forbid_promotion(&group, 2).await;
            group
        }
    }
}

/// Gives a replica the priority 0, and waits until all sentinels know that.
async fn forbid_promotion(group: &ReplicatedGroup, node: usize) {
    group.nodes()[node].set_config("replica-priority", "0").await;

    for sentinel in group.sentinels() {
        wait_until("the new priority", LONG_TIMEOUT, async || {
            let replicas = shown_instances(sentinel, "REPLICAS").await;
            replicas.iter().any(|replica| replica["slave-priority"] == "0")
        })
        .await;
    }
}
