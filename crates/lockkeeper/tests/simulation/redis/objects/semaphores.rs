//! Semaphores and latches with network faults and dying holders.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{Error, HoldState, LatchEnd, Lease, LossReason, ObjectKind, Semaphore, Unlocked};
use tokio::time::{Instant, sleep};

use super::{new_redis, operations};
use crate::fixture::{ROUND_TRIP, SimulatedRedis, Traffic, duration_of, ms, releases, secs, spawn, timed};

/// Returns the available and the held permits. Their sum must equal the configured total.
async fn counts(semaphore: &Semaphore) -> (i64, u32) {
    let available = semaphore.available_permits().await.unwrap();
    (available, semaphore.acquired_permits().await.unwrap())
}

/// Sets the permits of the semaphore "leased" and of the counting semaphore "plain", as another process.
async fn both_with(redis: &SimulatedRedis, permits: u32) -> (Semaphore, lockkeeper::CountingSemaphore) {
    let other = redis.client();
    let leased = other.semaphore("leased");
    let plain = other.counting_semaphore("plain");
    leased.try_set_permits(permits).await.unwrap();
    plain.try_set_permits(permits).await.unwrap();
    (leased, plain)
}

/// Many names under load, of both kinds. A missed signal would cost a re-check of 30 s. From redisson/redisson#3573.
#[test(paused)]
async fn no_acquire_waits_out_its_timeout_while_permits_are_free() {
    const NAMES: usize = 100;
    let redis = new_redis();
    let clients = [redis.client(), redis.client()];
    let leased = |client: usize, name: usize| clients[client % 2].semaphore(format!("leased {name}"));
    let plain = |client: usize, name: usize| clients[client % 2].counting_semaphore(format!("plain {name}"));
    for name in 0..NAMES {
        leased(0, name).try_set_permits(1).await.unwrap();
        plain(0, name).try_set_permits(1).await.unwrap();
    }

    let random_delay = |_: &_| Some(Fault::DelayRequest(ms(fastrand::u64(0..3))));
    redis.network.choose(random_delay);

    let workers = (0..50).map(async |worker| {
        for round in 0..12 {
            // Two rounds in three use five hot names, so that there is something to wait for. The factors only scatter
            // the workers over the names, and each worker alternates between the two kinds.
            let choices = if round % 3 == 0 { NAMES } else { 5 };
            let name = (worker * 7 + round * 13) % choices;
            if (worker + round) % 2 == 0 {
                leased(worker, name).acquire().await.unwrap().unlock().await.unwrap();
            } else {
                plain(worker, name).acquire().await.unwrap();
                plain(worker, name).release(1).await.unwrap();
            }
        }
    });

    let took = duration_of(join_all(workers)).await;
    assert!(took < secs(1), "{took:?}");

    for name in 0..NAMES {
        assert_eq!(counts(&leased(1, name)).await, (1, 0));
        assert_eq!(plain(1, name).available_permits().await.unwrap(), 1);
    }
    assert_eq!(redis.server().channels(), [""; 0]);
}

/// A release message arrives long after the waiter went back to sleep. From redisson/redisson#3573.
#[test(paused)]
async fn a_late_message_still_wakes_the_waiter() {
    let redis = new_redis();
    let delay = ms(300);
    let (leased, plain) = both_with(&redis, 1).await;
    let waiter = redis.client();
    let permit = leased.acquire().await.unwrap();
    plain.acquire().await.unwrap();

    waiter.link.on(Matcher::signals()).delay_replies(delay);
    let waiting_leased = waiter.semaphore("leased");
    let waiting_plain = waiter.counting_semaphore("plain");

    let releasing = async {
        sleep(ms(100)).await;
        let (freed, released) = tokio::join!(permit.unlock(), plain.release(1));
        (freed.unwrap(), released.unwrap())
    };
    let ((permit, leased_took), (counted, plain_took), _) = tokio::join!(
        timed(waiting_leased.acquire()),
        timed(waiting_plain.acquire()),
        releasing
    );

    // The signal arrives a round trip and the delay after the release. The acquire takes another round trip.
    let woken = ms(100) + delay + ROUND_TRIP * 2;
    drop(permit.unwrap());
    assert_eq!(leased_took, woken);
    counted.unwrap();
    assert_eq!(plain_took, woken);
}

/// A zero wait is one full attempt, however slow the network is. From redisson/redisson#4033.
#[test(paused)]
async fn a_zero_wait_succeeds_on_a_slow_network() {
    let redis = new_redis();
    let zero = Duration::ZERO;
    let (leased, plain) = both_with(&redis, 1).await;

    let slow = redis.network.on(Matcher::requests()).delay_replies(secs(1));
    let permit = leased.clone().max_wait(zero).acquire().await.unwrap();
    plain.max_wait(zero).acquire().await.unwrap();
    let latch_end = redis.client().latch("open").max_wait(zero).wait().await;
    assert_eq!(latch_end.unwrap(), LatchEnd::Open);

    let busy = redis.client().semaphore("leased").max_wait(zero).acquire().await;
    assert_matches!(busy, Err(Error::Busy { .. }));
    assert_eq!(slow.times_fired(), 4, "one request for each call");
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
}

/// The connection breaks after the server stored the permit, but before the reply. From apache/curator#855.
#[test(paused)]
async fn a_lost_reply_costs_no_permit() {
    let redis = new_redis();
    let (leased, plain) = both_with(&redis, 2).await;
    let client = redis.client();

    for name in ["leased", "plain"] {
        let acquires = Matcher::kind(CallKind::Acquire).named(name);
        client.link.on(acquires).times(2).swallow_reply_then_reset();
    }

    // The retry uses the same ids and gets the first request's result.
    let permit = client.semaphore("leased").acquire_many(2).await.unwrap();
    client.counting_semaphore("plain").acquire_many(2).await.unwrap();
    sleep(secs(5)).await;

    assert_eq!(client.traffic("leased"), Traffic::NONE.acquires(3));
    assert_eq!(client.traffic("plain"), Traffic::NONE.acquires(3));
    assert_eq!(counts(&leased).await, (0, 2));
    assert_eq!(plain.available_permits().await.unwrap(), 0);

    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
    plain.release(2).await.unwrap();
    assert_eq!(counts(&leased).await, (2, 0));
    assert_eq!(plain.available_permits().await.unwrap(), 2);
}

/// The caller is cancelled after the server granted the permits. From apache/curator#855.
#[test(paused)]
async fn a_cancelled_acquire_releases_its_permits() {
    let redis = new_redis();
    let (leased, plain) = both_with(&redis, 2).await;
    let client = redis.client();

    let held_back = client.link.on(Matcher::kind(CallKind::Acquire)).hold_replies();
    let one = client.semaphore("leased");
    let other = client.counting_semaphore("plain");
    let call = spawn(async move { drop(tokio::join!(one.acquire_many(2), other.acquire_many(2))) });
    held_back.fired_times(2).await;
    assert_eq!(counts(&leased).await, (0, 2));
    assert_eq!(plain.available_permits().await.unwrap(), 0);

    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    sleep(ROUND_TRIP).await;
    assert_eq!(counts(&leased).await, (2, 0));
    assert_eq!(plain.available_permits().await.unwrap(), 2);

    held_back.release();
    sleep(secs(5)).await;
    assert_eq!(counts(&leased).await, (2, 0));
    assert_eq!(plain.available_permits().await.unwrap(), 2);
}

#[test(paused)]
async fn a_lost_reply_counts_down_once() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client().latch("lost");
    other.try_set_count(3).await.unwrap();

    for left in (0..3).rev() {
        let lost = client.link.on(operations("lost")).swallow_reply_then_reset();
        assert_eq!(client.latch("lost").count_down().await.unwrap(), left);
        assert_eq!(lost.times_fired(), 1);
        assert_eq!(other.count().await.unwrap(), left);
    }
}

/// The permits of dead holders become available when their leases expire. From redisson/redisson#4462.
#[test(paused)]
async fn permits_of_dead_holders_return_within_a_lease() {
    let redis = new_redis();
    let lease = ms(1_500);
    let (semaphore, _) = both_with(&redis, 3).await;
    let clients = [(); 3].map(|()| redis.client());

    let began = Instant::now();

    // Each holder is cut off right after its grant.
    let permits = join_all(clients.iter().map(async |client| {
        let permit = client.semaphore("leased").lease(Lease::renewed(lease)).acquire().await;
        client.link.partition();
        permit.unwrap()
    }))
    .await;
    assert_eq!(counts(&semaphore).await, (0, 3));

    let all = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(began.elapsed(), lease + ms(1) + ROUND_TRIP * 2);
    for permit in &permits {
        let state = permit.state();
        assert_matches!(state, HoldState::Lost(LossReason::RenewalFailed(_)));
    }

    // Late releases from the former holders change nothing.
    redis.network.heal_all();
    redis.network.clear_log();
    drop(permits);
    sleep(secs(5)).await;
    assert!(clients.iter().all(|client| client.traffic("leased").releases > 0));
    assert_eq!(counts(&semaphore).await, (0, 3));

    assert_eq!(all.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(counts(&semaphore).await, (3, 0));
}

/// A release whose reply is lost is retried, and returns the permits only once. From apache/curator#855.
#[test(paused, model = [Fault::ResetAfterRequest, Fault::ResetInsteadOfReply])]
async fn a_lost_release_takes_effect_once(fault: Fault) {
    let redis = new_redis();
    let (semaphore, _) = both_with(&redis, 2).await;
    let client = redis.client();
    let permit = client.semaphore("leased").acquire_many(2).await.unwrap();

    client.link.on(releases("leased")).nth(1).inject(fault);
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Ended);
    assert_eq!(client.traffic("leased"), Traffic::NONE.acquires(1).releases(2));
    assert_eq!(counts(&semaphore).await, (2, 0));
}

/// Objects that are used once with a TTL leave no permanent keys. From redisson/redisson#4100.
#[test(paused)]
async fn names_used_once_leave_only_keys_that_end() {
    let redis = new_redis();
    let client = redis.client();
    let server = redis.server();

    let semaphore = client.semaphore("once").lease(Lease::fixed(ms(100)));
    semaphore.try_set_permits_for(2, ms(800)).await.unwrap();
    let _permit = semaphore.acquire().await.unwrap();
    let latch = client.latch("latch");
    latch.try_set_count(1).await.unwrap();
    latch.count_down().await.unwrap();

    client.link.crash();
    for key in server.keys() {
        assert!(server.ttl(&key).is_some(), "{key} never ends");
    }

    sleep(ms(800)).await;
    let mut left = server.keys();
    left.retain(|key| key.contains("once") && !key.starts_with("lockkeeper_result:"));
    assert_eq!(left, [""; 0]);
}

#[test(paused)]
async fn a_timeout_says_if_the_permits_were_never_set() {
    let redis = new_redis();
    let keeper = redis.client();
    let semaphore = keeper.semaphore("unset").max_wait(secs(2));
    let set = lockkeeper::MultiLock::new().mutex(keeper.mutex("free"));
    let set = set.permit(keeper.semaphore("unset")).max_wait(secs(2));

    for error in [semaphore.acquire().await.unwrap_err(), set.lock().await.unwrap_err()] {
        assert_matches!(error, Error::TimedOut { .. });
        assert!(error.to_string().contains("has no permits"), "{error}");
    }

    semaphore.set_permits(1).await.unwrap();
    let _permit = semaphore.acquire().await.unwrap();
    let error = semaphore.acquire().await.unwrap_err();
    assert!(!error.to_string().contains("has no permits"), "{error}");
}

#[test(paused)]
async fn a_declared_total_fails_at_once_on_the_applications_number() {
    let redis = new_redis();
    let client = redis.client();
    redis.server().set_text("ticket", "5000", None);
    let semaphore = client.semaphore("ticket").permits(3);

    let (alone, took) = timed(semaphore.acquire()).await;
    let in_a_set = client.multi_lock(["other"]).permit(semaphore).lock().await;

    assert_eq!(took, ROUND_TRIP);
    for error in [alone.unwrap_err(), in_a_set.unwrap_err()] {
        let Error::WrongKind { found, .. } = error else {
            panic!("{error:?}")
        };
        assert_eq!(found, ObjectKind::Number);
    }
    sleep(secs(1)).await;
    assert_eq!(redis.server().text("ticket").as_deref(), Some("5000"));
}

/// The error advises these remedies for a number that is the semaphore's own.
#[test(paused)]
async fn an_unknown_total_can_be_kept_or_replaced() {
    let redis = new_redis();
    let client = redis.client();
    for name in ["same", "none", "set_permits", "SET"] {
        redis.server().set_text(name, "5", None);
        let error = client.semaphore(name).permits(3).acquire().await.unwrap_err();
        for advice in ["use another name", "declare the same one or none", "set_permits or SET"] {
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    client.semaphore("set_permits").set_permits(3).await.unwrap();
    redis.server().set_text("SET", "3", None);

    for (semaphore, total) in [
        (client.semaphore("same").permits(5), 5),
        (client.semaphore("none"), 5),
        (client.semaphore("set_permits").permits(3), 3),
        (client.semaphore("SET").permits(3), 3),
    ] {
        let _permit = semaphore.try_acquire().await.unwrap();
        let stored = client.semaphore(semaphore.name());
        assert_eq!(counts(&stored).await, (total - 1, 1));
    }
}
