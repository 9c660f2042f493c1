//! Guards that are dropped in quick succession, whose releases the keeper collects.

use std::pin::pin;

use futures_util::FutureExt;
use lockkeeper::Layout;
use lockkeeper::simulation::Fault;
use tokio::time::sleep;

use crate::fixture::{Bed, Client, LAYOUTS, ROUND_TRIP, ms, releases, timed};

/// The release of the first guard leaves at once, and that of `second` is collected.
async fn drop_two_guards(client: &Client) {
    let first = client.mutex("first").lock().await.unwrap();
    let second = client.mutex("second").lock().await.unwrap();
    drop(first);
    tokio::task::yield_now().await;
    drop(second);
}

#[test(paused, model = LAYOUTS)]
async fn a_collected_release_leaves_after_a_millisecond(layout: Layout) {
    let bed = Bed::new(layout);
    let client = bed.client();
    drop_two_guards(&client).await;
    let dropped = bed.network.now();
    bed.nothing_left().await;
    let delays = ["first", "second"].map(|name| client.link.calls(&releases(name))[0].at - dropped);
    assert_eq!(delays, [ms(0), ms(1)]);
}

#[test(paused, model = LAYOUTS)]
async fn a_caller_that_locks_again_sends_the_release_at_once(layout: Layout) {
    let bed = Bed::new(layout);
    let client = bed.client();
    drop_two_guards(&client).await;
    let (guard, took) = timed(client.mutex("second").try_lock()).await;
    assert_eq!(took, ROUND_TRIP * 2);
    sleep(ms(500)).await;
    assert_eq!(client.link.count(&releases("second")), 1);
    guard.unwrap().unlock().await.unwrap();
}

#[test(paused, model = [true, false])]
async fn the_release_does_not_depend_on_the_caller_that_sent_it(is_cancelled: bool) {
    let bed = Bed::new(Layout::Redisson);
    let client = bed.client();
    drop_two_guards(&client).await;
    client.link.on(releases("second")).nth(1).inject(Fault::Lose);
    let mutex = client.mutex("second");
    let mut again = pin!(mutex.lock().fuse());
    assert!((&mut again).now_or_never().is_none());
    if is_cancelled {
        again.set(futures_util::future::Fuse::terminated());
    } else {
        sleep(ms(250)).await;
    }
    sleep(ROUND_TRIP).await;
    assert_eq!(client.link.count(&releases("second")), 2);
    assert!(!bed.server().exists("second"));
}

#[test(paused)]
async fn closing_and_other_kinds_of_lock_wait_for_a_collected_release() {
    let bed = Bed::new(Layout::Redisson);
    let client = bed.client();
    drop_two_guards(&client).await;
    client
        .fair_mutex("second")
        .try_lock()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    drop_two_guards(&client).await;
    assert_eq!(client.close().await.freed, ["first", "second"]);
    assert!(!bed.server().exists("second"));
}
