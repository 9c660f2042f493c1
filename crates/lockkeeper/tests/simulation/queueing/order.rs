//! The callers of one keeper are served in the order of their calls, even if their first requests overlap.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Lease, Polling};
use tokio::join;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{acquires, ms, secs, spawn};

/// Starts three calls within one round trip, while another process holds the object.
async fn assert_served_in_order<G>(store: Store, acquire: impl AsyncFn(&Keeper) -> Result<G, Error>) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    drop(acquire(&keeper).await.unwrap());
    let holder = fleet.keeper();
    let held = acquire(&holder).await.unwrap();
    sleep(secs(1)).await;
    link.set_latency(ms(20));

    let served = RefCell::new(Vec::new());
    let callers = (0..3).map(async |number| {
        sleep(ms(number)).await;
        let _guard = acquire(&keeper).await.unwrap();
        served.borrow_mut().push(number);
    });
    let release = async {
        sleep(secs(1)).await;
        drop(held);
    };
    join!(biased; join_all(callers), release);

    assert_eq!(served.take(), [0, 1, 2]);
}

#[test(paused, model = STORES)]
async fn for_a_mutex(store: Store) {
    assert_served_in_order(store, async |keeper| keeper.mutex("a").lock().await).await;
}

#[test(paused, model = STORES)]
async fn for_a_permit(store: Store) {
    assert_served_in_order(store, async |keeper| keeper.semaphore("a").permits(1).acquire().await).await;
}

#[test(paused, model = STORES)]
async fn for_a_write_lock(store: Store) {
    assert_served_in_order(store, async |keeper| keeper.rwlock("a").write().await).await;
}

#[test(paused, model = STORES)]
async fn for_calls_at_the_same_moment(store: Store) {
    let fleet = Fleet::on(store);
    let held = fleet.keeper().semaphore("a").permits(1).acquire().await.unwrap();
    let semaphore = fleet.keeper().semaphore("a");

    let served = RefCell::new(Vec::new());
    let callers = (0..5).map(async |number| {
        let _permit = semaphore.acquire().await.unwrap();
        served.borrow_mut().push(number);
    });
    let release = async {
        sleep(secs(1)).await;
        drop(held);
    };
    join!(biased; join_all(callers), release);

    assert_eq!(served.take(), [0, 1, 2, 3, 4]);
}

#[test(paused)]
async fn later_pollers_do_not_end_the_pause_of_the_first() {
    let fleet = Fleet::on(Store::Redis);
    let _held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.set_latency(ms(20));
    let lock = keeper.rwlock("a").polling(Polling::every(secs(10))).max_wait(secs(1));

    join_all((0..10).map(async |number| {
        sleep(ms(number)).await;
        lock.write().await.unwrap_err();
    }))
    .await;

    let calls = link.calls(&acquires("a"));
    assert_eq!(calls.iter().filter(|call| call.at < ms(500)).count(), 1);
}

#[test(paused, model = SESSION_STORES)]
async fn a_delayed_caller_behind_the_head_does_not_bring_an_old_total_back(store: Store) {
    for delay in (300..=900).step_by(10) {
        for (slow_reply, only_tries) in [(0, false), (150, false), (0, true)] {
            let total = total_after(store, ms(delay), ms(slow_reply), only_tries).await;
            assert_eq!(total, 3, "{delay} {slow_reply} {only_tries}");
        }
    }
}

/// Lowers the total from 5 to 3 while a caller that declares 5 is delayed. Later replies take `slow_reply` longer.
async fn total_after(store: Store, delay: Duration, slow_reply: Duration, only_tries: bool) -> i64 {
    let fleet = Fleet::on(store);
    let stored = fleet.keeper().semaphore("a");
    let (link, keeper) = fleet.process(Keeper::builder());
    let head = keeper.semaphore("a").permits(5);
    // Another lease has another session, so the head's requests do not wait for this caller's.
    let delayed = head.clone().lease(Lease::renewed(secs(20)));
    for semaphore in [&head, &delayed] {
        semaphore.acquire().await.unwrap().unlock().await.unwrap();
    }
    let _held = stored.acquire_many(5).await.unwrap();
    link.set_latency(ms(20));

    let _head = spawn(async move { head.acquire().await });
    sleep(ms(1)).await;
    let delay = link.on(Matcher::requests()).times(1).delay_requests(delay);
    let _delayed = spawn(async move {
        if only_tries {
            delayed.try_acquire().await
        } else {
            delayed.acquire().await
        }
    });
    delay.fired().await;

    sleep(ms(300)).await;
    keeper.semaphore("a").permits(3).try_acquire().await.unwrap_err();
    link.on(Matcher::requests()).delay_replies(slow_reply);
    sleep(secs(4)).await;

    stored.total_permits().await.unwrap()
}
