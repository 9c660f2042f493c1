//! The callers of one keeper are served in the order of their calls, even if their first requests overlap.

use std::cell::RefCell;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper};
use tokio::join;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{ms, secs};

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
