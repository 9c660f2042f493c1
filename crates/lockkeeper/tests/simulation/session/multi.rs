//! A multi mutex that waits for names with queues of their own.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, ms, secs, spawn, timed, until};

#[test(paused, model = Flavour::ALL)]
async fn a_multi_mutex_gets_names_that_are_never_free(flavour: Flavour) {
    const HOLD: Duration = ms(50);
    let site = Site::on(flavour);
    let (keeper, crowd) = (site.process().await, site.process().await);
    let mut callers = JoinSet::new();
    for name in ["a", "b"].repeat(3) {
        let mutex = crowd.fair_mutex(name);
        callers.spawn(async move {
            while let Ok(_guard) = mutex.lock().await {
                sleep(HOLD).await;
            }
        });
    }
    until("the queues", || site.roles("a").len() + site.roles("b").len() == 6).await;
    let (guard, took) = timed(keeper.multi_mutex(["a", "b"]).wait(secs(60)).lock()).await;
    drop(guard.unwrap());
    // It passes the three callers of a queue for each of two lost turns, and once more with its reservation.
    assert_eq!(took.as_millis() / HOLD.as_millis(), 9, "{took:?}");
}

#[test(paused, model = Flavour::ALL)]
async fn a_multi_mutex_in_all_queues_does_not_deadlock_with_nested_locks(flavour: Flavour) {
    let site = Site::on(flavour);
    let (keeper, other) = (site.process().await, site.process().await);
    let (mut guard, mut waits) = (other.mutex("a").lock().await.unwrap(), Vec::new());
    let multi = keeper.multi_mutex(["a", "b"]);
    let waiter = spawn(async move { multi.lock().await });
    // Each time the multi mutex reaches the head of one queue, the other name is held.
    for (held, next) in [("a", "b"), ("b", "a"), ("a", "b")] {
        sleep(ms(100)).await;
        assert_eq!(site.roles(held).len(), 2);
        let (nested, took) = timed(other.mutex(next).lock()).await;
        std::mem::replace(&mut guard, nested.unwrap()).unlock().await.unwrap();
        waits.push(took);
    }
    // In the last round, the multi mutex is ahead of the nested call until its reservation of a second ends.
    assert_eq!(waits, [ROUND_TRIP, ROUND_TRIP, secs(1) - ms(100) + ROUND_TRIP * 3]);
    drop(guard);
    drop(waiter.await.unwrap().unwrap());
}
