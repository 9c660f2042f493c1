//! After a failover, a hold is doubtful until the new server confirms it.

use lockkeeper::simulation::ModelOptions;
use lockkeeper::{HoldState, Keeper, Layout, Lease, LossReason};
use tokio::time::sleep;

use crate::fixture::{Bed, Client, ROUND_TRIP, acquires, locking, ms, renewals, secs, timed};

/// No renewal is due during a test.
const LEASES: [Lease; 2] = [Lease::renewed(secs(600)), Lease::fixed(secs(600))];

fn behind_sentinels() -> (Bed, Client) {
    let bed = Bed::new(Layout::Redisson);
    let options = ModelOptions {
        has_sentinels: true,
        ..ModelOptions::default()
    };
    let client = bed.client_with(Keeper::builder(), options);
    (bed, client)
}

#[test(paused)]
async fn a_failover_confirms_or_loses_each_hold_in_one_round_trip() {
    for lease in LEASES {
        let (bed, client) = behind_sentinels();
        let kept = client.mutex("kept").lease(lease).lock().await.unwrap();
        let gone = client.mutex("gone").lease(lease).lock().await.unwrap();
        sleep(secs(5)).await;
        let before = kept.remaining();
        bed.server().remove("gone");
        bed.server().announce_failover();
        sleep(ms(1)).await;
        assert_eq!((kept.state(), gone.state()), (HoldState::Doubtful, HoldState::Doubtful));
        assert_eq!(timed(gone.lost()).await, (LossReason::GoneOnServer, ms(1)));
        assert_eq!(kept.state(), HoldState::Held);
        assert_eq!(kept.remaining() == before - ROUND_TRIP, !lease.is_renewed());
    }
}

#[test(paused)]
async fn a_grant_from_the_replaced_server_is_not_believed() {
    for lease in LEASES {
        let (bed, client) = behind_sentinels();
        client.link.on(acquires("a")).delay_replies(ms(100));
        let locking = locking(&client.mutex("a").lease(lease));
        sleep(ms(50)).await;
        bed.server().remove("a");
        bed.server().announce_failover();
        let (guard, _) = locking.await.unwrap().unwrap();
        assert_eq!(guard.state(), HoldState::Doubtful);
        assert_eq!(timed(guard.lost()).await, (LossReason::GoneOnServer, ROUND_TRIP));
    }
}

#[test(paused)]
async fn a_renewal_by_the_replaced_server_confirms_nothing() {
    let (bed, client) = behind_sentinels();
    let guard = client.mutex("a").lock().await.unwrap();
    let late = client.link.on(renewals("a")).nth(1).hold_replies();
    late.fired().await;
    sleep(ms(50)).await;
    bed.server().remove("a");
    bed.server().announce_failover();
    sleep(ms(50)).await;
    late.release();
    let (reason, took) = timed(guard.lost()).await;
    assert_eq!(reason, LossReason::GoneOnServer);
    assert!(took <= ms(1) + ROUND_TRIP, "{took:?}");
}
