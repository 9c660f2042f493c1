//! Tests how often a keeper looks up the holder of a name, for the error of a wait that times out.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkeeper::simulation::{CallKind, Link, Matcher};
use lockkeeper::{Error, Keeper};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{locking, ms, secs};

const WAIT: Duration = ms(600);

fn lookups(name: &str) -> Matcher {
    Matcher::kind(CallKind::Inspect).named(name)
}

fn names_holder(error: &Error) -> bool {
    matches!(error, Error::TimedOut { held_by: Some(_), .. })
}

/// Repeats a wait for half a minute, and asserts that each lookup is that of the first wait after `pause`.
async fn assert_pause(link: &Link, pause: Duration, wait: impl AsyncFn() -> Error) {
    for _ in 0..50 {
        wait().await;
    }

    let calls = link.calls(&lookups("a"));
    assert!(calls.len() >= 3, "{calls:?}");
    for pair in calls.windows(2) {
        let gap = pair[1].at - pair[0].at;
        assert!((pause..=pause + WAIT + ms(50)).contains(&gap), "{gap:?}");
    }
}

#[test(paused, model = STORES)]
async fn without_a_crowd_every_timeout_names_the_holder(store: Store) {
    let fleet = Fleet::on(store);
    let _guard = fleet.keeper().mutex("a").lock().await.unwrap();
    let mutex = fleet.keeper().mutex("a").max_wait(ms(200));

    for _ in 0..20 {
        let error = mutex.lock().await.unwrap_err();
        assert!(names_holder(&error), "{error}");
    }
}

#[test(paused, model = STORES)]
async fn each_holder_delays_the_next_lookup_up_to_ten_seconds(store: Store) {
    for (readers, pause) in [(100, secs(3)), (500, secs(10))] {
        let fleet = Fleet::on(store);
        let shared = fleet.keeper().rwlock("a");
        let _guards = try_join_all((0..readers).map(|_| shared.read())).await.unwrap();
        let (link, keeper) = fleet.process(Keeper::builder());
        let rwlock = keeper.rwlock("a").max_wait(WAIT);

        assert_pause(&link, pause, async || rwlock.write().await.unwrap_err()).await;
    }
}

/// Redis lists only the first waiter, so there a long queue causes no delay.
#[test(paused, model = STORES)]
async fn each_listed_waiter_delays_the_next_lookup(store: Store) {
    let fleet = Fleet::on(store);
    let crowded = fleet.keeper().fair_mutex("a");
    let _guard = crowded.lock().await.unwrap();
    let _waiters: Vec<_> = (0..100).map(|_| locking(&crowded)).collect();
    sleep(secs(1)).await;

    let (link, keeper) = fleet.process(Keeper::builder());
    let mutex = keeper.fair_mutex("a").max_wait(WAIT);
    let pause = if SESSION_STORES.contains(&store) {
        secs(3)
    } else {
        ms(500)
    };

    assert_pause(&link, pause, async || mutex.lock().await.unwrap_err()).await;
}

#[test(paused, model = STORES)]
async fn a_lookup_without_a_reply_is_repeated_after_ten_seconds(store: Store) {
    let fleet = Fleet::on(store);
    let _guard = fleet.keeper().mutex("a").lock().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let mutex = keeper.mutex("a").max_wait(WAIT);

    link.on(lookups("a")).lose_replies();

    assert_pause(&link, secs(10), async || mutex.lock().await.unwrap_err()).await;
}

#[test(paused, model = STORES)]
async fn the_pauses_of_other_names_do_not_prevent_a_lookup(store: Store) {
    let fleet = Fleet::on(store);
    let paused: Vec<_> = (0..10).map(|number| format!("paused:{number}")).collect();
    let holder = fleet.keeper();
    let _paused_guards = holder.multi_lock(&paused).lock().await.unwrap();
    let _guard = holder.mutex("a").lock().await.unwrap();

    // These are as many lookups as a keeper starts within a second.
    let (link, keeper) = fleet.process(Keeper::builder());
    let wait = async |name: &str| keeper.mutex(name).max_wait(secs(2)).lock().await.unwrap_err();
    for name in &paused {
        link.on(lookups(name)).lose_replies();
    }
    let errors = join_all(paused.iter().map(|name| wait(name))).await;
    assert!(!errors.iter().any(names_holder));

    let error = wait("a").await;

    assert!(names_holder(&error), "{error}");
}
