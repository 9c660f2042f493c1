//! Keys that change behind the holder's back: flushed or expired.

use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, Layout, Lease, LossReason, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use crate::fixture::bed::{locking, traffic};
use crate::fixture::{Bed, LAYOUTS, SOON, soon};

#[test(multi_thread, wire = LAYOUTS)]
async fn a_flush_while_held_is_reported_and_tokens_rise(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let lease = Lease::renewed(Duration::from_millis(1500));
    let guard = bed.mutex(&keeper, "flushed").lease(lease).lock().await.unwrap();
    let waiting = locking(&bed.mutex(&other, "flushed").lease(lease));
    bed.somebody_listens("flushed").await;
    let () = bed.ask(cmd("FLUSHALL").arg("SYNC")).await;
    let flushed = Instant::now();
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    // The next renewal reports the loss, over a second before the deadline would.
    assert!(
        flushed.elapsed() < Duration::from_millis(1000),
        "{:?}",
        flushed.elapsed()
    );
    let (next, _) = soon("the lock, which nobody signalled", waiting)
        .await
        .unwrap()
        .unwrap();
    assert!(next.token() > guard.token(), "although the record of it was flushed");
    assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    soon("all clean-up", keeper.close()).await;
    assert_eq!(next.unlock().await, Ok(Unlocked::Freed));
    bed.nothing_is_left_of("flushed").await;
}

/// A release with a definite reply is not retried, and the new holder keeps the lock.
/// From mike-marcacci/node-redlock#313.
#[test(multi_thread, wire = LAYOUTS)]
async fn releasing_an_expired_lock_returns_at_once(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    for taken in [false, true] {
        let lease = Lease::fixed(Duration::from_millis(200));
        let guard = bed.mutex(&keeper, "expired").lease(lease).lock().await.unwrap();
        wait_until("the end of the lease", SOON, async || !bed.is_locked("expired").await).await;
        let next = if taken {
            Some(bed.mutex(&other, "expired").lock().await.unwrap())
        } else {
            None
        };
        let asked = Instant::now();
        bed.proxy().clear_log();
        assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::DeadlinePassed)));
        assert!(asked.elapsed() < Duration::from_millis(300), "{:?}", asked.elapsed());
        wait_until("the one release", SOON, async || {
            traffic(bed.proxy(), "expired").releases == 1
        })
        .await;
        if let Some(next) = next {
            assert_eq!(next.state(), HoldState::Held);
            assert_eq!(next.unlock().await, Ok(Unlocked::Freed));
        }
    }
    soon("all clean-up", keeper.close()).await;
    assert_eq!(traffic(bed.proxy(), "expired").releases, 1, "no release was repeated");
}
