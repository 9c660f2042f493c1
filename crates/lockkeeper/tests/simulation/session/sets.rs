//! A set of locks beside a peer that locks in another order.
//!
//! While a set waits for one member, it keeps the earlier ones for 50 to 100 ms. Then it *gives way* and releases them.

use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, ms, soon, spawn, timed};

#[test(paused, model = Flavour::ALL)]
async fn a_set_gives_way_to_nested_locks_and_keeps_its_place_in_the_queue(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [keeper, peer, later] = store.processes().await;
    let outer = peer.mutex("b").lock().await.unwrap();

    let both = keeper.multi_lock(["a", "b"]);
    let waiting = spawn(async move { both.lock().await });
    // On ZooKeeper, the first attempt also has an entry for a moment.
    sleep(ROUND_TRIP * 5).await;
    assert_eq!(store.roles("b").len(), 2);
    let behind = store.enqueue(&later, "b").await;

    // The peer holds "b" and wants "a". Part of the set's time has already passed.
    let (inner, waited) = timed(peer.mutex("a").lock()).await;
    assert!((ms(30)..=ms(100) + ROUND_TRIP).contains(&waited), "{waited:?}");
    inner.unwrap().unlock().await.unwrap();

    outer.unlock().await.unwrap();
    let guard = soon("both", waiting).await.unwrap().unwrap();
    assert!(!behind.is_finished(), "two holders");
    drop(guard);
    drop(soon("the next waiter", behind).await.unwrap().unwrap());
}
