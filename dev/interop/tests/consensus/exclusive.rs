//! Cases for every object that has one holder at a time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::Error;
use tokio::time::sleep;

use crate::stage::Side::{Ours, Theirs};
use crate::stage::{SOON, Stage, served_in_order};

pub(crate) async fn both_sides_exclude_wake_and_keep_order(stage: Stage) {
    for sides in [[Theirs, Ours, Theirs, Theirs, Ours], [Ours, Theirs, Ours, Ours, Theirs]] {
        let (held, mut waiters) = (stage.acquire(sides[0], 0).await, Vec::new());
        for (position, side) in sides.into_iter().enumerate().skip(1) {
            waiters.push(stage.enqueue(side, position).await);
        }
        served_in_order(held, waiters).await;
    }
}

pub(crate) async fn a_waiter_that_leaves_lets_no_later_one_in(stage: Stage) {
    let held = stage.acquire(Theirs, 0).await;
    let leaving = stage.enqueue(Ours, 1).await;
    let waiters = vec![stage.enqueue(Theirs, 2).await, stage.enqueue(Ours, 3).await];
    leaving.cancel();
    stage.has_waiters(2).await;
    served_in_order(held, waiters).await;
}

pub(crate) async fn attempts_fail_only_while_the_other_side_holds(stage: Stage) {
    let keeper = stage.keeper().await;
    let attempt = async || stage.acquire_with(keeper.clone(), 0, Duration::ZERO).await;
    let ours = attempt().await.expect("a free lock");
    assert_eq!(stage.ask(0, "try").await, "false");
    ours.release().await;

    let theirs = stage.acquire(Theirs, 0).await;
    let busy = attempt().await.err();
    assert!(busy.as_ref().is_some_and(Error::is_busy), "{busy:?}");
    theirs.release().await;
    attempt().await.expect("no attempt left an entry").release().await;
}

pub(crate) async fn racing_holders_never_overlap(stage: Stage) {
    let (is_held, last_token) = (Cell::new(false), Cell::new(0));
    let keepers = [stage.keeper().await, stage.keeper().await];
    let race = async |(caller, side): (usize, _)| {
        for _ in 0..10 {
            let held = match side {
                Ours => stage
                    .acquire_with(keepers[caller % 2].clone(), caller, SOON)
                    .await
                    .expect("a grant"),
                Theirs => stage.acquire(Theirs, caller).await,
            };
            assert!(!is_held.replace(true), "two holders");
            assert!(
                held.token.is_none_or(|token| last_token.replace(token) < token),
                "a token did not rise"
            );
            sleep(Duration::from_millis(2)).await;
            is_held.set(false);
            held.release().await;
            sleep(Duration::from_millis(caller as u64 * 5)).await;
        }
    };
    join_all([Ours, Theirs, Ours, Ours, Theirs].into_iter().enumerate().map(race)).await;
}
