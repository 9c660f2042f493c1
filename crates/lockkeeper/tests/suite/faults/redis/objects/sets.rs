//! All of several locks on two servers, and any one of several, while a server is slow or frozen.

use std::sync::Arc;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MultiLock};
use lockkeeper_testkit::{Matcher, RedisServer};
use tokio::time::{sleep, timeout};

use crate::fixture::{ALL_ROUNDS, Bed, assert_unreachable, ends_on_time, ms, soon, spawn, until};

fn two_beds() -> [Bed; 2] {
    [(); 2].map(|()| Bed::new(Layout::Redisson))
}

#[test(wire, multi_thread)]
async fn a_frozen_server_ends_the_wait_on_time_and_blocks_no_other_member() {
    let [healthy, frozen] = two_beds();
    let (first, second) = (healthy.direct().await, frozen.direct().await);
    let both = MultiLock::new().mutex(first.mutex("a")).mutex(second.mutex("b"));
    frozen.server().freeze();
    let limit = ms(1_000);
    assert_unreachable(&ends_on_time(limit, both.clone().wait(limit).lock()).await);
    healthy.nothing_is_left_of("a").await;

    let waiting = spawn(async move { both.wait(ALL_ROUNDS).lock().await });
    until("the first member", async || healthy.is_locked("a").await).await;
    until("its release", async || !healthy.is_locked("a").await).await;
    frozen.server().thaw();
    let guard = soon("both", waiting).await.unwrap().unwrap();

    frozen.server().freeze();
    let unlocking = spawn(guard.unlock());
    healthy.nothing_is_left_of("a").await;
    frozen.server().thaw();
    soon("the release", unlocking).await.unwrap().unwrap();
    frozen.nothing_is_left_of("b").await;
}

#[test(wire, multi_thread)]
async fn a_frozen_server_hides_no_loss_of_another_member_from_carry() {
    let [healthy, frozen] = two_beds();
    let (first, second) = (healthy.direct().await, frozen.direct().await);
    // Nothing renews these, so only the release can find the loss.
    let both = MultiLock::new().mutex(first.mutex("a")).mutex(second.mutex("b"));
    let guard = both.lease(Lease::fixed(ALL_ROUNDS)).lock().await.unwrap();
    assert!(healthy.direct().await.force_unlock("a").await.unwrap());
    frozen.server().freeze();
    let carried = soon("the result", guard.carry(async |_| Ok::<_, Error>(()))).await;
    assert!(matches!(carried, Err(Error::Lost(_))), "{carried:?}");
    frozen.server().thaw();
    frozen.nothing_is_left_of("b").await;
}

#[test(wire, multi_thread)]
async fn a_member_that_expires_before_the_last_grant_is_never_returned() {
    let [near, far] = two_beds();
    let (first, second) = (near.direct().await, far.behind_proxy().await);
    let short = first.mutex("a").lease(Lease::fixed(ms(700)));
    let both = MultiLock::new().mutex(short).mutex(second.mutex("slow"));
    for wait in [ms(0), ALL_ROUNDS] {
        let held_back = far.proxy().on(Matcher::scripts().containing("slow")).hold_replies();
        let both = both.clone().wait(wait);
        let call = spawn(async move { both.lock().await.map(|guard| guard.state()) });
        until("the second grant", async || far.is_locked("slow").await).await;
        until("the expiry", async || !near.is_locked("a").await).await;
        held_back.release();
        match soon("the call", call).await.unwrap() {
            Err(Error::Lost(_) | Error::Unreachable { .. }) if wait.is_zero() => {}
            state => assert!(!wait.is_zero() && state == Ok(HoldState::Held), "{state:?}"),
        }
        far.nothing_is_left_of("slow").await;
    }
}

/// The two kinds of caller sort the servers in opposite orders, and each kind fills the queue of its first one.
#[test(wire, multi_thread)]
async fn crowds_that_know_two_servers_by_other_hosts_all_finish() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let (inside, mut callers) = (Arc::new(tokio::sync::Mutex::new(())), Vec::new());
    for process in 0..12 {
        let (mut both, mut hosts) = (MultiLock::new(), ["127.0.0.1", "localhost"]);
        hosts.rotate_left(process % 2);
        for (server, host) in servers.iter().zip(hosts) {
            let keeper = Keeper::connect(&format!("redis://{host}:{}", server.address().port())).await;
            both = both.mutex(keeper.unwrap().mutex("order"));
        }
        callers.extend((0..8).map(|_| (both.clone(), Arc::clone(&inside))));
    }
    let rounds = callers.into_iter().map(|(both, inside)| {
        spawn(async move {
            for _ in 0..3 {
                let guard = both.lock().await.unwrap();
                let _alone = inside.try_lock().expect("one holder");
                assert!(guard.tokens().count() == 2 && guard.token("order").is_none());
                sleep(ms(1)).await;
            }
        })
    });
    for finished in timeout(ALL_ROUNDS, join_all(rounds)).await.unwrap() {
        finished.unwrap();
    }
}

#[test(wire, multi_thread)]
async fn a_wait_for_any_name_reports_a_frozen_server_and_outlasts_it() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.direct().await, bed.direct().await);
    let names = Vec::from_iter((0..20).map(|number| format!("id:{number}")));
    let _held = other.multi_mutex(&names[1..]).lock().await.unwrap();
    let (ids, limit) = (keeper.any_mutex(&names), ms(1_000));
    bed.server().freeze();
    let patient = ids.clone().wait(ALL_ROUNDS);
    let waiting = spawn(async move { patient.lock().await });
    assert_unreachable(&ends_on_time(limit, ids.clone().wait(limit).lock()).await);
    assert_unreachable(&ids.try_lock().await.unwrap_err());
    bed.server().thaw();
    let guard = soon("the free name", waiting).await.unwrap().unwrap();
    assert_eq!(guard.name(), "id:0");
    bed.nobody_listens().await;
}

/// A waiting set has subscribed to the name, so that channel is confirmed before the one for hand-offs.
#[test(wire, multi_thread)]
async fn a_waiter_beside_a_waiting_set_joins_the_queue() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.direct().await, bed.direct().await);
    let _held = other.mutex("a").lock().await.unwrap();
    let set = keeper.multi_mutex(["a", "b"]);
    let _set = spawn(async move { set.lock().await });
    bed.somebody_listens("a").await;
    let _single = spawn(async move { keeper.mutex("a").lock().await });
    until("the waiter", async || {
        other.inspect("a").await.unwrap().waiting.len() == 1
    })
    .await;
}
