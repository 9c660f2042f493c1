//! Server clocks that jump, and new masters with a different clock.
//!
//! A client cannot prevent the damage. It reports lost holds, and tokens still rise.

use std::assert_matches;

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, MutexGuard};
use lockkeeper_testkit::{Need, RedisServer, ReplicatedGroup, needs, wait_until};
use redis::cmd;

use crate::fixture::HOUR;
use crate::fixture::clock::SteeredClock;
use crate::fixture::sentinel::{SOON, keeper, soon, wait_until_replicated};

const HOUR_MS: i64 = 3_600_000;

/// Locks "a" for an hour, on a keeper whose renewal the test makes due.
async fn hold(url: &str) -> (MutexGuard, SteeredClock) {
    let clock = SteeredClock::running();
    let keeper = Keeper::builder().clock(clock.clone()).connect(url).await.unwrap();
    let guard = keeper.mutex("a").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    (guard, clock)
}

/// All leases expire at once and another client gets the lock. The holder notices at its next renewal.
#[test(stores, multi_thread)]
async fn a_clock_that_is_put_forward_costs_the_hold_and_reports_it() {
    needs!(Need::CCompiler);
    let server = RedisServer::builder().own_clock().start();
    let second = Keeper::connect(&server.url()).await.unwrap();
    let (guard, clock) = hold(&server.url()).await;

    server.set_clock(2 * HOUR_MS);
    let next = soon("the next holder", second.mutex("a").lock()).await.unwrap();
    assert!(next.token() > guard.token());

    // The renewal is due after a third of the lease.
    clock.put_forward(HOUR / 3);
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    next.unlock().await.unwrap();
}

/// Holds survive, and tokens rise although the clock went back.
#[test(stores, multi_thread)]
async fn a_clock_that_is_put_back_costs_no_hold_and_lowers_no_token() {
    needs!(Need::CCompiler);
    let server = RedisServer::builder().own_clock().start();
    let second = Keeper::connect(&server.url()).await.unwrap();
    let (guard, clock) = hold(&server.url()).await;

    server.set_clock(-2 * HOUR_MS);
    clock.wait_for_renewal(|| guard.remaining()).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert_matches!(second.mutex("a").try_lock().await, Err(Error::Busy { .. }));

    let token = guard.token();
    guard.unlock().await.unwrap();
    assert!(second.mutex("a").lock().await.unwrap().token() > token);
}

/// Waits until the replica has had traffic from its master since its clock changed. Otherwise sentinels would consider
/// it disconnected.
async fn wait_for_traffic_on_new_clock(group: &ReplicatedGroup) {
    let [master, replica] = group.nodes() else {
        panic!("one replica")
    };
    let seconds = async |server: &RedisServer| -> i64 {
        let micros = server.info_field("server", "server_time_usec").await;
        micros.parse::<i64>().unwrap() / 1_000_000
    };

    wait_until("a replica with another clock", SOON, async || {
        let apart = seconds(replica).await - seconds(master).await;
        master.query::<()>(cmd("SET").arg("marker").arg(apart)).await;
        let silent = replica.info_field("replication", "master_last_io_seconds_ago").await;
        // The test shifts the replica's clock by 45 s.
        if apart.abs() > 40 && ["0", "1"].contains(&&*silent) {
            Ok(())
        } else {
            Err((apart, silent))
        }
    })
    .await;
}

/// If the clock of the promoted replica is 45 s ahead, the default lease of 30 s has expired there, and the holder must
/// report the loss. If it is 45 s behind, the hold survives.
#[test(long, multi_thread)]
async fn a_new_master_with_another_clock_is_no_silent_loss() {
    needs!(Need::CCompiler);
    for ahead in [45_000, -45_000] {
        let group = ReplicatedGroup::builder().replicas(1).own_clocks().start().await;
        let holder = keeper(&group).await;
        let other = keeper(&group).await;

        group.nodes()[1].set_clock(ahead);
        let guard = holder.mutex("a").lock().await.unwrap();
        wait_for_traffic_on_new_clock(&group).await;

        group.nodes()[0].kill();
        group.wait_for_master_other_than(0).await;
        let token = guard.token();

        if ahead > 0 {
            assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
        } else {
            wait_until("a confirmed hold", SOON, async || match guard.state() {
                HoldState::Held => Ok(()),
                other => Err(other),
            })
            .await;
            assert_matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. }));
            guard.unlock().await.unwrap();
        }

        let next = soon("the next holder", other.mutex("a").lock()).await.unwrap();
        assert!(next.token() > token, "{ahead}");
    }
}

/// A master restarts without data before sentinels notice, and empties its replicas too.
#[test(stores, multi_thread)]
async fn a_master_that_is_back_at_once_without_its_data_is_reported_as_a_loss() {
    let group = ReplicatedGroup::builder().down_after(SOON).start().await;
    let other = Keeper::connect(&group.url()).await.unwrap();
    let (guard, clock) = hold(&group.url()).await;
    for replica in [1, 2] {
        wait_until_replicated(&group, replica, "a").await;
    }

    group.nodes()[0].restart_empty();
    clock.put_forward(HOUR / 3);
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);

    let next = soon("the next holder", other.mutex("a").lock()).await.unwrap();
    assert!(next.token() > guard.token());
    assert_eq!(group.named_master().await, Some(0), "nobody took over");
}
