//! Cases for every object that has one holder at a time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::Error;
use tokio::time::sleep;

use crate::shared_object::Side::{Ours, Theirs};
use crate::shared_object::{SOON, SharedObject, assert_served_in_order};

pub(crate) async fn both_sides_exclude_wake_and_keep_order(shared: SharedObject) {
    // The first side of each list holds, and the others enqueue behind it in this order.
    for sides in [[Theirs, Ours, Theirs, Theirs, Ours], [Ours, Theirs, Ours, Ours, Theirs]] {
        let held = shared.acquire(sides[0], 0).await;
        let mut waiters = Vec::new();
        for (position, side) in sides.into_iter().enumerate().skip(1) {
            waiters.push(shared.enqueue(side, position).await);
        }

        assert_served_in_order(held, waiters).await;
    }
}

pub(crate) async fn a_waiter_that_leaves_lets_no_later_one_in(shared: SharedObject) {
    let held = shared.acquire(Theirs, 0).await;
    let leaving = shared.enqueue(Ours, 1).await;
    let waiters = vec![shared.enqueue(Theirs, 2).await, shared.enqueue(Ours, 3).await];

    leaving.cancel();
    shared.wait_for_waiters(2).await;

    assert_served_in_order(held, waiters).await;
}

pub(crate) async fn attempts_fail_only_while_the_other_side_holds(shared: SharedObject) {
    let keeper = shared.keeper().await;
    let attempt = async || shared.acquire_with(keeper.clone(), 0, Duration::ZERO).await;

    let ours = attempt().await.expect("a free lock");
    assert_eq!(shared.ask(0, "try").await, "false");
    ours.release().await;

    let theirs = shared.acquire(Theirs, 0).await;
    let busy = attempt().await.err();
    assert!(busy.as_ref().is_some_and(Error::is_busy), "{busy:?}");
    theirs.release().await;

    attempt().await.expect("no attempt left an entry").release().await;
}

/// Five callers acquire ten times each. Our three callers use two keepers, so two of them share one.
pub(crate) async fn racing_holders_never_overlap(shared: SharedObject) {
    let is_held = Cell::new(false);
    let last_token = Cell::new(0);
    let keepers = [shared.keeper().await, shared.keeper().await];

    let race = async |(caller, side): (usize, _)| {
        for _ in 0..10 {
            let held = match side {
                Ours => shared
                    .acquire_with(keepers[caller % 2].clone(), caller, SOON)
                    .await
                    .expect("a grant"),
                Theirs => shared.acquire(Theirs, caller).await,
            };

            assert!(!is_held.replace(true), "two holders");
            if let Some(token) = held.token {
                let previous = last_token.replace(token);
                assert!(previous < token, "a token did not rise");
            }
            sleep(Duration::from_millis(2)).await;

            is_held.set(false);
            held.release().await;

            // Each caller has its own pause, so that the order of the callers varies.
            sleep(Duration::from_millis(caller as u64 * 5)).await;
        }
    };

    let sides = [Ours, Theirs, Ours, Ours, Theirs];
    join_all(sides.into_iter().enumerate().map(race)).await;
}
