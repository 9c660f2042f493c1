//! Holds that are renewed in one request do not harm each other.

use std::time::Instant;

use futures_util::future::join_all;
use lockkeeper::{Layout, Lease, LossReason, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use super::renewal::{LEASE, is_lost};
use crate::fixture::scripts::{is_renewal, owners_and_numbers};
use crate::fixture::{Bed, LAYOUTS, SOON, ms, soon};

/// From redisson/redisson#6883.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_bad_entry_does_not_hurt_the_batch(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(2000)).await;
    let lease = Lease::renewed(LEASE);
    let mutexes: Vec<Mutex> = (0..50)
        .map(|number| bed.mutex(&keeper, &format!("batch:{number}")).lease(lease))
        .collect();
    let guards: Vec<MutexGuard> = join_all(mutexes.iter().map(Mutex::lock))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    // One key is deleted, one gets another type, and one gets another owner.
    let _: () = bed.ask(cmd("DEL").arg("batch:7")).await;
    let _: () = bed.ask(cmd("DEL").arg("batch:8").arg("batch:9")).await;
    let _: () = bed.ask(cmd("RPUSH").arg("batch:8").arg("x")).await;
    match layout {
        Layout::Plain => {
            bed.ask::<()>(cmd("SET").arg(&["batch:9", "somebody", "PX", "60000"]))
                .await;
        }
        _ => bed.ask::<()>(cmd("HSET").arg(&["batch:9", "somebody", "1"])).await,
    }
    let bad = [7_usize, 8, 9];
    for index in bad {
        let reason = soon("the loss", guards[index].lost()).await;
        assert_eq!(reason, LossReason::GoneOnServer, "{index}");
    }
    let started = Instant::now();
    while started.elapsed() < LEASE * 2 {
        for (index, guard) in guards.iter().enumerate() {
            assert_eq!(is_lost(guard), bad.contains(&index), "{index} {guard:?}");
        }
        tokio::time::sleep(ms(50)).await;
    }
    let most = bed
        .proxy()
        .log()
        .iter()
        .filter(|request| is_renewal(request))
        .map(|request| owners_and_numbers(request).0.len())
        .max();
    assert!(most >= Some(10), "holds are renewed together: {most:?}");
    drop(guards);
    wait_until("only foreign keys", SOON, async || {
        let left = bed.lock_keys().await;
        if left == ["batch:8", "batch:9"] {
            Ok(())
        } else {
            Err(left)
        }
    })
    .await;
}

/// From redisson/redisson#6883.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_lost_reply_of_a_batch_hurts_nobody(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(300)).await;
    let mut guards = Vec::new();
    for number in 0..20 {
        let mutex = bed.mutex(&keeper, &format!("reply:{number}"));
        guards.push(mutex.lease(Lease::renewed(LEASE)).lock().await.unwrap());
    }
    let renewals = || bed.proxy().on(Matcher::command("EVALSHA").when(is_renewal));
    let lost = renewals().swallow_reply_then_reset();
    lost.fired().await;
    let cut = renewals().cut_after_request();
    cut.fired().await;
    let started = Instant::now();
    while started.elapsed() < LEASE * 2 {
        for guard in &guards {
            assert!(!is_lost(guard), "{guard:?}");
        }
        tokio::time::sleep(ms(50)).await;
    }
    for guard in guards {
        assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    }
}
