//! A barrier whose participants leave at random. A barrier is never held, so this test records no history of holds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::Error;
use lockkeeper_testkit::RedisServer;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::server::{CUTS, keeper, send};
use crate::fixture::ms;

/// Participants leave at any point while connections are cut, in rounds with and without an action. No wait may hang,
/// and no round may admit more participants than the barrier has.
#[test(long, multi_thread)]
async fn participants_die_at_every_point() {
    const PARTIES: u32 = 3;
    let server = RedisServer::start();
    let stop = Arc::new(AtomicBool::new(false));
    let met: Arc<Mutex<BTreeMap<u64, Vec<u32>>>> = Arc::default();
    let mut tasks = JoinSet::new();
    for number in 0..8_u64 {
        let barrier = keeper(&server).await.barrier("meet", PARTIES);
        let stop = Arc::clone(&stop);
        let met = Arc::clone(&met);
        tasks.spawn(async move {
            let mut turn = number;
            while !stop.load(Ordering::Acquire) {
                turn += 1;
                let participant = async {
                    if turn % 2 == 0 {
                        return barrier.wait().await;
                    }
                    let action = async || {
                        sleep(Duration::from_millis(turn % 5)).await;
                        Ok::<(), Error>(())
                    };
                    barrier.wait_with(action).await
                };
                // Every fourth participant leaves early.
                let timeout_ms = if turn % 4 == 3 { turn % 23 } else { 12_000 };
                match tokio::time::timeout(Duration::from_millis(timeout_ms), participant).await {
                    Ok(Ok(round)) => met.lock().unwrap().entry(round.round).or_default().push(round.index),
                    Ok(Err(Error::BarrierBroken { .. })) if number == 0 => barrier.reset().await.unwrap(),
                    Ok(Err(Error::BarrierBroken { .. })) => sleep(ms(3)).await,
                    Ok(Err(error)) => assert!(error.is_retryable(), "{error:?}"),
                    Err(_) => assert!(timeout_ms < 12_000, "a participant waits for ever"),
                }
            }
        });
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
    let met = met.lock().unwrap();
    assert!(met.len() > 5, "{met:?}");
    for (round, indices) in &*met {
        let mut once = indices.clone();
        once.sort_unstable();
        once.dedup();
        assert!(
            once.len() == indices.len() && once.iter().all(|index| *index < PARTIES),
            "{round}: {indices:?}"
        );
    }
}
