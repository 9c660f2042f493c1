//! What a paused upgrade must keep, beyond the promises of every pair.

use std::thread;
use std::time::Duration;

use futures_util::FutureExt;

use super::MAX_POINTS;
use super::lock_under_test::{LEASE, LockUnderTest, Store};
use super::turn::Turn;
use crate::Error;
use crate::base::preemption::Point;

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
