//! The multi mutex over a bad network and next to Redisson's locks.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, MultiLock, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::fixture::scripts::is_several;
use crate::fixture::{Bed, SOON, soon, spawn};

const NAMES: [&str; 3] = ["several:a", "several:b", "several:c"];

fn several(keeper: &Keeper) -> MultiLock {
    keeper.multi_mutex(NAMES)
}

fn acquires() -> Matcher {
    Matcher::scripts().containing(NAMES[0]).when(is_several)
}

/// A keeper behind the proxy, with the scripts loaded.
async fn ready(bed: &Bed) -> Keeper {
    let keeper = bed.behind_proxy().await;
    let guard = keeper.multi_mutex(["warm"]).lock().await.unwrap();
    guard.unlock().await.unwrap();
    keeper
}

async fn nothing_is_left(bed: &Bed) {
    for name in NAMES {
        bed.nothing_is_left_of(name).await;
    }
}

/// A zero wait makes one full attempt, however long that takes. From redisson/redisson#4033.
#[test(stores, multi_thread)]
async fn a_zero_wait_takes_free_names_on_a_slow_network() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = ready(&bed).await;
    let _slow = bed.proxy().on(Matcher::any()).delay_requests(Duration::from_millis(2));
    let guard = soon("an attempt", several(&keeper).wait(Duration::ZERO).lock())
        .await
        .unwrap();
    let error = soon("an attempt", several(&keeper).wait(Duration::ZERO).lock())
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Busy { .. }), "{error:?}");
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

/// The retry finds the first request's grant, so each name uses only one token. From redisson/redisson#7367.
#[test(stores, multi_thread)]
async fn a_lost_reply_costs_no_token_of_any_name() {
    let bed = Bed::recorded(Layout::Redisson);
    let keeper = ready(&bed).await;
    let lost = bed.proxy().on(acquires()).times(1).swallow_reply_then_reset();
    let guard = soon("all of them", several(&keeper).lock()).await.unwrap();
    lost.fired().await;
    for (name, token) in guard.tokens() {
        assert_eq!(bed.token_block(name).await, (token.get(), 1));
        assert_eq!(bed.grants(name), 1);
    }
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    nothing_is_left(&bed).await;
}

/// A grant to a cancelled caller is released for every name, long before the lease expires.
/// From redisson/redisson#2714.
#[test(stores, multi_thread)]
async fn a_cancelled_acquire_releases_every_name() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = ready(&bed).await;
    let held_back = bed.proxy().on(acquires()).hold_replies();
    let mutex = several(&keeper);
    let call = spawn(async move { mutex.lock().await });
    held_back.fired().await;
    for name in NAMES {
        assert!(bed.is_locked(name).await, "granted, and nobody knows");
    }
    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    for name in NAMES {
        wait_until("the grant given back", SOON, async || !bed.is_locked(name).await).await;
    }
    held_back.release();
    nothing_is_left(&bed).await;
}

/// Each operation is one request, so a client that dies holds all names or none. From redis/redis-py#818.
#[test(stores, multi_thread)]
async fn taking_and_freeing_are_one_request_each() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = ready(&bed).await;
    bed.proxy().clear_log();
    let guard = several(&keeper).lock().await.unwrap();
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    let log = bed.proxy().log();
    assert_eq!(log.iter().filter(|request| request.contains(NAMES[0])).count(), 2);
}

/// Redisson holds one name re-entrantly. The waiter leaves that lock unchanged and wakes at its release.
#[test(stores, multi_thread)]
async fn a_lock_of_redissons_keeps_all_out_and_wakes_when_it_is_freed() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.direct().await;
    let () = bed.ask(cmd("HSET").arg(NAMES[1]).arg("a-java-service:17").arg(2)).await;
    let () = bed.ask(cmd("PEXPIRE").arg(NAMES[1]).arg(60_000)).await;
    match several(&keeper).try_lock().await {
        Err(Error::Busy { name, .. }) => assert_eq!(name, NAMES[1]),
        other => panic!("{other:?}"),
    }
    let mutex = several(&keeper);
    let waiter = spawn(async move { mutex.lock().await });
    bed.somebody_listens(NAMES[1]).await;
    assert!(!bed.is_locked(NAMES[0]).await && !bed.is_locked(NAMES[2]).await);
    let count: u32 = bed.ask(cmd("HGET").arg(NAMES[1]).arg("a-java-service:17")).await;
    assert_eq!(count, 2);
    let () = bed.ask(cmd("DEL").arg(NAMES[1])).await;
    let channel = format!("redisson_lock__channel:{{{}}}", NAMES[1]);
    let _: u32 = bed.ask(cmd("PUBLISH").arg(channel).arg("0")).await;
    let guard = soon("the woken waiter", waiter).await.unwrap().unwrap();
    for name in NAMES {
        let holds: u32 = bed.ask(cmd("HGET").arg(name).arg(guard.owners().next())).await;
        assert_eq!(holds, 1, "as Redisson's lock stores it");
    }
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    nothing_is_left(&bed).await;
}

/// A renewal that fails for a while is repeated within the lease; the names are renewed together with other locks.
#[test(long, multi_thread)]
async fn all_names_are_renewed_beside_other_locks() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.direct().await;
    let lease = lockkeeper::Lease::renewed(Duration::from_millis(900));
    let guard = several(&keeper).lease(lease).lock().await.unwrap();
    let single = keeper.mutex("single").lease(lease).lock().await.unwrap();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    for name in NAMES.into_iter().chain(["single"]) {
        assert!(bed.is_locked(name).await, "{name}");
    }
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(single.unlock().await, Ok(Unlocked::Freed));
}
