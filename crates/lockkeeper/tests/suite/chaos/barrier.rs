//! A barrier whose participants leave at random. A barrier is never held, so this test records no history of holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Barrier, Error};
use lockkeeper_testkit::RedisServer;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::server::{CUTS, keeper, send};
use crate::fixture::ms;

const PARTIES: u32 = 3;

/// A wait that lasts this long counts as hung.
const HUNG_AFTER_MS: u64 = 12_000;

/// For each round, the indices of the participants that it has admitted.
type Admitted = Arc<Mutex<BTreeMap<u64, Vec<u32>>>>;

/// Waits at the barrier again and again, until `stop` is set. Participant 0 resets a broken barrier.
async fn keep_participating(number: u64, barrier: Barrier, stop: Arc<AtomicBool>, admitted: Admitted) {
    let mut turn = number;
    while !stop.load(Ordering::Acquire) {
        turn += 1;

        // Every second wait has an action.
        let wait = async {
            if turn.is_multiple_of(2) {
                return barrier.wait().await;
            }
            let action = async || {
                sleep(Duration::from_millis(turn % 5)).await;
                Ok::<(), Error>(())
            };
            barrier.wait_with(action).await
        };

        // Every fourth wait is cancelled early, after a time that varies from 0 to 22 ms.
        let timeout_ms = if turn % 4 == 3 { turn % 23 } else { HUNG_AFTER_MS };
        match tokio::time::timeout(Duration::from_millis(timeout_ms), wait).await {
            Ok(Ok(round)) => {
                let mut admitted = admitted.lock().unwrap();
                admitted.entry(round.round).or_default().push(round.index);
            }
            Ok(Err(Error::BarrierBroken { .. })) if number == 0 => barrier.reset().await.unwrap(),
            Ok(Err(Error::BarrierBroken { .. })) => sleep(ms(3)).await,
            Ok(Err(error)) => assert!(error.is_retryable(), "{error:?}"),
            Err(_) => assert!(timeout_ms < HUNG_AFTER_MS, "a participant waits for ever"),
        }
    }
}

/// Participants leave at any point while connections are cut, in rounds with and without an action. No wait may hang,
/// and no round may admit more participants than the barrier has.
#[test(long, multi_thread)]
async fn participants_die_at_every_point() {
    let server = RedisServer::start();
    let stop = Arc::new(AtomicBool::new(false));
    let admitted = Admitted::default();

    let mut tasks = JoinSet::new();
    for number in 0..8 {
        let barrier = keeper(&server).await.barrier("meet", PARTIES);
        tasks.spawn(keep_participating(
            number,
            barrier,
            Arc::clone(&stop),
            Arc::clone(&admitted),
        ));
    }

    let end = tokio::time::Instant::now() + Duration::from_secs(3);
    while tokio::time::Instant::now() < end {
        send(&server, &CUTS, 150).await;
    }
    stop.store(true, Ordering::Release);

    // Reset the barrier to wake the participants of the last, incomplete round.
    let last = keeper(&server).await.barrier("meet", PARTIES);
    while !tasks.is_empty() {
        last.reset().await.unwrap();
        while let Some(ended) = tasks.try_join_next() {
            ended.unwrap();
        }
        sleep(ms(20)).await;
    }

    let admitted = admitted.lock().unwrap();

    // With fewer rounds, the run would prove little.
    assert!(admitted.len() > 5, "{admitted:?}");
    for (round, indices) in &*admitted {
        let distinct: BTreeSet<_> = indices.iter().collect();
        assert_eq!(distinct.len(), indices.len(), "{round}: {indices:?}");
        assert!(indices.iter().all(|index| *index < PARTIES), "{round}: {indices:?}");
    }
}
