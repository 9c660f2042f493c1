//! All of several locks on two servers, and any one of several, while a server is slow or frozen.

use std::time::Duration;

use lockkeeper::{Error, HoldState, Lease, LossReason, MultiLock};
use tokio::time::sleep;

use super::bed;
use crate::fixture::{Bed, ROUND_TRIP, acquires, locking, ms, secs, soon, spawn, timed, until};

const PATIENT: Duration = secs(180);

fn a_and_b(first: &Bed, second: &Bed) -> MultiLock {
    let (a, b) = (first.client().mutex("a"), second.client().mutex("b"));
    MultiLock::new().mutex(a).mutex(b)
}

#[test(paused)]
async fn a_frozen_server_ends_the_wait_on_time_and_blocks_no_other_member() {
    let (healthy, frozen) = (bed(), bed());
    let both = a_and_b(&healthy, &frozen);
    frozen.network.freeze(0);
    let (ended, took) = timed(both.clone().wait(secs(1)).lock()).await;
    assert!(matches!(ended, Err(Error::Unreachable { .. })), "{ended:?}");
    assert_eq!(took, secs(1));
    healthy.nothing_left().await;

    let waiting = spawn(async move { both.wait(PATIENT).lock().await });
    until("the first member", || healthy.server().exists("a")).await;
    until("its release", || !healthy.server().exists("a")).await;
    frozen.network.thaw(0);
    let guard = soon("both", waiting).await.unwrap().unwrap();

    frozen.network.freeze(0);
    let unlocking = spawn(guard.unlock());
    healthy.nothing_left().await;
    frozen.network.thaw(0);
    soon("the release", unlocking).await.unwrap().unwrap();
    frozen.nothing_left().await;
}

#[test(paused)]
async fn a_frozen_server_hides_no_loss_of_another_member_from_carry() {
    let (healthy, frozen) = (bed(), bed());
    // Nothing renews these, so only the release can find the loss.
    let both = a_and_b(&healthy, &frozen).lease(Lease::fixed(PATIENT));
    let guard = both.lock().await.unwrap();
    healthy.server().remove("a");
    frozen.network.freeze(0);
    let carried = soon("the result", guard.carry(async |_| Ok::<_, Error>(()))).await;
    assert_eq!(carried, Err(Error::Lost(LossReason::GoneOnServer)));
    frozen.network.thaw(0);
    frozen.nothing_left().await;
}

#[test(paused, model = [Duration::ZERO, PATIENT])]
async fn a_member_that_expires_before_the_last_grant_is_never_returned(wait: Duration) {
    let (near, far) = (bed(), bed());
    let short = near.client().mutex("a").lease(Lease::fixed(ms(700)));
    let both = MultiLock::new()
        .mutex(short)
        .mutex(far.client().mutex("slow"))
        .wait(wait);
    let held_back = far.network.on(acquires("slow")).hold_replies();
    let locking = both.clone();
    let call = spawn(async move { locking.lock().await.map(|guard| guard.state()) });
    held_back.fired().await;
    sleep(ms(700)).await;
    held_back.release();
    let expected = if wait.is_zero() {
        Err(Error::Lost(LossReason::DeadlinePassed))
    } else {
        Ok(HoldState::Held)
    };
    assert_eq!(soon("the call", call).await.unwrap(), expected);
    far.nothing_left().await;
}

#[test(paused)]
async fn a_wait_for_any_name_reports_a_frozen_server_and_outlasts_it() {
    let bed = bed();
    let names = Vec::from_iter((0..20).map(|number| format!("id:{number}")));
    let _held = bed.client().multi_mutex(&names[1..]).lock().await.unwrap();
    let ids = bed.client().any_mutex(&names);
    bed.network.freeze(0);
    let patient = ids.clone().wait(PATIENT);
    let waiting = spawn(async move { patient.lock().await });
    let (ended, took) = timed(ids.clone().wait(secs(1)).lock()).await;
    assert!(matches!(ended, Err(Error::Unreachable { .. })), "{ended:?}");
    assert_eq!(took, secs(1));
    let tried = ids.try_lock().await;
    assert!(matches!(tried, Err(Error::Unreachable { .. })), "{tried:?}");
    bed.network.thaw(0);
    let guard = soon("the free name", waiting).await.unwrap().unwrap();
    assert_eq!(guard.name(), "id:0");
    sleep(ROUND_TRIP).await;
    assert_eq!(bed.server().channels(), [""; 0]);
}

/// A waiting set has subscribed to the name, so that channel is confirmed before the one for hand-offs.
#[test(paused)]
async fn a_waiter_beside_a_waiting_set_joins_the_queue() {
    let bed = bed();
    let _held = bed.client().mutex("a").lock().await.unwrap();
    let client = bed.client();
    let set = client.multi_mutex(["a", "b"]);
    let _set = spawn(async move { set.lock().await });
    bed.somebody_listens("{a}").await;
    let _single = locking(&client.mutex("a"));
    let joined = until("the waiter", || bed.server().inspect("a").waiting.len() == 1);
    // It asks again after a second and its jitter, and not only at the next re-check.
    let ((), took) = timed(joined).await;
    assert!(took <= ms(1_100) + ROUND_TRIP * 4, "{took:?}");
}
