//! What a paused upgrade must keep, beyond the promises of every pair.

use std::thread;
use std::time::Duration;

use futures_util::FutureExt;

use super::MAX_POINTS;
use super::lock_under_test::{LEASE, LockUnderTest, Store};
use super::turn::Turn;
use crate::base::name::Name;
use crate::base::preemption::Point;
use crate::engine::WRITER;
use crate::simulation::{Network, RedisModel};
use crate::{Error, HoldState, Keeper, LossReason};

/// Runs `rival` at each point of an upgrade. The lock must stay held for whichever guard that returns.
fn assert_upgrade_keeps_lock_beside(rival: fn(&LockUnderTest)) {
    for point in 0..MAX_POINTS {
        let tested = LockUnderTest::new(&Store::Embedded, format!("lock:{point}")).unwrap();
        let LockUnderTest {
            keeper,
            peer,
            name,
            scope,
            ..
        } = &tested;
        let lock = keeper.rwlock(name).margin(LEASE / 4);
        let reader = keeper.block_on(scope.read(&lock)).unwrap();

        let (paused_turn, rival_turn) = Turn::pair();
        let (_guard, reached) = thread::scope(|threads| {
            threads.spawn(|| rival_turn.run_second(|| rival(&tested)));
            paused_turn.run_first(point, || keeper.block_on(reader.try_upgrade().map(Ok::<_, Error>)))
        });

        assert!(peer.block_on(peer.inspect(name)).unwrap().is_held(), "at point {point}");
        if matches!(reached, Point::NotReached) {
            return;
        }
    }
    panic!("the upgrade has more than {MAX_POINTS} points");
}

#[test]
fn close_gives_an_upgrade_its_margin() {
    assert_upgrade_keeps_lock_beside(|tested| drop(tested.keeper.blocking_close_within(Duration::ZERO)));
}

#[test]
fn reentry_does_not_take_an_upgrade_for_a_loss() {
    assert_upgrade_keeps_lock_beside(|tested| {
        let lock = tested.keeper.rwlock(&tested.name).max_wait(Duration::ZERO);
        let entered = tested.keeper.block_on(tested.scope.read(&lock));
        assert!(!entered.as_ref().is_err_and(Error::is_lost), "{entered:?}");
    });
}

/// A dropped upgrade starts the release of both holds, and its thread may then pause before it drops the read guard.
#[test(paused)]
async fn a_cancelled_upgrade_ends_the_read_hold_before_its_guard_is_dropped() {
    let network = Network::new();
    let keeper = RedisModel::new(&network).keeper(&network.link(), Keeper::builder());
    let reader = keeper.rwlock("a").read().await.unwrap();
    let writers = keeper.core.queue(&WRITER, Name::new("a").unwrap());

    assert!(reader.0.upgrade(&writers).now_or_never().is_none());

    assert_eq!(reader.state(), HoldState::Lost(LossReason::Released));
}

#[test(paused)]
async fn a_cancelled_upgrade_leaves_nothing_for_close_to_wait_for() {
    let network = Network::new();
    let keeper = RedisModel::new(&network).keeper(&network.link(), Keeper::builder());
    // The handle keeps the readers' queue, which would otherwise go away with whatever it lists.
    let lock = keeper.rwlock("a");
    let reader = lock.read().await.unwrap();

    assert!(reader.try_upgrade().now_or_never().is_none());

    let report = keeper.close().await;
    assert!(!report.timed_out && report.unconfirmed.is_empty(), "{report:?}");
}
