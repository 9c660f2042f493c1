//! A server that pauses for longer than a lease costs the hold, and the holder learns of it.

use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, Layout, Lease, LossReason};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use crate::fixture::{Bed, LAYOUTS, SOON, soon, spawn};

/// No renewal succeeds, so the hold is lost at its deadline. A late reply does not revive it.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_paused_server_costs_the_hold_and_reports_it(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let lease = Lease::renewed(Duration::from_secs(1));
    let guard = bed.mutex(&keeper, "paused").lease(lease).lock().await.unwrap();
    let started = Instant::now();
    let () = bed.ask(cmd("CLIENT").arg("PAUSE").arg(2_500).arg("WRITE")).await;
    wait_until("doubt", SOON, async || guard.state() != HoldState::Held).await;
    assert_eq!(guard.state(), HoldState::Doubtful, "time is still left");
    assert!(matches!(
        soon("the loss", guard.lost()).await,
        LossReason::RenewalFailed(_)
    ));
    assert!(
        started.elapsed() < Duration::from_millis(1500),
        "{:?}",
        started.elapsed()
    );
    let next = soon("the lock after the pause", bed.mutex(&other, "paused").lock())
        .await
        .unwrap();
    assert!(
        started.elapsed() >= Duration::from_secs(2),
        "the pause is over: {:?}",
        started.elapsed()
    );
    assert!(next.token() > guard.token());
    assert!(matches!(guard.state(), HoldState::Lost(LossReason::RenewalFailed(_))));
    assert!(matches!(
        guard.unlock().await,
        Err(Error::Lost(LossReason::RenewalFailed(_)))
    ));
    assert_eq!(next.state(), HoldState::Held);
    assert_eq!(next.unlock().await, Ok(lockkeeper::Unlocked::Freed));
    bed.nothing_is_left_of("paused").await;
}

/// The server does nothing at all for a while.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_sleeping_server_costs_the_hold_and_reports_it(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let lease = Lease::renewed(Duration::from_millis(800));
    let guard = bed.mutex(&keeper, "asleep").lease(lease).lock().await.unwrap();
    let started = Instant::now();
    let mut connection = bed.server().connection().await;
    let asleep = spawn(async move { cmd("DEBUG").arg("SLEEP").arg("1.6").exec_async(&mut connection).await });
    assert!(matches!(
        soon("the loss", guard.lost()).await,
        LossReason::RenewalFailed(_)
    ));
    assert!(
        started.elapsed() < Duration::from_millis(1400),
        "{:?}",
        started.elapsed()
    );
    assert!(!asleep.is_finished(), "reported while the server still slept");
    let next = soon("the lock afterwards", bed.mutex(&other, "asleep").lock())
        .await
        .unwrap();
    assert!(next.token() > guard.token());
    drop(guard);
    soon("all clean-up", keeper.close()).await;
    assert_eq!(
        next.unlock().await,
        Ok(lockkeeper::Unlocked::Freed),
        "the loser's clean-up left it alone"
    );
    asleep.await.unwrap().unwrap();
}
