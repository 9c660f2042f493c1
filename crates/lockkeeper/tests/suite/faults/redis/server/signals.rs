//! Subscriptions that are many, late, lost or refused.

use std::assert_matches;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, Lease};
use lockkeeper_testkit::{Matcher, RedisFeature, RedisServer, wait_until};
use redis::cmd;

use crate::fixture::proxied_redis::{locking, taking_a_turn};
use crate::fixture::{ProxiedRedis, SOON, assert_fails_on_time, soon};

/// A failed subscription affects only the call that made it. From redisson/redisson#4064.
#[test(timed, multi_thread)]
async fn a_failed_subscription_does_not_poison_the_name() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let holder = redis.direct().await;
    let waiter = redis.behind_proxy().await;
    let guard = redis.mutex(&holder, "poison").lock().await.unwrap();

    // The first wait's `SUBSCRIBE` is never answered, and that wait times out while the lock is held.
    let stuck = redis.proxy().on(Matcher::command("SUBSCRIBE")).black_hole();
    let wait_timeout = Duration::from_millis(500);
    let error = assert_fails_on_time(
        wait_timeout,
        redis.mutex(&waiter, "poison").max_wait(wait_timeout).lock(),
    )
    .await;
    assert_matches!(error, Error::TimedOut { .. });
    stuck.fired().await;

    // Later waits of the same keeper subscribe anew, and are all served.
    stuck.remove();
    let waiting: Vec<_> = (0..30)
        .map(|_| taking_a_turn(&redis.mutex(&waiter, "poison")))
        .collect();
    redis.wait_for_subscriber("poison").await;

    guard.unlock().await.unwrap();
    let freed = Instant::now();
    for wait in waiting {
        soon("a turn for everybody", wait).await.unwrap().unwrap();
    }
    assert_in_time!(freed.elapsed() < Duration::from_secs(3), "{:?}", freed.elapsed());
    redis.wait_for_cleanup("poison").await;
}

/// A user without channel permissions waits by timer, and subscribes once it is allowed to.
#[test(timed, multi_thread)]
async fn a_refused_subscription_only_costs_speed() {
    RedisFeature::ChannelRules.require();
    let server = RedisServer::builder()
        .user("deaf", "on nopass ~* resetchannels +@all")
        .start();
    let redis = ProxiedRedis::on(server, Layout::Redisson);
    let ordinary = redis.direct().await;
    let restricted = Keeper::connect(&format!("redis://deaf:x@{}/", redis.server().address()))
        .await
        .unwrap();

    // The restricted keeper waits. It may not subscribe, but gets the lock anyway.
    let guard = redis.mutex(&ordinary, "deaf-name").lock().await.unwrap();
    let lease = Lease::renewed(Duration::from_secs(1));
    let waiting = locking(&redis.mutex(&restricted, "deaf-name").lease(lease));
    wait_until("the refusal", SOON, async || {
        let stats = redis.server().command_stats().await;
        stats.get("subscribe").is_some_and(|subscribe| subscribe.rejected > 0)
    })
    .await;

    guard.unlock().await.unwrap();
    let freed = Instant::now();
    let (guard, granted) = soon("the freed lock", waiting).await.unwrap().unwrap();
    assert!(granted - freed < Duration::from_secs(2), "{:?}", granted - freed);

    // Now it holds the lock, and may not publish its release. The ordinary waiter retries after the lease of a second.
    let waiting = locking(&redis.mutex(&ordinary, "deaf-name"));
    redis.wait_for_subscriber("deaf-name").await;
    guard.unlock().await.unwrap();
    let (guard, _) = soon("the lock freed in silence", waiting).await.unwrap().unwrap();

    // The restricted keeper waits again, gets the permission meanwhile, and subscribes.
    let waiting = locking(&redis.mutex(&restricted, "deaf-name"));
    let () = redis
        .ask(cmd("ACL").arg("SETUSER").arg("deaf").arg("allchannels"))
        .await;
    wait_until("the subscription that is allowed now", SOON, async || {
        let clients = redis.server().client_list().await;
        clients
            .iter()
            .any(|client| client.field("user") == "deaf" && client.subscriptions() > 0)
    })
    .await;

    guard.unlock().await.unwrap();
    drop(soon("the freed lock", waiting).await.unwrap().unwrap());
}

/// Waits until the keeper named "crowd" has at most three connections, and `wanted` subscriptions on one of them.
async fn wait_for_subscriptions_on_one_connection(server: &RedisServer, wanted: u64) {
    wait_until("all subscriptions on one connection", SOON, async || {
        let mut clients = server.client_list().await;
        clients.retain(|client| client.name().starts_with("crowd@"));

        let listening = clients.iter().filter(|client| client.subscriptions() > 0);
        let counts: Vec<u64> = listening.map(|client| client.subscriptions()).collect();
        if clients.len() <= 3 && counts == [wanted] {
            Ok(())
        } else {
            Err((clients.len(), counts))
        }
    })
    .await;
}

/// Channels are multiplexed on one connection, and one wait that ends does not disturb the others.
/// From redisson/redisson#3577.
#[test(multi_thread, wire = [Layout::Redisson], long = [Layout::Plain])]
async fn many_contended_names_share_one_connection(layout: Layout) {
    const NAMES: usize = 300;
    // The lock's channel, and in Redisson's layout the process channel for hand-offs.
    let channels = if layout == Layout::Plain { 1 } else { 2 };
    let redis = ProxiedRedis::new(layout);
    let holder = redis.direct().await;
    let waiter = Keeper::connect(&(redis.server().url() + "?client-name=crowd"))
        .await
        .unwrap();

    let name = |number: usize| format!("crowd{number}");
    let mut guards = Vec::new();
    for number in 0..NAMES {
        guards.push(redis.mutex(&holder, &name(number)).lock().await.unwrap());
    }
    let mut waiting: Vec<_> = (0..NAMES)
        .map(|number| locking(&redis.mutex(&waiter, &name(number))))
        .collect();
    wait_for_subscriptions_on_one_connection(redis.server(), channels * NAMES as u64).await;

    // One waiter gives up.
    waiting.pop().unwrap().abort();
    wait_for_subscriptions_on_one_connection(redis.server(), channels * (NAMES - 1) as u64).await;

    // A release wakes only its own waiter.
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

    redis.wait_for_no_subscriber().await;
    redis.assert_every_key_expires().await;
}
