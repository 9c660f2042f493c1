//! Barriers whose parties are processes that are killed and that stand still.

use std::time::Duration;

use lockkeeper::{Barrier, Error, Layout};
use lockkeeper_testkit::wait_until;

use super::stage::{SOON, Stage, ms, soon};
use super::worker::Worker;

/// Of who dies: so long the others wait for it.
const SHORT: Duration = ms(1_500);

/// Of all others: if it were theirs that counted, no test would see the end of it.
const LONG: Duration = Duration::from_secs(60);

/// Starts a process that comes to the barrier, and waits until it has come.
async fn came(stage: &Stage, barrier: &Barrier, parties: u32, lease: Duration) -> Worker {
    let before = barrier.waiting().await.unwrap();
    let mut worker = Worker::start(&stage.server.url(), Layout::Redisson);
    worker.send(&format!("meet night {parties} {}", lease.as_millis()));
    wait_until("a party more", SOON, async || {
        barrier.waiting().await.unwrap() == before + 1
    })
    .await;
    worker
}

/// A party that is killed breaks the round for all others within its lease, and the next one for nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_participant_breaks_the_round_within_its_lease() {
    let stage = Stage::new(Layout::Redisson);
    let barrier = stage.keeper().await.barrier("night", 4).lease(LONG);
    let mut first = came(&stage, &barrier, 4, LONG).await;
    let mut dead = came(&stage, &barrier, 4, SHORT).await;
    let mut third = came(&stage, &barrier, 4, LONG).await;
    dead.0.kill().unwrap();
    assert_eq!(first.answer().await, "broken");
    assert_eq!(third.answer().await, "broken");
    let late = soon("an answer", barrier.wait()).await;
    assert!(matches!(late, Err(Error::BarrierBroken { .. })), "{late:?}");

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

/// A party that stands still past its lease is one that died; when it goes on, it is told so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_participant_finds_the_round_broken() {
    let stage = Stage::new(Layout::Redisson);
    let barrier = stage.keeper().await.barrier("night", 3).lease(LONG);
    let mut frozen = came(&stage, &barrier, 3, SHORT).await;
    let mut other = came(&stage, &barrier, 3, LONG).await;
    frozen.0.freeze();
    assert_eq!(other.answer().await, "broken");
    frozen.0.thaw();
    assert_eq!(frozen.answer().await, "broken");
}

/// As long as all live, each may wait for longer than its lease, whatever else the processes do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn living_participants_outlast_their_leases() {
    let stage = Stage::new(Layout::Redisson);
    let keeper = stage.keeper().await;
    let barrier = keeper.barrier("night", 3).lease(LONG);
    let mut parties = [
        came(&stage, &barrier, 3, SHORT).await,
        came(&stage, &barrier, 3, SHORT).await,
    ];
    // A key that lives as long as two leases tells the time by the server's clock.
    stage.ask::<()>(&["SET", "clock", "1", "PX", "3000"]).await;
    wait_until("the end of two leases", SOON, async || !stage.exists("clock").await).await;
    let round = soon("the parties", barrier.wait()).await.unwrap().round;
    for party in &mut parties {
        assert_eq!(party.answer().await, format!("met {round}"));
    }
}
