//! When a keeper sends `WAIT`, and what waits behind it.

use lockkeeper::{Lease, LossReason};
use tokio::time::sleep;

use super::Replicas::{Automatic, Off, Strict};
use super::{assert_unconfirmed, client, load_scripts, replicated, stall_replica};
use crate::fixture::{ROUND_TRIP, duration_of, ms, secs, soon, timed};

#[test(paused)]
async fn an_acquire_travels_with_its_wait_unless_the_name_was_just_busy() {
    let model = replicated();
    load_scripts(&model).await;
    let [holder, rival] = [client(&model, Automatic).await, client(&model, Automatic).await];
    for keeper in [&holder, &rival] {
        keeper.mutex("warm").lock().await.unwrap().unlock().await.unwrap();
    }

    // One round trip leads to the master, and one to its replica.
    let took = duration_of(holder.mutex("free").lock()).await;
    assert_eq!(took, 2 * ROUND_TRIP);

    let _held = holder.mutex("held").lock().await.unwrap();
    assert!(rival.mutex("held").try_lock().await.unwrap_err().is_busy());
    let waits = model.count(&rival, "WAIT");
    assert!(rival.mutex("held").try_lock().await.unwrap_err().is_busy());
    sleep(secs(1)).await;
    assert_eq!(model.count(&rival, "WAIT"), waits);
}

#[test(paused)]
async fn a_missing_replica_delays_only_the_first_busy_reply() {
    let model = replicated();
    let _held = client(&model, Off).await.mutex("held").lock().await.unwrap();
    let rival = client(&model, Strict).await;
    stall_replica(&model);

    let mut delays = 0;
    for _ in 0..3 {
        let (result, took) = timed(rival.mutex("held").try_lock()).await;
        assert!(result.unwrap_err().is_busy());
        delays += u32::from(took > 5 * ROUND_TRIP);
    }

    assert!(delays <= 1, "{delays}");
}

/// The lease is so short that its renewals time out before a `WAIT` ends.
#[test(paused)]
async fn a_renewal_that_times_out_behind_a_wait_names_the_replicas() {
    let model = replicated();
    let holder = client(&model, Strict).await;
    let guard = holder.mutex("a").lease(Lease::renewed(ms(1_500))).lock().await.unwrap();

    stall_replica(&model);

    let LossReason::RenewalFailed(error) = soon("the loss", guard.lost()).await else {
        panic!("{:?}", guard.state());
    };
    assert_unconfirmed(&error);
}
