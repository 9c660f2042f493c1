//! Renewal survives faults, stops with the hold, touches no other hold, and never re-acquires a lock.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, LossReason, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::proxy::Request;
use lockkeeper_testkit::{Matcher, boot_time_ns, wait_until};
use redis::cmd;

use crate::fixture::scripts::{is_acquire, is_renewal};
use crate::fixture::{Bed, LAYOUTS, SOON, ms, soon, spawn};

pub(super) const LEASE: Duration = ms(1500);

pub(super) fn is_lost(guard: &MutexGuard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}

/// Asserts for `span` that the guard stays held and `other` cannot acquire.
async fn stays_held(guard: &MutexGuard, other: &Mutex, span: Duration) {
    let started = Instant::now();
    while started.elapsed() < span {
        let attempt = other.try_lock().await;
        assert!(matches!(attempt, Err(Error::Busy { .. })), "{attempt:?}");
        assert!(!is_lost(guard), "{guard:?} after {:?}", started.elapsed());
        tokio::time::sleep(ms(20)).await;
    }
}

/// From redisson/redisson#775.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_stalled_renewal_is_repeated_within_the_lease(layout: Layout) {
    let bed = Bed::new(layout);
    let other = bed.mutex(&bed.direct().await, "stalled");
    let keeper = bed.far_keeper(ms(150)).await;
    let guard = bed
        .mutex(&keeper, "stalled")
        .lease(Lease::renewed(LEASE))
        .lock()
        .await
        .unwrap();
    let stall = bed.proxy().on(Matcher::command("EVALSHA").when(is_renewal)).hold();
    stall.fired().await;
    // Longer than the response limit: this renewal fails.
    stays_held(&guard, &other, ms(300)).await;
    stall.release();
    stays_held(&guard, &other, LEASE * 2).await;
    assert!(bed.renewals_of(guard.owner()).len() >= 4, "renewal goes on");
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

/// From redisson/redisson#775.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_black_hole_within_the_lease_does_not_end_the_hold(layout: Layout) {
    let bed = Bed::new(layout);
    let other = bed.mutex(&bed.direct().await, "hole");
    let keeper = bed.far_keeper(ms(100)).await;
    let guard = bed
        .mutex(&keeper, "hole")
        .lease(Lease::renewed(LEASE))
        .lock()
        .await
        .unwrap();
    let hole = bed.proxy().on(Matcher::any()).black_hole();
    hole.fired().await;
    let before = guard.remaining();
    // Several times the response limit, and the old connection never comes back.
    stays_held(&guard, &other, ms(350)).await;
    assert!(guard.remaining() < before, "nothing came through");
    hole.remove();
    stays_held(&guard, &other, LEASE * 2).await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

/// Returns the owner id and the time of the release.
async fn hold_and_release(bed: &Bed, keeper: &Keeper, lease: Duration, round: u32) -> (String, Instant) {
    let mutex = bed
        .mutex(keeper, &format!("short:{round}"))
        .lease(Lease::renewed(lease));
    let scope = lockkeeper::Scope::new();
    let guard = scope.lock(&mutex).await.unwrap();
    let owner = guard.owner().to_owned();
    if round.is_multiple_of(2) {
        // Some rounds release after renewal has started, the others right after the grant.
        wait_until("a renewal", SOON, async || !bed.renewals_of(&owner).is_empty()).await;
    }
    match round % 3 {
        0 => assert_eq!(guard.unlock().await, Ok(Unlocked::Freed)),
        1 => drop(guard),
        _ => {
            let inner = scope.lock(&mutex).await.unwrap();
            assert_eq!(guard.unlock().await, Ok(Unlocked::StillHeld));
            assert_eq!(inner.unlock().await, Ok(Unlocked::Freed));
        }
    }
    (owner, Instant::now())
}

/// From redisson/redisson#7272.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_released_lock_is_never_renewed(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    let lease = ms(900);
    let owners = join_all((0..12).map(|round| hold_and_release(&bed, &keeper, lease, round))).await;
    bed.nothing_left().await;
    tokio::time::sleep(lease).await;
    for (owner, given_up) in owners {
        // Tolerate a renewal that was in flight. A new one would follow a third of the lease later.
        let late = |request: &Arc<Request>| request.at > given_up + lease / 6;
        assert!(!bed.renewals_of(&owner).iter().any(late), "renewed after its release");
    }
    assert!(bed.lock_keys().await.is_empty());
}

#[test(multi_thread, wire = LAYOUTS)]
async fn nothing_is_renewed_after_many_fast_cycles(layout: Layout) {
    let bed = Bed::recorded(layout);
    let builder = Keeper::builder().local_handoff(false);
    let keeper = builder.connect(&bed.proxy().url()).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0_u64..8 {
        // Renewed every 30 ms. A grant counts only if it arrives within the lease, also on a busy machine.
        let mutex = bed
            .mutex(&keeper, &format!("fast:{task}"))
            .lease(Lease::renewed(ms(90)))
            .margin(ms(2));
        tasks.spawn(async move {
            for round in 0..150 {
                let guard = soon("the next cycle", mutex.lock()).await.unwrap();
                if round % 3 == 0 {
                    tokio::time::sleep(ms((task + round) % 9 * 6)).await;
                }
                if round % 2 == 0 {
                    drop(guard.unlock().await);
                } else {
                    drop(guard);
                }
            }
        });
    }
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    bed.nothing_left().await;
    assert!(
        bed.proxy().log().iter().any(|request| is_renewal(request)),
        "some holds were renewed"
    );
    bed.proxy().clear_log();
    // Sixty times the time between two renewals.
    tokio::time::sleep(ms(1_800)).await;
    let log = bed.proxy().log();
    assert!(
        !log.iter().any(|request| is_renewal(request)),
        "a renewal without a hold goes on"
    );
    key_ttls_follow_their_holds(&bed);
}

/// Asserts from the append-only file that no TTL changes between a release and the next grant.
fn key_ttls_follow_their_holds(bed: &Bed) {
    let mut held: HashMap<String, bool> = HashMap::new();
    let mut grants = 0;
    for command in bed.server().append_only_commands().unwrap() {
        for key in command.iter().filter(|key| key.starts_with("fast:")).cloned() {
            match command[0].to_ascii_uppercase().as_str() {
                "HSET" | "SET" | "MSET" => {
                    grants += 1;
                    assert_ne!(held.insert(key, true), Some(true), "granted while held");
                }
                "HDEL" | "DEL" | "UNLINK" => {
                    held.insert(key, false);
                }
                "PEXPIREAT" | "PEXPIRE" => assert_eq!(held.get(&key), Some(&true), "{command:?} without a hold"),
                other => panic!("{other} on a lock"),
            }
        }
    }
    assert!(grants >= 1200, "{grants}");
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_deleted_key_is_reported_and_never_made_again(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    let mutex = bed.mutex(&keeper, "deleted").lease(Lease::renewed(ms(600)));
    let guard = mutex.lock().await.unwrap();
    wait_until("a renewal", SOON, async || !bed.renewals_of(guard.owner()).is_empty()).await;
    let _: () = bed.ask(cmd("DEL").arg("deleted")).await;
    let started = Instant::now();
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    assert!(started.elapsed() < ms(600), "by the next renewal");
    assert_eq!(guard.state(), HoldState::Lost(LossReason::GoneOnServer));
    assert_eq!(guard.extend(ms(600)).await, Err(Error::Lost(LossReason::GoneOnServer)));
    bed.proxy().clear_log();
    let watched = Instant::now();
    while watched.elapsed() < ms(900) {
        assert!(!bed.is_locked("deleted").await, "a renewal made it again");
        tokio::time::sleep(ms(20)).await;
    }
    assert!(bed.renewals_of(guard.owner()).is_empty(), "a lost hold is not renewed");
    assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    drop(soon("the lock anew", mutex.lock()).await.unwrap());
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_far_too_long_ttl_is_cut_by_the_next_renewal(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.direct().await;
    let guard = bed
        .mutex(&keeper, "stepped")
        .lease(Lease::renewed(LEASE))
        .lock()
        .await
        .unwrap();
    // A backward step of the server's clock has the same effect as a longer TTL.
    let far = async || bed.ask::<()>(cmd("PEXPIRE").arg(&["stepped", "3600000"])).await;
    let cut_to = async |longest: i64| {
        wait_until("a capped TTL", SOON, async || {
            let left = bed.ttl("stepped").await;
            if (1..=longest).contains(&left) {
                Ok(())
            } else {
                Err(left)
            }
        })
        .await;
    };
    far().await;
    cut_to(1500).await;
    guard.extend(Duration::from_secs(5)).await.unwrap();
    far().await;
    cut_to(5000).await;
    assert!(bed.ttl("stepped").await > 1500, "to the longest that was asked for");
    assert!(!is_lost(&guard));

    // A waiter does not sleep for the hour that a dead holder's key seems to have.
    let builder = Keeper::builder().recheck(ms(200));
    let waiter = bed.mutex(&builder.connect(&bed.server().url()).await.unwrap(), "stepped");
    drop(guard);
    match layout {
        Layout::Plain => {
            bed.ask::<()>(cmd("SET").arg(&["stepped", "dead", "PX", "3600000"]))
                .await;
        }
        _ => {
            bed.ask::<()>(cmd("HSET").arg(&["stepped", "dead", "1"])).await;
            far().await;
        }
    }
    let waiting = spawn(async move { waiter.lock().await });
    wait_until("a subscriber", SOON, async || {
        !bed.server().pubsub_channels().await.is_empty()
    })
    .await;
    let _: () = bed.ask(cmd("DEL").arg("stepped")).await;
    let freed = Instant::now();
    drop(soon("the waiter", waiting).await.unwrap().unwrap());
    assert!(freed.elapsed() < Duration::from_secs(3), "{:?}", freed.elapsed());
}

/// From hashicorp/consul#18271.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_disconnected_holder_notices_the_loss_before_the_next_grant(layout: Layout) {
    let bed = Bed::new(layout);
    let other = bed.mutex(&bed.direct().await, "cut");
    let keeper = bed.far_keeper(ms(300)).await;
    let lease = Lease::renewed(Duration::from_secs(3));
    let mutex = bed.mutex(&keeper, "cut").lease(lease);
    let guard = mutex.lock().await.unwrap();
    let hole = bed.proxy().on(Matcher::any()).black_hole();
    let lost = guard.lost();
    let reported = spawn(async move { (lost.await, boot_time_ns()) });
    let next = soon("the next holder", other.lock()).await.unwrap();
    let granted = boot_time_ns();
    assert!(matches!(guard.state(), HoldState::Lost(LossReason::RenewalFailed(_))));
    let (reason, reported) = soon("the loss", reported).await.unwrap();
    assert!(matches!(reason, LossReason::RenewalFailed(_)));
    assert!(
        reported <= granted,
        "reported {} ms late",
        (reported - granted) / 1_000_000
    );
    assert!(hole.times_fired() > 0);
    assert!(matches!(
        guard.unlock().await,
        Err(Error::Lost(LossReason::RenewalFailed(_)))
    ));
    hole.remove();
    assert_eq!(next.unlock().await, Ok(Unlocked::Freed));
    let again = soon("the same handle after healing", mutex.lock()).await.unwrap();
    assert_eq!(again.state(), HoldState::Held);
}

/// From mike-marcacci/node-redlock#103.
#[test(multi_thread, wire = LAYOUTS)]
async fn one_guard_is_extended_any_number_of_times(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    let mutex = bed.mutex(&keeper, "extended");
    let guard = mutex.lease(Lease::fixed(Duration::from_secs(5))).lock().await.unwrap();
    let (owner, token) = (guard.owner().to_owned(), guard.token());
    let mut last = guard.remaining();
    for round in 1..=40 {
        guard.extend(Duration::from_secs(5 + round)).await.unwrap();
        assert!(guard.remaining() > last, "{last:?}");
        last = guard.remaining();
    }
    assert!(bed.ttl("extended").await > 44_000);
    assert_eq!((guard.owner(), guard.token()), (owner.as_str(), token));
    assert_eq!(bed.holder("extended").await.as_deref(), Some(owner.as_str()));
    let log = bed.proxy().log();
    let acquires = || log.iter().filter(|request| is_acquire(request));
    assert!(
        acquires().count() > 0 && acquires().all(|request| request.contains(&owner)),
        "taken once"
    );
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

/// Code that blocks the only thread of a runtime does not stop renewal, which has a thread of its own.
#[test(wire)]
async fn blocking_code_does_not_starve_renewal() {
    let bed = Arc::new(Bed::new(Layout::Redisson));
    let other = bed.direct().await.mutex("blocked");
    let keeper = bed.direct().await;
    let lease = Duration::from_secs(1);
    let guard = keeper
        .mutex("blocked")
        .lease(Lease::renewed(lease))
        .lock()
        .await
        .unwrap();
    std::thread::sleep(lease * 2);
    assert!(!matches!(guard.state(), HoldState::Lost(_)));
    assert!(guard.remaining() > Duration::ZERO);
    assert_eq!(bed.holder("blocked").await.as_deref(), Some(guard.owner()));
    assert!(matches!(other.try_lock().await, Err(Error::Busy { .. })));
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}
