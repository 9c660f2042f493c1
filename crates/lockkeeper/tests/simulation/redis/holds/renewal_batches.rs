//! Holds that are renewed in one request do not harm each other.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{HoldState, Layout, Lease, LossReason, MutexGuard, Unlocked};
use tokio::time::sleep;

use crate::fixture::{Client, LAYOUTS, SimulatedRedis, assert_lost_after, ms, secs};

const LEASE: Duration = ms(1500);

async fn hold_many(client: &Client, count: usize) -> Vec<MutexGuard> {
    let lock = async |number| {
        let mutex = client.mutex(&format!("batch:{number}"));
        mutex.lease(Lease::renewed(LEASE)).lock().await
    };
    try_join_all((0..count).map(lock)).await.unwrap()
}

/// Asserts for two leases that exactly the guards at these indices are not held.
async fn assert_all_stay_held_but(guards: &[MutexGuard], lost: &[usize]) {
    for _ in 0..(LEASE * 2).as_millis() / 10 {
        let not_held: Vec<_> = (0..guards.len())
            .filter(|index| guards[*index].state() != HoldState::Held)
            .collect();
        assert_eq!(not_held, lost);
        sleep(ms(10)).await;
    }
}

fn batch_sizes(redis: &SimulatedRedis) -> Vec<usize> {
    let batches = redis.network.calls(&Matcher::kind(CallKind::Renew));
    batches.iter().map(|call| call.owners.len()).collect()
}

/// From redisson/redisson#6883.
#[test(paused, model = LAYOUTS)]
async fn a_bad_entry_does_not_hurt_the_batch(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let guards = hold_many(&redis.client(), 50).await;

    // One key is deleted, one gets another type, and one gets another owner.
    redis.server().remove("batch:7");
    redis.server().remove("batch:8");
    redis.server().set_score("batch:8", "x", 1);
    redis.server().occupy("batch:9", layout, Some(secs(60)));

    assert_lost_after(guards[7].lost(), LEASE / 3, LossReason::GoneOnServer).await;
    for guard in &guards[7..10] {
        assert_eq!(guard.state(), HoldState::Lost(LossReason::GoneOnServer));
    }

    // In two leases there are six more renewals, each without the three lost holds.
    assert_all_stay_held_but(&guards, &[7, 8, 9]).await;
    assert_eq!(batch_sizes(&redis), [50, 47, 47, 47, 47, 47, 47]);

    drop(guards);
    sleep(ms(2)).await;
    assert_eq!(redis.leftovers(), ["batch:8", "batch:9"]);
}

/// From redisson/redisson#6883.
#[test(paused, model = LAYOUTS)]
async fn a_lost_reply_of_a_batch_hurts_nobody(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client_within(ms(300));
    let guards = hold_many(&client, 20).await;

    // The reply to the first batch is lost, and the connection of a later one breaks.
    let renewals = || client.link.on(Matcher::kind(CallKind::Renew));
    let faults = [
        renewals().swallow_reply_then_reset(),
        renewals().nth(2).cut_after_request(),
    ];

    assert_all_stay_held_but(&guards, &[]).await;
    assert_eq!(faults.map(|fault| fault.times_fired()), [1, 1]);
    assert_eq!(batch_sizes(&redis)[0], 20);

    for guard in guards {
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    }
}
