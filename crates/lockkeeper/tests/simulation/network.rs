//! Tests the simulated network and the model of Redis themselves, because the other tests rely on their behaviour.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Fault, Matcher, ModelOptions};
use lockkeeper::{Error, Keeper, Layout, Lease, Refusal, Unlocked};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    ROUND_TRIP, SimulatedRedis, Traffic, acquires, duration_of, locking, ms, releases, secs, soon, timed,
};

/// What happens to the first request of a `lock` under a fault, as a list such as `Ran 1ms, Arrived 2ms`.
///
/// The request is sent at time zero. `Ran` is its run on the server, and `Arrived` the arrival of its reply.
async fn events_under(fault: Fault) -> String {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    redis.network.choose(move |call| (call.number == 0).then_some(fault));

    let locked = locking(&client.mutex("a"));
    sleep(secs(1)).await;
    drop(locked);

    let events = redis.network.trace().into_iter().filter_map(|line| {
        let (at, event) = line.split_once(" #0 link 0 node 0 Acquire ")?;
        // The trace also has a line for the sending, which lists the names, and one for the fault.
        let is_effect = !event.starts_with(['[', 's']);
        is_effect.then(|| format!("{event} {at}"))
    });
    events.collect::<Vec<_>>().join(", ")
}

#[test(paused)]
async fn each_fault_has_its_effect() {
    for (fault, expected) in [
        (Fault::Lose, "Lost 0ns"),
        (Fault::LoseReply, "Ran 1ms, Lost 2ms"),
        (Fault::DelayRequest(ms(10)), "Ran 11ms, Arrived 12ms"),
        (Fault::DelayReply(ms(10)), "Ran 1ms, Arrived 12ms"),
        (Fault::Repeat(ms(10)), "Ran 1ms, Arrived 2ms, Ran 11ms"),
        (Fault::RefuseConnection, "Failed 0ns"),
        (Fault::ResetAfterRequest, "Failed 0ns, Ran 1ms"),
        (Fault::ResetInsteadOfReply, "Ran 1ms, Failed 2ms"),
        (Fault::Refuse(Refusal::Permission), "Failed 2ms"),
        (Fault::Partition(ms(10)), "Lost 0ns"),
        (Fault::Freeze(ms(10)), "Ran 10ms, Arrived 11ms"),
        (Fault::Crash, "Lost 0ns"),
    ] {
        assert_eq!(events_under(fault).await, expected, "{fault:?}");
    }
}

#[test(paused)]
async fn a_rule_fires_at_its_match_and_holds_until_it_is_released() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let other = redis.client();
    let held = client.link.on(acquires("a")).nth(2).hold_requests();

    // These acquires are of another process, of another name, and the first that matches.
    for mutex in [other.mutex("a"), client.mutex("b"), client.mutex("a")] {
        let (unlocked, took) = timed(async { mutex.lock().await?.unlock().await }).await;
        assert_eq!(unlocked.unwrap(), Unlocked::Freed);
        assert_eq!(took, ROUND_TRIP * 2);
    }

    let locked = locking(&client.mutex("a"));
    held.fired().await;
    sleep(secs(1)).await;
    assert!(!redis.server().exists("a"));

    let released = Instant::now();
    held.release();
    let (guard, at) = locked.await.unwrap().unwrap();
    assert_eq!(at - released, ROUND_TRIP);

    assert_eq!(redis.server().holder("a").as_deref(), Some(guard.owner()));
    assert_eq!(held.times_fired(), 1);
    assert_eq!(client.traffic("a"), Traffic::NONE.acquires(2).releases(1));
}

#[test(paused)]
async fn without_latency_a_request_takes_no_time() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    redis.network.set_latency(Duration::ZERO);
    assert_eq!(duration_of(redis.client().mutex("a").lock()).await, Duration::ZERO);
}

/// An acquire carries a *use-by* time, which is the end of its timeout. The server does not run it after that.
#[test(paused)]
async fn a_request_after_its_use_by_is_refused() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client_within(ms(100));
    client.link.on(acquires("a")).nth(1).delay_requests(ms(100));
    // Retries would have a later use-by, and a release would hide a grant. So neither may arrive.
    client
        .link
        .on(acquires("a").when(|call| call.at >= ms(100)))
        .black_hole();
    client.link.on(releases("a")).black_hole();

    // The task goes on without its handle.
    drop(locking(&client.mutex("a")));
    sleep(secs(1)).await;
    assert!(!redis.server().exists("a"));
}

#[test(paused)]
async fn a_crashed_process_sends_nothing_and_loses_its_subscriptions() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let other = redis.client();
    let _theirs = other.mutex("theirs").lock().await.unwrap();
    let guard = client.mutex("own").lock().await.unwrap();
    drop(locking(&client.mutex("theirs")));
    redis.wait_for_subscriber("theirs").await;

    client.link.crash();
    redis.network.clear_log();
    drop(guard);
    sleep(secs(20)).await;

    assert_eq!(client.link.log(), vec![]);
    assert_eq!(redis.server().channels(), [""; 0]);
    assert!(redis.server().exists("own"));
}

#[test(paused)]
async fn a_waiter_subscribes_again_after_a_partition() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let guard = redis.lock_after_waiting("a").await;
    let waiting = locking(&client.mutex("a"));
    sleep(ROUND_TRIP * 4).await;

    client.link.partition_for(secs(3));
    sleep(secs(7)).await;

    let unlocked = Instant::now();
    guard.unlock().await.unwrap();
    let (_guard, at) = waiting.await.unwrap().unwrap();
    assert_eq!(at - unlocked, ROUND_TRIP);
}

#[test(paused)]
async fn keys_expire_by_the_clock_of_the_server() {
    let server = SimulatedRedis::new(Layout::Plain).server().clone();
    server.set_text("short", "", Some(secs(1)));
    server.set_text("long", "", Some(secs(10)));

    server.step_clock_forward(secs(2));
    server.step_clock_back(secs(5));
    assert_eq!(server.ttl("short"), None);
    assert_eq!(server.ttl("long"), Some(secs(13)));
}

#[test(paused)]
async fn a_quorum_needs_a_majority_and_waits_out_a_restart() {
    let redis = SimulatedRedis::quorum(3, Layout::Redisson);
    let options = ModelOptions {
        quarantine: Some(secs(60)),
        ..ModelOptions::default()
    };
    let client = redis.client_with(Keeper::builder(), options);
    let mutex = client.mutex("a").lease(Lease::fixed(secs(5)));

    redis.network.stop(0);
    let guard = soon("a majority", mutex.lock()).await.unwrap();
    assert_eq!(redis.nodes_with("a"), 2);
    guard.unlock().await.unwrap();

    // With node 0 down and node 1 in its quarantine, only one node may vote.
    redis.node(1).restart();
    let failed = mutex.try_lock().await;
    assert_matches!(failed, Err(Error::NoQuorum { .. }));

    sleep(secs(60)).await;
    drop(mutex.try_lock().await.unwrap());
    // The client connected to node 1 at the start, and again after its restart.
    assert_eq!(client.link.count(&Matcher::kind(CallKind::Connect).on_node(1)), 2);
}

#[test(paused)]
async fn a_holder_keeps_its_name_after_a_crash() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let holder = redis.connect(Keeper::builder()).await;
    let _guard = holder.mutex("a").lock().await.unwrap();

    // The holder crashes after the first inspection.
    for ending in ["connected", "not connected"] {
        let operator = redis.client();
        let mut found = operator.inspect("a").await.unwrap();
        operator.look_up_holder_connections([&mut found]).await;
        let described = found.holders[0].to_string();
        let expected = format!("model on host-0 (pid 0) for 0s, {ending}");
        assert_eq!(described, expected);
        holder.link.crash();
    }
}
