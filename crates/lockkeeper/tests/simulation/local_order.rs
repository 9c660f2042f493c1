//! The callers of one keeper are served in the order of their calls, even if their first requests overlap.

use std::cell::RefCell;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Polling};
use tokio::join;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{acquires, ms, secs};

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

#[test(paused)]
async fn the_replies_to_later_pollers_do_not_end_the_pause_of_the_first() {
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
    assert_eq!(calls.iter().filter(|call| call.at < ms(500)).count(), 10);
}
