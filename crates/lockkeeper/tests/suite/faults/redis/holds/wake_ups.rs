//! How quickly a waiter gets the lock after a release or the holder's death.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::{poll_immediate, select_all};

use lockkeeper::{Layout, Lease};
use lockkeeper_testkit::Matcher;
use redis::cmd;

use crate::fixture::bed::locking;
use crate::fixture::{Bed, LAYOUTS, SOON, soon};

/// A waiter that loses a race waits for the next signal instead of sleeping. From hashicorp/consul#1006.
#[test(multi_thread, wire = LAYOUTS)]
async fn short_holds_are_handed_off_in_milliseconds(layout: Layout) {
    const KEEPERS: usize = 8;
    const ROUNDS: usize = 6;
    let bed = Bed::new(layout);
    let mut keepers = Vec::new();
    for _ in 0..KEEPERS {
        keepers.push(bed.direct().await);
    }
    let stamps = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = tokio::task::JoinSet::new();
    let started = Instant::now();
    for keeper in &keepers {
        let mutex = bed.mutex(keeper, "hands").wait(SOON);
        let stamps = Arc::clone(&stamps);
        tasks.spawn(async move {
            for _ in 0..ROUNDS {
                let guard = mutex.lock().await.unwrap();
                let got = Instant::now();
                guard.unlock().await.unwrap();
                stamps.lock().unwrap().push((got, Instant::now()));
            }
        });
    }
    while let Some(done) = soon("all turns", tasks.join_next()).await {
        done.unwrap();
    }
    let total = started.elapsed();
    let mut stamps = stamps.lock().unwrap().clone();
    stamps.sort();
    let mut gaps: Vec<_> = stamps
        .windows(2)
        .map(|pair| pair[1].0.saturating_duration_since(pair[0].1))
        .collect();
    gaps.sort();
    let median = gaps[gaps.len() / 2];
    assert_eq!(stamps.len(), KEEPERS * ROUNDS);
    assert!(
        median < Duration::from_millis(30),
        "median {median:?}, longest {:?}",
        gaps.last()
    );
    assert!(
        total < Duration::from_secs(4),
        "{total:?} for {} turns",
        KEEPERS * ROUNDS
    );
    bed.nothing_is_left_of("hands").await;
}

/// Asserts that a waiter gets the lock when its current TTL expires, and not earlier.
async fn owns_when_the_lease_ends(bed: &Bed, name: &str) {
    let other = bed.direct().await;
    let waiting = locking(&bed.mutex(&other, name));
    bed.somebody_listens(name).await;
    let asked = Instant::now();
    let left = u64::try_from(bed.ttl(name).await).expect("still locked");
    let left = Duration::from_millis(left);
    let (guard, got) = soon("the lock of the dead", waiting).await.unwrap().unwrap();
    let waited = got - asked;
    // Allow half a second for a busy machine. The next re-check would be after 30 seconds.
    assert!(
        waited + Duration::from_millis(50) > left,
        "{waited:?} of {left:?}: too early"
    );
    assert!(waited < left + Duration::from_millis(500), "{waited:?} of {left:?}");
    guard.unlock().await.unwrap();
    bed.nothing_is_left_of(name).await;
}

/// A dead holder neither signals nor renews. The waiter needs no keyspace notification.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_dead_holder_costs_its_lease_and_no_more(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy().await;
    let lease = Lease::renewed(Duration::from_millis(1200));
    let guard = bed.mutex(&keeper, "died").lease(lease).lock().await.unwrap();
    // Cut the holder off, so that it appears dead.
    let grave = bed.proxy().on(Matcher::any()).black_hole();
    bed.proxy().refuse_connections();
    owns_when_the_lease_ends(&bed, "died").await;
    grave.remove();
    drop(guard);
}

/// The holder is another library, which neither renews nor signals.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_foreign_holder_that_died_costs_its_lease_and_no_more(layout: Layout) {
    let bed = Bed::new(layout);
    if layout == Layout::Plain {
        let () = bed
            .ask(cmd("SET").arg("foreign").arg("somebody").arg("PX").arg(1200))
            .await;
    } else {
        let () = bed.ask(cmd("HSET").arg("foreign").arg("0a1b:7").arg(1)).await;
        let () = bed.ask(cmd("PEXPIRE").arg("foreign").arg(1200)).await;
    }
    owns_when_the_lease_ends(&bed, "foreign").await;
}

/// Only one of a process's 500 waiters sends requests after a signal.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_release_before_hundreds_of_waiters_is_no_herd(layout: Layout) {
    const WAITERS: usize = 500;
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.direct().await, bed.direct().await);
    let held = bed.mutex(&keeper, "herd").lock().await.unwrap();
    let mutex = bed.mutex(&other, "herd");
    let mut waiters: Vec<_> = (0..WAITERS).map(|_| Box::pin(mutex.lock())).collect();
    for waiter in &mut waiters {
        assert!(poll_immediate(waiter).await.is_none(), "it is held");
    }
    bed.somebody_listens("herd").await;
    let before = bed.server().calls("evalsha").await;
    held.unlock().await.unwrap();
    let (first, _, others) = soon("the first of them", select_all(waiters)).await;
    let first = first.unwrap();
    let asked = bed.server().calls("evalsha").await - before;
    // The release may hand the lock off directly. Otherwise add one retry, and one for a pending subscription.
    assert!((1..=5).contains(&asked), "{asked} calls");
    assert_eq!(others.len(), WAITERS - 1);
    drop(others);
    first.unlock().await.unwrap();
}
