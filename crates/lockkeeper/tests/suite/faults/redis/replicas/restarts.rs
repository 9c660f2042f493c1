//! A cluster's master restarts, and keepers connect to it while it loads its data.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::{HoldState, Keeper};
use lockkeeper_testkit::one_replica::{TAG, wait_for_confirmation};
use lockkeeper_testkit::{RedisCluster, RedisServer};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::callers::Callers;
use super::{DEFAULT_LEASE, Setting};
use crate::fixture::SOON;

const HOLDERS: usize = 8;

/// A hold's first renewal is due two seconds later, and so during the load.
const RESTART_AFTER: Duration = Duration::from_secs(8);

/// With [`LOAD_DELAY_MICROSECONDS`] for each, the load takes about four seconds.
const LOGGED_COMMANDS: usize = 25_000;

const LOAD_DELAY_MICROSECONDS: &str = "100";

/// Writes only one key, so that a full copy for the replica stays small.
async fn fill_append_only_file(master: &RedisServer) {
    let mut writes = redis::pipe();
    for _ in 0..LOGGED_COMMANDS {
        writes.cmd("INCR").arg(format!("{TAG}:filler")).ignore();
    }
    writes.exec_async(&mut master.connection().await).await.unwrap();
}

/// Redis 7.2 refuses `CLUSTER MYID` while it loads, but accepts the rest of the handshake. `.ci/servers --all` runs
/// this on that version.
#[test(long, multi_thread)]
async fn holds_and_calls_outlast_a_master_that_loads() {
    let cluster = RedisCluster::start_with(3, true, |node| {
        node.append_only()
            .config("key-load-delay", LOAD_DELAY_MICROSECONDS)
            .config("cluster-node-timeout", "15000")
    })
    .await;
    wait_for_confirmation(cluster.master(0)).await;
    fill_append_only_file(cluster.master(0)).await;

    let url = cluster.url();
    let mut callers = Callers::new(&url, Setting::Default);
    callers.wait_until_served().await;
    let holders = try_join_all((0..HOLDERS).map(|_| Keeper::connect(&url))).await.unwrap();
    let hold = async |(number, holder): (usize, &Keeper)| holder.mutex(format!("{TAG}:held:{number}")).lock().await;
    let guards = try_join_all(holders.iter().enumerate().map(hold)).await.unwrap();
    let acquired = Instant::now();

    sleep_until(acquired + RESTART_AFTER).await;
    let restart = spawn_blocking(move || {
        cluster.master(0).restart();
        cluster
    });
    let _cluster = callers.call_until(restart).await.unwrap();
    note!("the master has loaded {:?} after the grants", acquired.elapsed());
    callers.stop().await;
    sleep_until(acquired + DEFAULT_LEASE).await;

    let states: Vec<_> = guards.iter().map(|guard| guard.state()).collect();
    let lost = states.iter().filter(|state| matches!(state, HoldState::Lost(_)));
    assert_eq!(lost.count(), 0, "{states:?}");
    let mutex = callers.keeper().mutex(format!("{TAG}:afterwards")).max_wait(SOON);
    mutex.lock().await.unwrap().unlock().await.unwrap();
}
