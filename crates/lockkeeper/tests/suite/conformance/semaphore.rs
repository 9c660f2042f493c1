//! The semaphore whose permits are leased.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, ObjectKind, Semaphore, Unlocked};
use lockkeeper_testkit::assert_invalid;

use super::{Stage, on_both_engines, on_every_topology};
use crate::fixture::{ALL_ROUNDS, SOON, soon, spawn, until};

on_both_engines!(
    #![needs(OtherObjects)]
    without_permits_there_are_none,
    permits_are_set_once_and_changed_any_time,
    lowering_below_the_held_count_makes_availability_negative,
    ids_are_redissons_and_counts_agree,
    several_are_taken_together_or_not_at_all,
    invalid_numbers_are_refused_before_anything_is_sent,
    a_release_wakes_a_waiter,
    one_release_wakes_every_waiter_that_can_go,
    a_waiter_for_many_permits_is_not_overtaken,
    concurrent_requests_for_several_permits_are_all_granted,
    permits_that_end_are_available_again,
    a_waiter_needs_no_message_when_a_permit_ends,
    an_expired_permit_is_reported_and_released_once,
    renewed_permits_outlive_their_lease_and_extended_ones_too,
    no_more_are_held_than_there_are,
    one_permit_loses_no_update,
    draining_takes_what_is_available,
    a_removed_semaphore_costs_its_holders_their_permits,
    a_semaphore_with_a_ttl_leaves_nothing,
    a_dropped_wait_leaves_nothing,
    a_name_of_another_kind_is_refused,
    closing_releases_permits,
    inspection_reports_permits_and_holders,
);
on_every_topology!(
    several_are_taken_together_or_not_at_all,
    a_release_wakes_a_waiter,
    renewed_permits_outlive_their_lease_and_extended_ones_too
);

/// Returns the available, held and total permits.
async fn counts(semaphore: &Semaphore) -> (i64, i64, i64) {
    (
        semaphore.available_permits().await.unwrap(),
        semaphore.acquired_permits().await.unwrap(),
        semaphore.total_permits().await.unwrap(),
    )
}

async fn with_permits(keeper: &Keeper, name: &str, permits: u32) -> Semaphore {
    let semaphore = keeper.semaphore(name);
    assert_eq!(semaphore.try_set_permits(permits).await, Ok(true));
    semaphore
}

async fn counts_become(semaphore: &Semaphore, wanted: (i64, i64, i64)) {
    until("the counts", async || {
        let found = counts(semaphore).await;
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

async fn without_permits_there_are_none(stage: Stage) {
    let semaphore = stage.keeper().await.semaphore("unset");
    assert_eq!(counts(&semaphore).await, (0, 0, 0));
    assert!(matches!(
        semaphore.try_acquire().await,
        Err(Error::Busy { time_left: None, .. })
    ));
    let waited = semaphore.clone().wait(Duration::from_millis(100)).acquire().await;
    assert!(matches!(waited, Err(Error::TimedOut { .. })), "{waited:?}");
    // A waiter continues once permits are set.
    let waiting = spawn({
        let semaphore = semaphore.clone();
        async move { semaphore.acquire().await }
    });
    tokio::task::yield_now().await;
    stage
        .keeper()
        .await
        .semaphore("unset")
        .try_set_permits(1)
        .await
        .unwrap();
    drop(soon("the first permit", waiting).await.unwrap().unwrap());
}

async fn permits_are_set_once_and_changed_any_time(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "set", 10).await;
    assert_eq!(semaphore.try_set_permits(15).await, Ok(false));
    for (more, wanted) in [(5, 15), (-10, 5), (-10, -5), (15, 10)] {
        semaphore.add_permits(more).await.unwrap();
        assert_eq!(counts(&semaphore).await, (wanted, 0, wanted));
    }
    for wanted in [20, 20, 3] {
        semaphore.set_permits(wanted).await.unwrap();
        assert_eq!(counts(&semaphore).await, (wanted.into(), 0, wanted.into()));
    }
    let other = keeper.semaphore("set by set");
    other.set_permits(2).await.unwrap();
    assert_eq!(counts(&other).await, (2, 0, 2));
    let third = keeper.semaphore("set by add");
    third.add_permits(2).await.unwrap();
    assert_eq!(counts(&third).await, (2, 0, 2));
}

async fn lowering_below_the_held_count_makes_availability_negative(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "lowered", 5).await;
    let permit = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(counts(&semaphore).await, (2, 3, 5));
    semaphore.set_permits(1).await.unwrap();
    assert_eq!(counts(&semaphore).await, (-2, 3, 1));
    assert!(matches!(semaphore.try_acquire().await, Err(Error::Busy { .. })));
    semaphore.set_permits(4).await.unwrap();
    assert_eq!(counts(&semaphore).await, (1, 3, 4));
    assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(counts(&semaphore).await, (4, 0, 4));
}

async fn ids_are_redissons_and_counts_agree(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let (here, there) = (with_permits(&first, "ids", 10).await, second.semaphore("ids"));
    let (one, six) = (here.acquire().await.unwrap(), there.acquire_many(6).await.unwrap());
    assert_eq!((one.num_permits(), six.num_permits()), (1, 6));
    let ids: BTreeSet<_> = one.ids().chain(six.ids()).collect();
    assert_eq!(ids.len(), 7, "every permit has an id of its own");
    for id in ids {
        assert!(
            id.len() == 32 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')),
            "{id}"
        );
    }
    assert_eq!(counts(&here).await, (3, 7, 10));
    assert_eq!(six.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(one.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(counts(&there).await, (10, 0, 10));
}

async fn several_are_taken_together_or_not_at_all(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "several", 10).await;
    let four = semaphore.try_acquire_many(4).await.unwrap();
    let five = semaphore.try_acquire_many(5).await.unwrap();
    assert_eq!(counts(&semaphore).await, (1, 9, 10));
    assert!(matches!(semaphore.try_acquire_many(2).await, Err(Error::Busy { .. })));
    assert_eq!(
        counts(&semaphore).await,
        (1, 9, 10),
        "nothing is taken by a refused call"
    );
    drop((four, five));
    counts_become(&semaphore, (10, 0, 10)).await;
}

async fn invalid_numbers_are_refused_before_anything_is_sent(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = keeper.semaphore("numbers");
    let before = keeper.round_trips();
    assert_invalid(semaphore.acquire_many(0).await, "at least one permit");
    assert_invalid(
        semaphore.try_acquire_many(1001).await,
        "1001 permits are too many, at most 1000",
    );
    assert_invalid(semaphore.try_set_permits(u32::MAX).await, "permits are too many");
    for ttl in [Duration::ZERO, Duration::from_micros(900), Duration::MAX] {
        assert_invalid(semaphore.try_set_permits_for(1, ttl).await, "the time to live");
    }
    assert!(matches!(
        semaphore.clone().lease(Lease::fixed(Duration::ZERO)).acquire().await,
        Err(Error::Invalid { what: "lease", .. })
    ));
    assert!(matches!(
        keeper.semaphore("a}b").acquire().await,
        Err(Error::Invalid { what: "name", .. })
    ));
    assert_eq!(keeper.round_trips(), before);
    assert_eq!(semaphore.try_set_permits(i32::MAX.cast_unsigned()).await, Ok(true));
    let most = semaphore.acquire_many(1000).await.unwrap();
    assert_eq!(semaphore.acquired_permits().await, Ok(1000));
    assert_eq!(most.unlock().await, Ok(Unlocked::Freed));
}

async fn a_release_wakes_a_waiter(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let here = with_permits(&first, "woken", 1).await;
    for other in [first.semaphore("woken"), second.semaphore("woken")] {
        let permit = here.acquire().await.unwrap();
        assert!(matches!(
            other.try_acquire().await,
            Err(Error::Busy { time_left, .. }) if time_left.is_some() != stage.has_sessions()
        ));
        let waiting = spawn(async move { other.acquire().await });
        tokio::task::yield_now().await;
        assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
        soon("the released permit", waiting)
            .await
            .unwrap()
            .unwrap()
            .unlock()
            .await
            .unwrap();
    }
}

async fn one_release_wakes_every_waiter_that_can_go(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let here = with_permits(&first, "herd", 6).await;
    let all = here.acquire_many(6).await.unwrap();
    let before = [&first, &second].map(Keeper::round_trips);
    let begun = Arc::new(AtomicI64::new(0));
    let waits: Vec<_> = (0..6)
        .map(|number| {
            let semaphore = if number % 2 == 0 { &first } else { &second }.semaphore("herd");
            let begun = Arc::clone(&begun);
            spawn(async move {
                begun.fetch_add(1, Ordering::SeqCst);
                semaphore.acquire().await
            })
        })
        .collect();
    // Each keeper was refused, and retried after subscribing.
    until("all to wait", async || {
        let asked = [&first, &second].map(Keeper::round_trips);
        let sleeps = begun.load(Ordering::SeqCst) == 6 && (0..2).all(|keeper| asked[keeper] >= before[keeper] + 2);
        if sleeps { Ok(()) } else { Err(asked) }
    })
    .await;
    assert_eq!(all.unlock().await, Ok(Unlocked::Freed));
    let mut permits = Vec::new();
    for wait in waits {
        permits.push(soon("a waiter", wait).await.unwrap().unwrap());
    }
    assert_eq!(counts(&here).await, (0, 6, 6));
}

/// Two permits are rarely free at once, unless callers for one permit queue behind the caller for two.
async fn a_waiter_for_many_permits_is_not_overtaken(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "many", 2).await;
    let enough = Arc::new(AtomicBool::new(false));
    let greedy: Vec<_> = (0..6)
        .map(|_| {
            let (semaphore, enough) = (semaphore.clone(), Arc::clone(&enough));
            spawn(async move {
                while !enough.load(Ordering::SeqCst) {
                    let permit = semaphore.acquire().await.unwrap();
                    tokio::task::yield_now().await;
                    permit.unlock().await.unwrap();
                }
            })
        })
        .collect();
    for _ in 0..5 {
        let both = soon("both permits", semaphore.acquire_many(2)).await.unwrap();
        assert_eq!(both.num_permits(), 2);
        both.unlock().await.unwrap();
    }
    enough.store(true, Ordering::SeqCst);
    for task in greedy {
        soon("a greedy one", task).await.unwrap();
    }
}

async fn concurrent_requests_for_several_permits_are_all_granted(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    drop(with_permits(&first, "wants", 2).await);
    let wants = [(&first, 2), (&second, 2), (&first, 1), (&second, 2), (&first, 1)];
    let tasks: Vec<_> = wants
        .map(|(keeper, permits)| {
            let semaphore = keeper.semaphore("wants").wait(SOON);
            spawn(async move {
                let permit = semaphore.acquire_many(permits).await?;
                tokio::task::yield_now().await;
                permit.unlock().await
            })
        })
        .into_iter()
        .collect();
    for task in tasks {
        assert_eq!(soon("a want", task).await.unwrap(), Ok(Unlocked::Freed));
    }
    assert_eq!(counts(&first.semaphore("wants")).await, (2, 0, 2));
}

async fn permits_that_end_are_available_again(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "ending", 8).await;
    let short = semaphore.clone().lease(Lease::fixed(stage.ms(500)));
    let kept = semaphore.acquire_many(3).await.unwrap();
    let ending = [short.acquire().await.unwrap(), short.acquire_many(2).await.unwrap()];
    assert_eq!(counts(&semaphore).await, (2, 6, 8));
    counts_become(&semaphore, (5, 3, 8)).await;
    for permit in &ending {
        assert!(matches!(permit.state(), HoldState::Lost(LossReason::DeadlinePassed)));
    }
    let more = semaphore.try_acquire_many(5).await.expect("what ended is available");
    assert_eq!(counts(&semaphore).await, (0, 8, 8));
    drop(ending);
    assert_eq!(more.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(kept.unlock().await, Ok(Unlocked::Freed));
    counts_become(&semaphore, (8, 0, 8)).await;
}

async fn a_waiter_needs_no_message_when_a_permit_ends(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let semaphore = with_permits(&first, "silent end", 1).await;
    let ending = semaphore
        .clone()
        .lease(Lease::fixed(stage.ms(200)))
        .acquire()
        .await
        .unwrap();
    let permit = soon("the ended permit", second.semaphore("silent end").acquire())
        .await
        .unwrap();
    assert!(matches!(
        ending.unlock().await,
        Err(Error::Lost(LossReason::DeadlinePassed))
    ));
    assert_eq!(
        counts(&semaphore).await,
        (0, 1, 1),
        "the permit of another is left alone"
    );
    assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
}

async fn an_expired_permit_is_reported_and_released_once(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "once", 3).await;
    let ending = semaphore
        .clone()
        .lease(Lease::fixed(stage.ms(200)))
        .acquire_many(2)
        .await
        .unwrap();
    counts_become(&semaphore, (3, 0, 3)).await;
    let reported = ending.unlock().await;
    assert!(matches!(reported, Err(Error::Lost(_))), "{reported:?}");
    // The clean-up must not raise the number of permits above the total.
    let kept = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(counts(&semaphore).await, (0, 3, 3));
    assert_eq!(kept.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(counts(&semaphore).await, (3, 0, 3));
}

async fn renewed_permits_outlive_their_lease_and_extended_ones_too(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "renewed", 3).await;
    let renewed = semaphore.clone().lease(Lease::renewed(stage.ms(300)));
    let renewed = renewed.acquire_many(2).await.unwrap();
    let extended = semaphore
        .clone()
        .lease(Lease::fixed(stage.ms(300)))
        .acquire()
        .await
        .unwrap();
    extended.extend(Duration::from_secs(60)).await.unwrap();
    assert!(extended.remaining() > Duration::from_secs(50));
    tokio::time::sleep(stage.ms(900)).await;
    assert!(!matches!(renewed.state(), HoldState::Lost(_)));
    assert_eq!(counts(&semaphore).await, (0, 3, 3));
    assert_eq!(renewed.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(extended.unlock().await, Ok(Unlocked::Freed));
}

async fn no_more_are_held_than_there_are(stage: Stage) {
    const PERMITS: u32 = 4;
    let keepers = [stage.keeper().await, stage.keeper().await];
    let semaphore = with_permits(&keepers[0], "limit", PERMITS).await;
    let inside = Arc::new(AtomicI64::new(0));
    let tasks: Vec<_> = (0..16_u32)
        .map(|number| {
            let semaphore = keepers[number as usize % 2].semaphore("limit");
            let inside = Arc::clone(&inside);
            spawn(async move {
                for round in 0..10 {
                    let wanted = 1 + (number + round) % 3;
                    let permit = semaphore.acquire_many(wanted).await.unwrap();
                    let now = inside.fetch_add(wanted.into(), Ordering::SeqCst) + i64::from(wanted);
                    assert!(now <= i64::from(PERMITS), "{now} at once");
                    tokio::task::yield_now().await;
                    inside.fetch_sub(wanted.into(), Ordering::SeqCst);
                    permit.unlock().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }
    assert_eq!(counts(&semaphore).await, (4, 0, 4));
}

async fn one_permit_loses_no_update(stage: Stage) {
    let keepers = [stage.keeper().await, stage.keeper().await];
    drop(with_permits(&keepers[0], "counter", 1).await);
    let counter = Arc::new(AtomicI64::new(0));
    let tasks: Vec<_> = (0..20)
        .map(|number| {
            let semaphore = keepers[number % 2].semaphore("counter");
            let counter = Arc::clone(&counter);
            spawn(async move {
                for _ in 0..10 {
                    let permit = semaphore.acquire().await.unwrap();
                    // Yield between the read and the write to provoke a lost update.
                    let read = counter.load(Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    counter.store(read + 1, Ordering::SeqCst);
                    permit.unlock().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        tokio::time::timeout(ALL_ROUNDS, task)
            .await
            .expect("nobody starves")
            .unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), 200);
}

async fn draining_takes_what_is_available(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = keeper.semaphore("drained");
    assert_eq!(semaphore.drain_permits().await, Ok(0));
    semaphore.try_set_permits(10).await.unwrap();
    let permit = semaphore.acquire_many(3).await.unwrap();
    assert_eq!(semaphore.drain_permits().await, Ok(7));
    assert_eq!(semaphore.drain_permits().await, Ok(0));
    assert_eq!(counts(&semaphore).await, (0, 3, 3));
    assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(counts(&semaphore).await, (3, 0, 3));
    semaphore.add_permits(-5).await.unwrap();
    assert_eq!(
        semaphore.drain_permits().await,
        Ok(0),
        "less than none is left as it is"
    );
    assert_eq!(counts(&semaphore).await, (-2, 0, -2));
}

async fn a_removed_semaphore_costs_its_holders_their_permits(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "removed", 3).await;
    let lease = Lease::renewed(stage.ms(600));
    let renewed = semaphore.clone().lease(lease).acquire().await.unwrap();
    let held = semaphore.acquire().await.unwrap();
    assert_eq!(semaphore.remove().await, Ok(true));
    assert_eq!(semaphore.remove().await, Ok(false));
    assert_eq!(soon("the loss", renewed.lost()).await, LossReason::GoneOnServer);
    stage.check_gone(&held.unlock().await.unwrap_err());
    drop(renewed);
    // Releasing permits does not recreate a removed semaphore.
    assert_eq!(counts(&semaphore).await, (0, 0, 0));
    assert_eq!(semaphore.try_set_permits(2).await, Ok(true));
    assert_eq!(counts(&semaphore).await, (2, 0, 2));
}

async fn a_semaphore_with_a_ttl_leaves_nothing(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = keeper.semaphore("brief");
    let ttl = stage.ms(400);
    assert_eq!(semaphore.try_set_permits_for(2, ttl).await, Ok(true));
    assert_eq!(semaphore.try_set_permits_for(2, ttl).await, Ok(false));
    let permit = semaphore.acquire().await.unwrap();
    assert_eq!(counts(&semaphore).await, (1, 1, 2));
    counts_become(&semaphore, (0, 0, 0)).await;
    stage.check_gone(&permit.unlock().await.unwrap_err());
    assert_eq!(keeper.inspect("brief").await.unwrap().kind, None);
}

/// From hexcowboy/rslock#30.
async fn a_dropped_wait_leaves_nothing(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let semaphore = with_permits(&first, "dropped", 1).await;
    let other = second.semaphore("dropped");
    for polls in 0..12 {
        let permit = semaphore.acquire().await.unwrap();
        let mut wait = Box::pin(other.acquire());
        for _ in 0..polls {
            assert!(poll_immediate(&mut wait).await.is_none(), "it is held");
            tokio::task::yield_now().await;
        }
        // The grant may be in flight when the wait is dropped.
        permit.unlock().await.unwrap();
        drop(wait);
        counts_become(&semaphore, (1, 0, 1)).await;
    }
}

/// From redisson/redisson#4023.
async fn a_name_of_another_kind_is_refused(stage: Stage) {
    let keeper = stage.keeper().await;
    let guard = keeper.mutex("other").lock().await.unwrap();
    let semaphore = keeper.semaphore("other");
    for refused in [
        semaphore.acquire().await.map(drop),
        semaphore.try_acquire().await.map(drop),
        semaphore.try_set_permits(1).await.map(drop),
        semaphore.set_permits(1).await,
        semaphore.add_permits(1).await,
        semaphore.drain_permits().await.map(drop),
        semaphore.total_permits().await.map(drop),
        semaphore.remove().await.map(drop),
    ] {
        assert!(
            matches!(&refused, Err(Error::WrongKind { wanted: ObjectKind::Semaphore, found, .. }) if *found == stage.kind_of_mutex()),
            "{refused:?}"
        );
    }
    guard.unlock().await.expect("the lock is as it was");
    let semaphore = with_permits(&keeper, "other", 2).await;
    let permit = semaphore.acquire().await.unwrap();
    for refused in [
        keeper.mutex("other").try_lock().await.map(drop),
        keeper.counting_semaphore("other").try_acquire(1).await,
        keeper.counting_semaphore("other").release(1).await,
    ] {
        let is_unsupported = stage.has_sessions() && matches!(refused, Err(Error::Unsupported { .. }));
        assert!(
            is_unsupported || matches!(refused, Err(Error::WrongKind { .. })),
            "{refused:?}"
        );
    }
    assert_eq!(counts(&semaphore).await, (1, 1, 2));
    assert_eq!(permit.unlock().await, Ok(Unlocked::Freed));
}

async fn closing_releases_permits(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let semaphore = with_permits(&second, "closing", 3).await;
    let permit = first.semaphore("closing").acquire_many(2).await.unwrap();
    let report = first.close().await;
    assert_eq!((report.freed.len(), report.unconfirmed.len()), (1, 0));
    assert!(matches!(permit.state(), HoldState::Lost(LossReason::KeeperClosed)));
    assert_eq!(counts(&semaphore).await, (3, 0, 3));
}

async fn inspection_reports_permits_and_holders(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = with_permits(&keeper, "told", 5).await;
    let found = keeper.inspect("told").await.unwrap();
    assert_eq!((found.kind, found.is_held()), (Some(ObjectKind::Semaphore), false));
    let permit = semaphore.acquire_many(2).await.unwrap();
    let found = keeper.inspect("told").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Semaphore));
    assert_eq!((found.counts["available"], found.counts["acquired"]), (3, 2));
    let holders: BTreeSet<_> = found.holders.iter().map(|holder| holder.owner.as_str()).collect();
    assert_eq!(holders, permit.ids().collect());
    for holder in &found.holders {
        stage.check_ttl(holder.time_left, Duration::from_secs(20)..=Duration::from_secs(30));
    }
    drop(permit);
}
