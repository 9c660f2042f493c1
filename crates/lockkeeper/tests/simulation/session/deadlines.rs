//! A hold ends with its lease or with its session, whichever is first.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{HoldState, Lease, LossReason};
use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, assert_lost_after, ms, secs, soon, timed};

#[test(paused, model = Flavour::ALL)]
async fn a_long_lease_is_doubtful_after_half_of_the_session_and_lost_with_it(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let timeout = secs(6);
    let holder = store.process_for(timeout).await;
    let guard = holder.mutex("a").lease(Lease::fixed(secs(600))).lock().await.unwrap();

    holder.link.partition();
    // The time from half of the session to the deadline, which is before its end by the drift allowance and the margin.
    let after_half = timeout / 2 - (timeout / 100 + ms(2) + timeout / 10);
    sleep(guard.remaining() - after_half - ms(1)).await;
    assert_eq!(guard.state(), HoldState::Held);

    sleep(ms(1)).await;
    assert_eq!(guard.state(), HoldState::Doubtful);

    let (reason, took) = timed(guard.lost()).await;
    assert_matches!(reason, LossReason::RenewalFailed(_));
    assert_eq!(took, after_half);
}

#[test(paused, model = Flavour::ALL)]
async fn a_fixed_lease_that_ends_first_does_not_blame_the_heartbeats(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process_for(secs(6)).await;
    let guard = holder.mutex("a").lease(Lease::fixed(secs(3))).lock().await.unwrap();

    holder.link.partition();
    let left = guard.remaining();
    assert_lost_after(guard.lost(), left, LossReason::DeadlinePassed).await;
}

#[test(paused, model = Flavour::ALL)]
async fn an_extension_does_not_rely_on_the_watch(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let operator = store.process().await;
    let guard = holder.mutex("a").lock().await.unwrap();

    // A hold starts to watch its entry after a second. The test then holds back the events of that watch.
    sleep(secs(2)).await;

    holder.link.on(Matcher::signals()).hold_replies();
    assert!(operator.force_unlock("a").await.unwrap());
    assert_eq!(guard.state(), HoldState::Held);
    assert_lost!(guard.extend(secs(600)).await, LossReason::GoneOnServer);
}

#[test(paused, model = Flavour::ALL)]
async fn a_renewal_does_not_wait_for_a_read(flavour: Flavour) {
    for lease in [2, 3, 5].map(secs) {
        let store = SimulatedSessionStore::on(flavour);
        let holder = store.process().await;
        let other = store.process().await;
        let guard = holder.mutex("a").lease(Lease::renewed(lease)).lock().await.unwrap();

        let reads = holder.link.on(Matcher::kind(CallKind::Read)).black_hole();
        for _ in 0..200 {
            sleep(ms(100)).await;
            assert_eq!(guard.state(), HoldState::Held, "{lease:?}");
        }
        assert!(reads.times_fired() > 0);

        reads.remove();
        // The hold still gets its watch.
        assert!(other.force_unlock("a").await.unwrap());
        assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_failed_heartbeat_is_retried_within_a_quarter_of_its_interval(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let heartbeats = Matcher::kind(CallKind::Heartbeat);
    let holder = store.process_for(secs(3)).await;
    let interval = ms(500); // a sixth of the session's timeout
    let guard = holder.mutex("a").lock().await.unwrap();

    let outage = holder.link.on(heartbeats.clone()).refuse_connections();
    sleep(guard.remaining() - interval).await;
    outage.remove();

    let calls = holder.link.calls(&heartbeats);
    let longest = calls.windows(2).map(|pair| pair[1].at - pair[0].at).max();
    assert!(longest.unwrap() <= interval / 4 + ROUND_TRIP, "{longest:?}");

    sleep(secs(5)).await;
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(paused, model = Flavour::ALL)]
async fn the_margin_is_the_shorter_of_those_of_the_lease_and_the_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process_for(secs(6)).await;

    // Each margin is a tenth: of the lease of two seconds, or of the session of six.
    for (lease, margin) in [(secs(2), ms(200)), (secs(9), ms(600))] {
        let guard = holder.mutex("a").lease(Lease::fixed(lease)).lock().await.unwrap();
        assert_eq!(guard.view().margin(), margin);
    }
}
