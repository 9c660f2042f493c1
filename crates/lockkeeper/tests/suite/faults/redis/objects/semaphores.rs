//! Semaphores and latches with network faults and dying holders.

use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, LatchEnd, Layout, Lease, LossReason, Semaphore, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};

use crate::fixture::scripts::{acquires, releases};
use crate::fixture::{Bed, SOON, soon, spawn};

/// Returns the available and the held permits. Their sum must equal the configured total.
async fn counts(semaphore: &Semaphore) -> (i64, i64) {
    let available = semaphore.available_permits().await.unwrap();
    (available, semaphore.acquired_permits().await.unwrap())
}

async fn counts_become(semaphore: &Semaphore, wanted: (i64, i64)) {
    wait_until("the counts", SOON, async || {
        let found = counts(semaphore).await;
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

fn bed() -> Bed {
    Bed::new(Layout::Redisson)
}

/// Many names under load, of both kinds. From redisson/redisson#3573.
#[test(wire, multi_thread)]
async fn no_acquire_waits_out_its_limit_while_permits_are_free() {
    const NAMES: usize = 100;
    let bed = bed();
    let keepers = [bed.direct().await, bed.direct().await];
    for name in 0..NAMES {
        keepers[0]
            .semaphore(format!("leased {name}"))
            .try_set_permits(1)
            .await
            .unwrap();
        keepers[0]
            .counting_semaphore(format!("plain {name}"))
            .try_set_permits(1)
            .await
            .unwrap();
    }
    let workers: Vec<_> = (0..50)
        .map(|worker| {
            let keeper = keepers[worker % 2].clone();
            spawn(async move {
                for round in 0..12 {
                    // A few names are hot, so that there is something to wait for.
                    let name = (worker * 7 + round * 13) % if round % 3 == 0 { NAMES } else { 5 };
                    let limit = Duration::from_secs(30);
                    if (worker + round) % 2 == 0 {
                        let permit = keeper.semaphore(format!("leased {name}")).wait(limit).acquire().await?;
                        tokio::task::yield_now().await;
                        permit.unlock().await?;
                    } else {
                        let semaphore = keeper.counting_semaphore(format!("plain {name}")).wait(limit);
                        semaphore.acquire(1).await?;
                        tokio::task::yield_now().await;
                        semaphore.release(1).await?;
                    }
                }
                Ok::<(), Error>(())
            })
        })
        .collect();
    for worker in workers {
        let ended = tokio::time::timeout(6 * SOON, worker).await.expect("nobody hangs");
        assert_eq!(ended.unwrap(), Ok(()));
    }
    for name in 0..NAMES {
        assert_eq!(counts(&keepers[1].semaphore(format!("leased {name}"))).await, (1, 0));
        let plain = keepers[1].counting_semaphore(format!("plain {name}"));
        assert_eq!(plain.available_permits().await, Ok(1));
    }
    bed.nobody_listens().await;
}

/// A release message arrives long after the waiter went back to sleep. From redisson/redisson#3573.
#[test(wire, multi_thread)]
async fn a_late_message_still_wakes_the_waiter() {
    let bed = bed();
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let semaphore = holder.semaphore("late");
    semaphore.try_set_permits(1).await.unwrap();
    let plain = holder.counting_semaphore("late too");
    plain.try_set_permits(1).await.unwrap();
    let permit = semaphore.acquire().await.unwrap();
    plain.acquire(1).await.unwrap();
    let (leased, counted) = (waiter.semaphore("late"), waiter.counting_semaphore("late too"));
    let leased = spawn(async move { leased.acquire().await });
    let counted = spawn(async move { counted.acquire(1).await });
    bed.somebody_listens("redisson_sc:{late}").await;
    bed.somebody_listens("redisson_sc:{late too}").await;
    let slow = bed
        .proxy()
        .on(Matcher::subscribers())
        .delay_replies(Duration::from_millis(300));
    permit.unlock().await.unwrap();
    plain.release(1).await.unwrap();
    drop(soon("the released permit", leased).await.unwrap().unwrap());
    soon("the released number", counted).await.unwrap().unwrap();
    slow.remove();
}

/// A zero wait is one full attempt, however slow the network is. From redisson/redisson#4033.
#[test(wire, multi_thread)]
async fn a_zero_wait_succeeds_on_a_slow_network() {
    let bed = bed();
    let keeper = bed.behind_proxy().await;
    keeper.semaphore("leased").try_set_permits(1).await.unwrap();
    keeper.counting_semaphore("plain").try_set_permits(1).await.unwrap();
    let slow = bed
        .proxy()
        .on(Matcher::scripts())
        .delay_replies(Duration::from_millis(20));
    let zero = Duration::ZERO;
    let permit = keeper.semaphore("leased").wait(zero).acquire().await.unwrap();
    keeper.counting_semaphore("plain").wait(zero).acquire(1).await.unwrap();
    assert_eq!(keeper.latch("open").limit(zero).wait().await, Ok(LatchEnd::Open));
    assert!(slow.times_fired() >= 3);
    let refused = keeper.semaphore("leased").wait(zero).acquire().await;
    assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
}

/// The connection breaks after the server stored the permit, but before the reply. From apache/curator#855.
#[test(wire, multi_thread)]
async fn a_lost_reply_costs_no_permit() {
    let bed = bed();
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let (leased, plain) = (other.semaphore("lost"), other.counting_semaphore("lost too"));
    leased.try_set_permits(2).await.unwrap();
    plain.try_set_permits(2).await.unwrap();
    for _ in 0..10 {
        let lost = bed.proxy().on(acquires("lost")).times(2).swallow_reply_then_reset();
        // The retry uses the same ids and gets the first request's result.
        let permit = soon("the permit", keeper.semaphore("lost").acquire_many(2))
            .await
            .unwrap();
        soon("the number", keeper.counting_semaphore("lost too").acquire(2))
            .await
            .unwrap();
        assert!(lost.times_fired() >= 1);
        lost.remove();
        assert_eq!(counts(&leased).await, (0, 2));
        assert_eq!(plain.available_permits().await, Ok(0));
        assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
        plain.release(2).await.unwrap();
        assert_eq!(counts(&leased).await, (2, 0));
    }
}

/// The caller is cancelled after the server granted the permits. From apache/curator#855.
#[test(wire, multi_thread)]
async fn a_cancelled_acquire_releases_its_permits() {
    let bed = bed();
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let (leased, plain) = (other.semaphore("gone"), other.counting_semaphore("gone too"));
    leased.try_set_permits(2).await.unwrap();
    plain.try_set_permits(2).await.unwrap();
    // Load the scripts.
    leased.acquire().await.unwrap().unlock().await.unwrap();
    plain.acquire(1).await.unwrap();
    plain.release(1).await.unwrap();
    let held_back = bed.proxy().on(acquires("gone")).hold_replies();
    let calls = [
        spawn({
            let semaphore = keeper.semaphore("gone");
            async move { semaphore.acquire_many(2).await.map(drop) }
        }),
        spawn({
            let semaphore = keeper.counting_semaphore("gone too");
            async move { semaphore.acquire(2).await }
        }),
    ];
    counts_become(&leased, (0, 2)).await;
    wait_until("the grant", SOON, async || plain.available_permits().await == Ok(0)).await;
    for call in calls {
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
    }
    counts_become(&leased, (2, 0)).await;
    wait_until("what was taken", SOON, async || {
        plain.available_permits().await == Ok(2)
    })
    .await;
    held_back.release();
    drop(soon("both", leased.acquire_many(2)).await.unwrap());
}

/// Every script runs twice but takes effect once.
#[test(wire, multi_thread)]
async fn a_repeated_request_has_one_effect() {
    let bed = bed();
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let _twice = bed.proxy().on(Matcher::scripts()).repeat_request();
    let leased = keeper.semaphore("twice");
    leased.try_set_permits(3).await.unwrap();
    leased.add_permits(2).await.unwrap();
    let permit = leased.acquire_many(2).await.unwrap();
    assert_eq!(counts(&other.semaphore("twice")).await, (3, 2));
    permit.unlock().await.unwrap();
    assert_eq!(counts(&other.semaphore("twice")).await, (5, 0));
    let plain = keeper.counting_semaphore("twice too");
    plain.try_set_permits(5).await.unwrap();
    plain.acquire(3).await.unwrap();
    plain.release(1).await.unwrap();
    assert_eq!(other.counting_semaphore("twice too").available_permits().await, Ok(3));
    let latch = keeper.latch("twice latch");
    latch.try_set_count(3).await.unwrap();
    assert_eq!(latch.count_down().await, Ok(2));
    assert_eq!(other.latch("twice latch").count().await, Ok(2));
}

/// A count-down whose answer is lost counts once.
#[test(wire, multi_thread)]
async fn a_lost_reply_counts_down_once() {
    let bed = bed();
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    other.latch("lost").try_set_count(30).await.unwrap();
    for left in (20..30).rev() {
        let lost = bed
            .proxy()
            .on(Matcher::scripts().containing("lost"))
            .times(1)
            .swallow_reply_then_reset();
        assert_eq!(soon("the count", keeper.latch("lost").count_down()).await, Ok(left));
        lost.fired().await;
        assert_eq!(other.latch("lost").count().await, Ok(left));
    }
}

/// The permits of dead holders become available when their leases expire. From redisson/redisson#4462.
#[test(wire, multi_thread)]
async fn permits_of_dead_holders_return_within_a_lease() {
    let bed = bed();
    let other = bed.direct().await;
    let semaphore = other.semaphore("dead");
    semaphore.try_set_permits(3).await.unwrap();
    let lease = Lease::renewed(Duration::from_millis(1500));
    let mut permits = Vec::new();
    for _ in 0..3 {
        let keeper = bed.behind_proxy().await;
        permits.push(keeper.semaphore("dead").lease(lease).acquire().await.unwrap());
    }
    assert_eq!(counts(&semaphore).await, (0, 3));
    let hole = bed.proxy().on(Matcher::any()).black_hole();
    let died = Instant::now();
    let all = soon("all permits", semaphore.acquire_many(3)).await.unwrap();
    assert!(
        died.elapsed() <= Duration::from_millis(1500 + 500),
        "{:?}",
        died.elapsed()
    );
    for permit in &permits {
        assert!(
            matches!(permit.state(), HoldState::Lost(LossReason::RenewalFailed(_))),
            "each knew before"
        );
    }
    // Late releases from the former holders change nothing.
    hole.remove();
    bed.proxy().reset_all();
    drop(permits);
    wait_until("their releases", SOON, async || {
        bed.proxy()
            .log()
            .iter()
            .filter(|request| crate::fixture::scripts::is_release(request) && request.contains("dead"))
            .count()
            >= 3
    })
    .await;
    assert_eq!(counts(&semaphore).await, (0, 3));
    assert_eq!(all.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(counts(&semaphore).await, (3, 0));
}

/// A release whose reply is lost is retried, and returns the permits only once. From apache/curator#855.
#[test(wire, multi_thread)]
async fn a_lost_release_takes_effect_once() {
    let bed = bed();
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let semaphore = other.semaphore("release");
    semaphore.try_set_permits(2).await.unwrap();
    for cut in [true, false] {
        let permit = keeper.semaphore("release").acquire_many(2).await.unwrap();
        let faults = bed.proxy().on(releases("release")).times(1);
        let lost = if cut {
            faults.cut_after_request()
        } else {
            faults.swallow_reply_then_reset()
        };
        let reported = soon("the release", permit.unlock()).await;
        assert!(
            matches!(reported, Ok(Unlocked::Freed | Unlocked::Ended)),
            "{reported:?}"
        );
        lost.fired().await;
        counts_become(&semaphore, (2, 0)).await;
    }
}

/// Objects that are used once with a TTL leave no permanent keys. From redisson/redisson#4100.
#[test(wire, multi_thread)]
async fn names_used_once_leave_only_keys_that_end() {
    let bed = bed();
    let keeper = bed.direct().await;
    let lease = Lease::fixed(Duration::from_millis(100));
    let mut kept = Vec::new();
    for name in 0..200 {
        let semaphore = keeper.semaphore(format!("once {name}")).lease(lease);
        semaphore
            .try_set_permits_for(2, Duration::from_millis(800))
            .await
            .unwrap();
        // Never released, as if the process had died.
        kept.push(semaphore.acquire().await.unwrap());
        let latch = keeper.latch(format!("latch {name}"));
        latch.try_set_count(1).await.unwrap();
        latch.count_down().await.unwrap();
    }
    bed.every_key_ends().await;
    wait_until("the end of all semaphores", SOON, async || {
        let keys = bed.server().keys().await;
        let left: Vec<_> = keys
            .into_iter()
            .filter(|key| key.contains("once ") && !key.starts_with("lockkeeper_result:"))
            .collect();
        if left.is_empty() { Ok(()) } else { Err(left.len()) }
    })
    .await;
    drop(kept);
}
