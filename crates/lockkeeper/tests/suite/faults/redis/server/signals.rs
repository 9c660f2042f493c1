//! Wake-up signals that are early, late or lost.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, Lease, Polling};
use lockkeeper_testkit::{Matcher, RedisServer, wait_until};
use redis::cmd;
use tokio::time::timeout;

use crate::fixture::bed::{locking, taking_a_turn, traffic};
use crate::fixture::{Bed, LAYOUTS, SOON, ends_on_time, soon};

pub(super) const MOMENT: Duration = Duration::from_millis(900);

/// The release overtakes the subscription. The waiter must retry once subscribed, or it would wait for a
/// signal that it has missed. From redisson/redisson#1763.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_release_before_the_subscription_is_seen_at_once(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let guard = bed.mutex(&holder, "early").lock().await.unwrap();
    let held_back = bed.proxy().on(Matcher::command("SUBSCRIBE")).hold_requests();
    let waiting = locking(&bed.mutex(&waiter, "early").wait(Duration::from_secs(20)));
    held_back.fired().await;
    guard.unlock().await.unwrap();
    held_back.release();
    let let_through = Instant::now();
    let (guard, got) = soon("the freed lock", waiting).await.unwrap().unwrap();
    assert!(got - let_through < MOMENT, "{:?}", got - let_through);
    guard.unlock().await.unwrap();
    bed.nothing_is_left_of("early").await;
}

/// Every one of many names is released in the gap. From redisson/redisson#1763.
#[test(multi_thread, wire = LAYOUTS)]
async fn releases_before_many_subscriptions_are_all_seen(layout: Layout) {
    const NAMES: usize = 200;
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let name = |number: usize| format!("gap{number}");
    let mut guards = Vec::new();
    for number in 0..NAMES {
        guards.push(bed.mutex(&holder, &name(number)).lock().await.unwrap());
    }
    let held_back = bed.proxy().on(Matcher::command("SUBSCRIBE")).hold_requests();
    let waiting: Vec<_> = (0..NAMES)
        .map(|number| locking(&bed.mutex(&waiter, &name(number))))
        .collect();
    wait_until("an attempt for each name", SOON, async || {
        let attempts = traffic(bed.proxy(), "gap").acquires;
        if attempts >= NAMES { Ok(()) } else { Err(attempts) }
    })
    .await;
    held_back.fired().await;
    for guard in guards {
        guard.unlock().await.unwrap();
    }
    held_back.release();
    let let_through = Instant::now();
    for wait in waiting {
        let (guard, _) = soon("every freed lock", wait).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }
    // No waiter slept until the 30 s lease expired.
    assert!(
        let_through.elapsed() < Duration::from_secs(5),
        "{:?}",
        let_through.elapsed()
    );
    bed.nobody_listens().await;
}

/// A failed subscription affects only the call that made it. From redisson/redisson#4064.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_failed_subscription_does_not_poison_the_name(layout: Layout) {
    let bed = Bed::new(layout);
    let holder = bed.direct().await;
    let waiter = bed.behind_proxy_beating(Duration::from_millis(150)).await;
    let guard = bed.mutex(&holder, "poison").lock().await.unwrap();
    // The heartbeat times out, so the connection is dropped with its subscription unconfirmed.
    let stuck = bed.proxy().on(Matcher::command("SUBSCRIBE")).black_hole();
    let budget = Duration::from_millis(500);
    let error = ends_on_time(budget, bed.mutex(&waiter, "poison").wait(budget).lock()).await;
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
    assert!(freed.elapsed() < Duration::from_secs(3), "{:?}", freed.elapsed());
    bed.nothing_is_left_of("poison").await;
}

/// A user without channel permissions waits by timer, and subscribes once it is allowed to.
#[test(wire, multi_thread)]
async fn a_refused_subscription_only_costs_speed() {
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
#[test(multi_thread, wire = LAYOUTS)]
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
    for number in 0..=NAMES {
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
    wait_until("all subscriptions on one connection", SOON, async || {
        let (connections, counts) = subscriptions().await;
        if counts == [channels * NAMES as u64] {
            Ok(())
        } else {
            Err((connections, counts))
        }
    })
    .await;
    assert!(subscriptions().await.0 <= 3, "{:?}", subscriptions().await);
    // One more waiter times out. Then one of the other locks is released.
    let budget = Duration::from_millis(300);
    let error = ends_on_time(budget, bed.mutex(&waiter, &name(NAMES)).wait(budget).lock()).await;
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    guards.remove(0).unlock().await.unwrap();
    let freed = Instant::now();
    let (first, got) = soon("the one that was freed", waiting.remove(0))
        .await
        .unwrap()
        .unwrap();
    assert!(got - freed < MOMENT, "{:?}", got - freed);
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

/// No stale signal wakes a later waiter. Requests are not counted in the plain layout, where waiters also poll.
/// From ionelmc/python-redis-lock#14.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_waiter_that_gave_up_leaves_nothing(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let guard = bed.mutex(&holder, "stale").lock().await.unwrap();
    let budget = Duration::from_millis(200);
    let error = ends_on_time(budget, bed.mutex(&waiter, "stale").wait(budget).lock()).await;
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    bed.nobody_listens().await;
    guard.unlock().await.unwrap();
    let guard = bed.mutex(&holder, "stale").lock().await.unwrap();
    bed.proxy().clear_log();
    let waiting = locking(&bed.mutex(&waiter, "stale"));
    bed.somebody_listens("stale").await;
    // Long enough for a stale wake-up, or for spinning, to show.
    assert!(
        timeout(Duration::from_millis(400), std::future::pending::<()>())
            .await
            .is_err()
    );
    let checks = traffic(bed.proxy(), "stale").acquires;
    guard.unlock().await.unwrap();
    let freed = Instant::now();
    let (guard, got) = soon("the freed lock", waiting).await.unwrap().unwrap();
    assert!(got - freed < MOMENT, "{:?}", got - freed);
    if layout == Layout::Redisson {
        assert_eq!(checks, 2, "one on arrival, one after the subscription");
        assert_eq!(traffic(bed.proxy(), "stale").acquires, 2, "the release handed it off");
    } else {
        assert!(checks <= 8, "{checks} attempts in 400 ms");
    }
    guard.unlock().await.unwrap();
}

/// A polling waiter does not subscribe. From redisson/redisson#3349.
#[test(multi_thread, wire = LAYOUTS)]
async fn polling_makes_no_signal_traffic(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let polling = Polling::every(Duration::from_millis(5));
    for _ in 0..10 {
        // The holder polls too. It would otherwise subscribe when the mutex yields.
        let guard = bed.mutex(&holder, "polled").polling(polling).lock().await.unwrap();
        let checks = traffic(bed.proxy(), "polled").acquires;
        let waiting = locking(&bed.mutex(&waiter, "polled").polling(polling));
        wait_until("three attempts", SOON, async || {
            traffic(bed.proxy(), "polled").acquires >= checks + 3
        })
        .await;
        assert!(bed.server().pubsub_channels().await.is_empty());
        guard.unlock().await.unwrap();
        soon("the polled lock", waiting)
            .await
            .unwrap()
            .unwrap()
            .0
            .unlock()
            .await
            .unwrap();
    }
    let counts = bed.proxy().request_counts();
    assert!(
        !counts.contains_key("SUBSCRIBE") && !counts.contains_key("SSUBSCRIBE"),
        "{counts:?}"
    );
    let clients = bed.server().client_list().await;
    assert!(clients.iter().all(|client| client.subscriptions() == 0), "{clients:?}");
}

/// The last user of a name removes its entry in the keeper and its subscription.
#[test(multi_thread, wire = LAYOUTS)]
async fn an_idle_keeper_forgets_its_names(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.direct().await);
    let knows = |keeper: &Keeper, name: &str| format!("{keeper:?}").contains(name);
    let lease = Lease::renewed(Duration::from_secs(1));
    let guard = bed.mutex(&holder, "forgotten").lease(lease).lock().await.unwrap();
    let waiting = locking(&bed.mutex(&waiter, "forgotten"));
    bed.somebody_listens("forgotten").await;
    assert!(
        knows(&holder, "forgotten") && knows(&waiter, "forgotten"),
        "else this test shows nothing"
    );
    guard.unlock().await.unwrap();
    soon("the freed lock", waiting)
        .await
        .unwrap()
        .unwrap()
        .0
        .unlock()
        .await
        .unwrap();
    wait_until("no entry", SOON, async || {
        !knows(&holder, "forgotten") && !knows(&waiter, "forgotten")
    })
    .await;
    bed.nothing_is_left_of("forgotten").await;
}
