//! A barrier over a bad network, and with participants that die.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Lease};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{new_redis, operations};
use crate::fixture::{Client, ROUND_TRIP, ms, secs, soon, spawn};

const LEASE: Duration = ms(1_500);

/// Arrives in a spawned task, which returns the round.
async fn arrive(client: &Client, lease: Duration) -> JoinHandle<Result<u64, Error>> {
    let barrier = client.barrier("night", 3).lease(Lease::renewed(lease));
    let waiting = spawn(async move { Ok(barrier.wait().await?.round) });
    sleep(ROUND_TRIP).await;
    waiting
}

/// A participant that times out leaves and breaks the round. If the reply is lost, the retry finds the round broken.
/// The call must still report its own timeout.
#[test(paused)]
async fn a_lost_reply_to_a_leave_still_reports_the_timeout() {
    let redis = new_redis();
    let leaves = operations("left").containing("Leave");
    let lost = redis.network.on(leaves.clone()).swallow_reply_then_reset();
    let barrier = redis.client().barrier("left", 2);

    let left = barrier.clone().max_wait(ms(50)).wait().await;

    assert_matches!(left, Err(Error::TimedOut { .. }));
    assert_eq!(lost.times_fired(), 1);
    assert_eq!(redis.network.count(&leaves), 2);
    assert!(barrier.is_broken().await.unwrap());
}

#[test(paused)]
async fn a_dead_participant_breaks_the_round_when_its_lease_ends() {
    let redis = new_redis();
    let living = redis.client();
    let dead = redis.client();
    let began = Instant::now();
    let _dead = arrive(&dead, LEASE).await;
    let waiting = arrive(&living, secs(60)).await;

    dead.link.crash();
    let ended = soon("a broken round", waiting).await;

    assert_matches!(ended, Ok(Err(Error::BarrierBroken { .. })));
    // The lease begins on the server, and the timer of the living participant follows it.
    assert_eq!(began.elapsed(), LEASE + ms(3));
}

#[test(paused)]
async fn living_participants_outlast_their_leases() {
    let redis = new_redis();
    let clients = [redis.client(), redis.client(), redis.client()];
    let early = [arrive(&clients[0], LEASE).await, arrive(&clients[1], LEASE).await];
    sleep(LEASE * 10).await;

    let round = arrive(&clients[2], LEASE).await.await.unwrap().unwrap();
    for waiting in early {
        assert_eq!(waiting.await.unwrap().unwrap(), round);
    }
}
