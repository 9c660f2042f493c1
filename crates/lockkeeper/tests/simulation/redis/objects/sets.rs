//! Tests acquiring all of several locks, or any one of them: the leases, the number of requests, and the effect of a
//! slow or frozen server.
//!
//! The locks of a set are its *members*. While the caller waits for one, it keeps the earlier ones only for its *hold
//! time*, at first 50 to 100 ms. It *refreshes* a kept member whose fixed lease or `max_hold` is running down.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, HoldState, Layout, Lease, LossReason, MultiLock};
use tokio::time::sleep;

use super::new_redis;
use crate::fixture::{
    LAYOUTS, ROUND_TRIP, SimulatedRedis, acquires, duration_of, locking, ms, secs, soon, spawn, timed, wait_until,
};

const LONG_WAIT: Duration = secs(180);

fn a_and_b(first: &SimulatedRedis, second: &SimulatedRedis) -> MultiLock {
    let a = first.client().mutex("a");
    let b = second.client().mutex("b");
    MultiLock::new().mutex(a).mutex(b)
}

#[test(paused)]
async fn a_frozen_server_ends_the_wait_on_time_and_blocks_no_other_member() {
    let healthy = new_redis();
    let frozen = new_redis();
    let both = a_and_b(&healthy, &frozen);

    frozen.network.freeze(0);
    let (ended, took) = timed(both.clone().max_wait(secs(1)).lock()).await;
    assert_matches!(ended, Err(Error::Unreachable { .. }));
    assert_eq!(took, secs(1));
    healthy.assert_nothing_left().await;

    // A longer wait releases the healthy member now and then, and gets both after the thaw.
    let waiting = spawn(async move { both.max_wait(LONG_WAIT).lock().await });
    wait_until("the first member", || healthy.server().exists("a")).await;
    wait_until("its release", || !healthy.server().exists("a")).await;
    frozen.network.thaw(0);
    let guard = soon("both", waiting).await.unwrap().unwrap();

    // The release on the healthy server does not wait for the frozen one either.
    frozen.network.freeze(0);
    let unlocking = spawn(guard.unlock());
    healthy.assert_nothing_left().await;
    frozen.network.thaw(0);
    soon("the release", unlocking).await.unwrap().unwrap();
    frozen.assert_nothing_left().await;
}

#[test(paused)]
async fn a_short_wait_outlasts_a_shorter_outage() {
    let redis = new_redis();
    let both = redis.client().multi_lock(["a", "b"]).max_wait(ms(400));

    redis.network.stop(0);
    let waiting = spawn(async move { both.lock().await });
    sleep(ms(20)).await;
    redis.network.start(0);

    drop(waiting.await.unwrap().unwrap());
}

#[test(paused)]
async fn a_frozen_server_hides_no_loss_of_another_member_from_carry() {
    let healthy = new_redis();
    let frozen = new_redis();
    // Nothing renews these, so only the release can find the loss.
    let both = a_and_b(&healthy, &frozen).lease(Lease::fixed(LONG_WAIT));
    let guard = both.lock().await.unwrap();

    healthy.server().remove("a");
    frozen.network.freeze(0);

    let carried = soon("the result", guard.carry(async |_| Ok::<_, Error>(()))).await;
    assert_lost!(carried, LossReason::GoneOnServer);
    frozen.network.thaw(0);
    frozen.assert_nothing_left().await;
}

/// The set gets "a" at once, but the grant of "slow" arrives only after the lease of "a" has expired. A call that may
/// not wait then reports the loss. One that may wait acquires "a" again.
#[test(paused, model = [Duration::ZERO, LONG_WAIT])]
async fn a_member_that_expires_before_the_last_grant_is_never_returned(wait: Duration) {
    let near = new_redis();
    let far = new_redis();
    let lease = ms(700);
    let short = near.client().mutex("a").lease(Lease::fixed(lease));
    let both = MultiLock::new()
        .mutex(short)
        .mutex(far.client().mutex("slow"))
        .max_wait(wait);

    let held_back = far.network.on(acquires("slow")).hold_replies();
    let locking = both.clone();
    let call = spawn(async move { locking.lock().await.map(|guard| guard.state()) });

    held_back.fired().await;
    sleep(lease).await;
    held_back.release();

    let result = soon("the call", call).await.unwrap();
    if wait.is_zero() {
        assert_lost!(result, LossReason::DeadlinePassed);
    } else {
        assert_eq!(result.unwrap(), HoldState::Held);
    }
    far.assert_nothing_left().await;
}

#[test(paused, model = [Duration::ZERO, LONG_WAIT])]
async fn a_slow_server_spends_nothing_of_the_fixed_lease_on_another(wait: Duration) {
    let near = new_redis();
    let far = new_redis();
    let short = near.client().mutex("a").lease(Lease::fixed(secs(1)));
    let slow = far.client();

    // This is what a single lock has left at its grant.
    let whole = short.lock().await.unwrap().remaining();

    slow.link.set_latency(ms(150));
    let both = MultiLock::new().mutex(short).mutex(slow.mutex("b")).max_wait(wait);
    assert_eq!(soon("both", both.lock()).await.unwrap().remaining(), whole);
}

/// A member needs a refresh after a tenth of its lease or `max_hold`. A round trip to the far server takes 300 ms:
///
/// 1. The set acquires both members. By then the far "a" needs a refresh, so the set refreshes both.
/// 2. That takes another 300 ms, during which the near "b" reaches its `max_hold` of 200 ms.
/// 3. A try fails here. A waiting call acquires "b" again, and skips the next refresh, which would lose "b" once more.
#[test(paused)]
async fn a_member_that_expires_during_a_refresh_fails_a_try_and_is_otherwise_acquired_last() {
    let servers = [new_redis(), new_redis()];
    let [near, far] = servers.each_ref().map(SimulatedRedis::client);
    far.link.set_latency(ms(150));

    let both = MultiLock::new()
        .mutex(far.mutex("a").lease(Lease::fixed(secs(2))))
        .mutex(near.mutex("b").max_hold(ms(200)));

    let tried = soon("the try", both.try_lock()).await;
    assert_lost!(tried, LossReason::MaxHoldReached);

    // "b" was acquired last, so it has nearly all of its `max_hold` left.
    let guard = soon("both", both.lock()).await.unwrap();
    assert!(guard.remaining() >= ms(180), "{:?}", guard.remaining());
}

/// A round trip takes 300 ms, so a `max_hold` of 500 ms outlasts the acquire, but not a refresh after it. The set must
/// still be granted, as a single mutex would be.
#[test(paused, model = [1_usize, 2])]
async fn a_lease_that_outlasts_only_one_round_trip_is_granted(count: usize) {
    let redis = new_redis();
    let client = redis.client();
    client.link.set_latency(ms(150));

    let names = &["a", "b"][..count];
    let set = client.multi_lock(names).max_hold(ms(500)).max_wait(secs(10));
    assert_eq!(set.lock().await.unwrap().state(), HoldState::Held);
}

#[test(paused)]
async fn a_member_that_is_lost_during_the_wait_for_another_is_acquired_again() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client();
    let lease = ms(90);
    let both = client.multi_lock(["a", "b"]).lease(Lease::renewed(lease));
    let held = other.mutex("b").lock().await.unwrap();

    // The set keeps "a" and waits for "b". Then "a" vanishes from the server, and another process takes it.
    let waiting = spawn(async move { both.lock().await });
    wait_until("the first member", || redis.server().exists("a")).await;
    redis.server().remove("a");
    let thief = other.mutex("a").lock().await.unwrap();

    // The first renewal of "a" finds the loss, before the set's hold time of at least 50 ms ends.
    let first_renewal = lease / 3;
    sleep(first_renewal + ROUND_TRIP * 3).await;

    // The set gets "b", but must not return without "a". It releases "b" again, and waits for "a".
    held.unlock().await.unwrap();
    sleep(secs(1)).await;
    assert!(!waiting.is_finished(), "two holders");
    assert!(!redis.server().exists("b"));

    let token = thief.token();
    thief.unlock().await.unwrap();
    let guard = soon("both", waiting).await.unwrap().unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.token_of("a") > Some(token));
}

/// The caller has one member, and the grant of the other is on its way. From redisson/redisson#2714.
#[test(paused)]
async fn a_cancelled_call_releases_every_member() {
    let redis = new_redis();
    let client = redis.client();

    let held_back = client.link.on(acquires("b")).hold_replies();
    let both = client.multi_lock(["a", "b"]);
    let call = spawn(async move { both.lock().await });
    held_back.fired().await;
    sleep(ROUND_TRIP).await;
    assert_eq!(["a", "b"].map(|name| redis.server().exists(name)), [true; 2]);

    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    sleep(ROUND_TRIP).await;
    assert_eq!(["a", "b"].map(|name| redis.server().exists(name)), [false; 2]);
}

/// If each tried both names at once, each would get the one on its near server.
#[test(paused)]
async fn of_two_callers_that_only_try_one_succeeds() {
    let servers = [new_redis(), new_redis()];

    // One caller is far from the server of "a", and the other from that of "b".
    let tries = [0, 1].map(async |far| {
        let clients = servers.each_ref().map(SimulatedRedis::client);
        clients[far].link.set_latency(ms(10));
        let both = MultiLock::new()
            .mutex(clients[0].mutex("a"))
            .mutex(clients[1].mutex("b"));
        both.try_lock().await
    });

    let results = join_all(tries).await;
    assert_matches!(results[..], [Err(Error::Busy { .. }), Ok(_)], "{results:?}");
}

#[test(paused, model = LAYOUTS)]
async fn a_multi_mutex_on_a_quorum_has_the_layout_of_its_names(layout: Layout) {
    let redis = SimulatedRedis::quorum(3, layout);
    let client = redis.client();
    let other = redis.client();
    let _both = client.multi_lock(["a", "b"]).layout(layout).lock().await.unwrap();

    for name in ["a", "b"] {
        let busy = other.mutex(name).try_lock().await;
        assert_matches!(busy, Err(Error::Busy { .. }));
    }
}

/// Trying all later names after each wait would take 50,000 requests.
#[test(paused)]
async fn the_requests_for_a_thousand_names_grow_only_with_their_number() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client();
    let names: Vec<_> = (0..1_000).map(|number| format!("{number:03}")).collect();
    let every_tenth = names.iter().step_by(10);
    let busy = join_all(every_tenth.map(async |name| other.mutex(name).lock().await)).await;

    let all = client.multi_lock(&names);
    let waiting = spawn(async move { all.lock().await });
    for guard in busy.into_iter().map(Result::unwrap) {
        redis.wait_for_subscriber(&format!("{{{}}}", guard.name())).await;
        guard.unlock().await.unwrap();
    }

    assert_eq!(soon("all", waiting).await.unwrap().unwrap().tokens().count(), 1_000);

    // A few requests for each name.
    let requests = client.link.count(&Matcher::kind(CallKind::Acquire));
    assert!(requests < 4_000, "{requests}");
}

#[test(paused)]
async fn a_wait_for_any_name_reports_a_frozen_server_and_outlasts_it() {
    let redis = new_redis();
    let names: Vec<_> = (0..20).map(|number| format!("id:{number}")).collect();
    let _held = redis.client().multi_lock(&names[1..]).lock().await.unwrap();
    let ids = redis.client().any_mutex(&names);

    redis.network.freeze(0);
    let long_waiter = ids.clone().max_wait(LONG_WAIT);
    let waiting = spawn(async move { long_waiter.lock().await });

    let (ended, took) = timed(ids.clone().max_wait(secs(1)).lock()).await;
    assert_matches!(ended, Err(Error::Unreachable { .. }));
    assert_eq!(took, secs(1));
    let tried = ids.try_lock().await;
    assert_matches!(tried, Err(Error::Unreachable { .. }));

    redis.network.thaw(0);
    let guard = soon("the free name", waiting).await.unwrap().unwrap();
    assert_eq!(guard.name(), "id:0");
    sleep(ROUND_TRIP).await;
    assert_eq!(redis.server().channels(), [""; 0]);
}

/// A waiter joins the queue only once it has subscribed to the name's channel and to its process's hand-off channel.
/// Here an `any_mutex` of the same process already has the name's channel. So the waiter retries before the hand-off
/// channel is confirmed, and can join only with a later attempt.
#[test(paused)]
async fn a_waiter_beside_a_waiting_set_joins_the_queue() {
    let redis = new_redis();
    let _held = redis.client().multi_lock(["a", "b"]).lock().await.unwrap();
    let client = redis.client();
    let set = client.any_mutex(["a", "b"]);
    let _set = spawn(async move { set.lock().await });
    redis.wait_for_subscriber("{a}").await;

    let _single = locking(&client.mutex("a"));
    let joined = wait_until("the waiter", || redis.server().inspect("a").waiting.len() == 1);
    // That attempt comes after a second and its jitter, and not only at the next re-check.
    let took = duration_of(joined).await;
    assert!(took <= ms(1_100) + ROUND_TRIP * 4, "{took:?}");
}

#[test(paused, model = [ms(100), secs(1)])]
async fn a_busy_member_does_not_hide_an_unreachable_one(wait: Duration) {
    let busy = new_redis();
    let dead = new_redis();
    let _held = busy.client().mutex("a").lock().await.unwrap();
    let _refusing = dead.network.on(Matcher::any()).refuse_connections();

    let result = a_and_b(&busy, &dead).max_wait(wait).lock().await;
    assert_matches!(result, Err(Error::Unreachable { .. }));
}

/// The wait ends at 100 ms. "a" has been reported as busy by then, and the reply for "b" is still on its way.
#[test(paused)]
async fn a_wait_that_ends_during_the_first_attempts_has_timed_out() {
    let busy = new_redis();
    let slow = new_redis();
    let _held = busy.client().mutex("a").lock().await.unwrap();
    let _late = slow.network.on(acquires("b")).delay_replies(ms(200));

    let result = a_and_b(&busy, &slow).max_wait(ms(100)).lock().await;
    assert_matches!(&result, Err(Error::TimedOut { name, .. }) if name == "a");
}

/// The first request for "b" is never sent, so it has no effect. Its retry is sent, but its round trip takes 200 ms.
/// The wait ends at 150 ms, so the caller cannot know whether the retry was granted.
#[test(paused)]
async fn a_wait_that_ends_during_a_retry_may_have_had_an_effect() {
    let near = new_redis();
    let far = new_redis();
    let _refused = far.network.on(acquires("b")).nth(1).refuse_connections();
    far.network.set_latency(ms(100));

    let error = a_and_b(&near, &far).max_wait(ms(150)).lock().await.unwrap_err();
    assert_eq!(error.effect(), lockkeeper::Effect::Possible, "{error:?}");
}
