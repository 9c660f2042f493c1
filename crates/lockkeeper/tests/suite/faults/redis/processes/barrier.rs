//! Barriers whose participant processes are killed or frozen.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Barrier, Error, Layout, Lease};
use lockkeeper_testkit::wait_until;

use crate::fixture::worker::Worker;
use crate::fixture::{ProxiedRedis, SOON, ms, soon};

/// The lease of the participant that dies. The others wait this long for it.
const SHORT: Duration = ms(1_500);

/// The lease of the other participants. A test that waited for it would time out.
const LONG: Duration = Duration::from_mins(1);

/// Starts a participant process and waits until it has arrived at the barrier.
async fn start_participant(redis: &ProxiedRedis, barrier: &Barrier, parties: u32, lease: Duration) -> Worker {
    let before = barrier.waiting().await.unwrap();
    let mut worker = Worker::start(&redis.server().url(), Layout::Redisson);
    worker.send(&format!("meet night {parties} {}", lease.as_millis()));
    wait_until("a participant more", SOON, async || {
        barrier.waiting().await.unwrap() == before + 1
    })
    .await;
    worker
}

/// A killed participant breaks the round within its lease. The next round is not affected.
#[test(timed, multi_thread)]
async fn a_killed_participant_breaks_the_round_within_its_lease() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let barrier = redis.direct().await.barrier("night", 4).lease(Lease::renewed(LONG));
    let mut first = start_participant(&redis, &barrier, 4, LONG).await;
    let mut dead = start_participant(&redis, &barrier, 4, SHORT).await;
    let mut third = start_participant(&redis, &barrier, 4, LONG).await;

    dead.0.kill().unwrap();
    assert_eq!(first.answer().await, "broken");
    assert_eq!(third.answer().await, "broken");
    let late = soon("an answer", barrier.wait()).await;
    assert_matches!(late, Err(Error::BarrierBroken { .. }));

    // After a reset, the two surviving processes and two local callers complete a round.
    barrier.reset().await.unwrap();
    let order = format!("meet night 4 {}", LONG.as_millis());
    first.send(&order);
    third.send(&order);
    let (one, other) = soon("the parties", async { tokio::join!(barrier.wait(), barrier.wait()) }).await;

    let round = one.unwrap().round;
    assert_eq!(other.unwrap().round, round);

    for worker in [&mut first, &mut third] {
        assert_eq!(worker.answer().await, format!("met {round}"));
    }
}

/// A participant frozen past its lease counts as dead. It finds the round broken when it resumes.
#[test(timed, multi_thread)]
async fn a_frozen_participant_finds_the_round_broken() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let barrier = redis.direct().await.barrier("night", 3).lease(Lease::renewed(LONG));
    let mut frozen = start_participant(&redis, &barrier, 3, SHORT).await;
    let mut other = start_participant(&redis, &barrier, 3, LONG).await;

    frozen.0.freeze();
    assert_eq!(other.answer().await, "broken");

    frozen.0.thaw();
    assert_eq!(frozen.answer().await, "broken");
}
