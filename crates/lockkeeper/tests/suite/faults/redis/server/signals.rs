//! Subscriptions that are many, late, lost or refused.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, Lease};
use lockkeeper_testkit::{Matcher, RedisFeature, RedisServer, wait_until};
use redis::cmd;

use crate::fixture::bed::{locking, taking_a_turn};
use crate::fixture::{Bed, SOON, ends_on_time, soon};

/// A failed subscription affects only the call that made it. From redisson/redisson#4064.
#[test(timed, multi_thread)]
async fn a_failed_subscription_does_not_poison_the_name() {
    let bed = Bed::new(Layout::Redisson);
    let holder = bed.direct().await;
    let waiter = bed.behind_proxy().await;
    let guard = bed.mutex(&holder, "poison").lock().await.unwrap();
    // The heartbeat times out, so the connection is dropped with its subscription unconfirmed.
    let stuck = bed.proxy().on(Matcher::command("SUBSCRIBE")).black_hole();
    let wait_timeout = Duration::from_millis(500);
    let error = ends_on_time(wait_timeout, bed.mutex(&waiter, "poison").max_wait(wait_timeout).lock()).await;
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    stuck.fired().await;
    stuck.remove();
    let waiting: Vec<_> = (0..30).map(|_| taking_a_turn(&bed.mutex(&waiter, "poison"))).collect();
    bed.somebody_listens("poison").await;
    guard.unlock().await.unwrap();
    let freed = Instant::now();
    for wait in waiting {
        soon("a turn for everybody", wait).await.unwrap().unwrap();
    }
    assert_in_time!(freed.elapsed() < Duration::from_secs(3), "{:?}", freed.elapsed());
    bed.nothing_is_left_of("poison").await;
}

/// A user without channel permissions waits by timer, and subscribes once it is allowed to.
#[test(timed, multi_thread)]
async fn a_refused_subscription_only_costs_speed() {
    RedisFeature::ChannelRules.require();
    let server = RedisServer::builder()
        .user("deaf", "on nopass ~* resetchannels +@all")
        .start();
    let bed = Bed::on(server, Layout::Redisson);
    let holder = bed.direct().await;
    let waiter = Keeper::connect(&format!("redis://deaf:x@{}/", bed.server().address()))
        .await
        .unwrap();
    let guard = bed.mutex(&holder, "deaf-name").lock().await.unwrap();
    let lease = Lease::renewed(Duration::from_secs(1));
    let waiting = locking(&bed.mutex(&waiter, "deaf-name").lease(lease));
    wait_until("the refusal", SOON, async || {
        bed.server()
            .command_stats()
            .await
            .get("subscribe")
            .is_some_and(|reported| reported.rejected > 0)
    })
    .await;
    guard.unlock().await.unwrap();
    let freed = Instant::now();
    let (guard, got) = soon("the freed lock", waiting).await.unwrap().unwrap();
    assert!(got - freed < Duration::from_secs(2), "{:?}", got - freed);
    let waiting = locking(&bed.mutex(&holder, "deaf-name"));
    bed.somebody_listens("deaf-name").await;
    // The release works without permission to publish. The waiter retries when the last known TTL expires.
    guard.unlock().await.unwrap();
    let (guard, _) = soon("the lock freed in silence", waiting).await.unwrap().unwrap();
    let waiting = locking(&bed.mutex(&waiter, "deaf-name"));
    let () = bed.ask(cmd("ACL").arg("SETUSER").arg("deaf").arg("allchannels")).await;
    wait_until("the subscription that is allowed now", SOON, async || {
        bed.server()
            .client_list()
            .await
            .iter()
            .any(|client| client.field("user") == "deaf" && client.subscriptions() > 0)
    })
    .await;
    guard.unlock().await.unwrap();
    drop(soon("the freed lock", waiting).await.unwrap().unwrap());
}

/// Channels are multiplexed on one connection, and one wait that ends does not disturb the others.
/// From redisson/redisson#3577.
#[test(multi_thread, wire = [Layout::Redisson], long = [Layout::Plain])]
async fn many_contended_names_share_one_connection(layout: Layout) {
    const NAMES: usize = 300;
    // The lock's channel, and in Redisson's layout the process channel for hand-offs.
    let channels = if layout == Layout::Plain { 1 } else { 2 };
    let bed = Bed::new(layout);
    let holder = bed.direct().await;
    let waiter = Keeper::connect(&(bed.server().url() + "?client-name=crowd"))
        .await
        .unwrap();
    let name = |number: usize| format!("crowd{number}");
    let mut guards = Vec::new();
    for number in 0..NAMES {
        guards.push(bed.mutex(&holder, &name(number)).lock().await.unwrap());
    }
    let mut waiting: Vec<_> = (0..NAMES)
        .map(|number| locking(&bed.mutex(&waiter, &name(number))))
        .collect();
    let subscriptions = async || {
        let clients = bed.server().client_list().await;
        let ours: Vec<_> = clients
            .iter()
            .filter(|client| client.name().starts_with("crowd@"))
            .collect();
        let listening = ours.iter().filter(|client| client.subscriptions() > 0);
        let counts: Vec<u64> = listening.map(|client| client.subscriptions()).collect();
        (ours.len(), counts)
    };
    let all_on_one_connection = async |names: usize| {
        wait_until("all subscriptions on one connection", SOON, async || {
            let (connections, counts) = subscriptions().await;
            if connections <= 3 && counts == [channels * names as u64] {
                Ok(())
            } else {
                Err((connections, counts))
            }
        })
        .await;
    };
    all_on_one_connection(NAMES).await;
    // One waiter gives up. Then one of the other locks is released.
    waiting.pop().unwrap().abort();
    all_on_one_connection(NAMES - 1).await;
    guards.remove(0).unlock().await.unwrap();
    let (first, _) = soon("the one that was freed", waiting.remove(0))
        .await
        .unwrap()
        .unwrap();
    assert!(waiting.iter().all(|wait| !wait.is_finished()));
    for guard in guards {
        guard.unlock().await.unwrap();
    }
    for wait in waiting {
        let (guard, _) = soon("all others", wait).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }
    first.unlock().await.unwrap();
    bed.nobody_listens().await;
    bed.every_key_ends().await;
}
