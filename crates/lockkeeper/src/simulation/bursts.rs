//! Tests of the clean-up after a burst of abandoned acquires.
//!
//! If a caller drops its acquire before the reply arrives, the server may have granted the lock. The keeper therefore
//! releases that lock in the background. These tests abandon thousands of calls at once. They check that the resulting
//! releases do not hold up unrelated acquires, and do not pile up without bound.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::{Network, RedisModel};
use crate::base::name::Name;
use crate::engine::{FAIR_MUTEX, MUTEX, ObjectSpec, READER};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::object::options::Options;
use crate::service::Core;
use crate::service::attempt::{Request, WaitTimeout};
use crate::service::wait_queue::GuardInner;

const ROUND_TRIP: Duration = Duration::from_millis(2);
const BURST: usize = 2_000;

/// Creates a keeper on a simulated Redis server. Returns the keeper's services and the network.
fn client() -> (Arc<Core>, Network) {
    let network = Network::new();
    let keeper = RedisModel::new(&network).keeper(&network.link(), Keeper::builder());
    (keeper.core, network)
}

async fn acquire(
    core: &Arc<Core>,
    spec: &'static ObjectSpec,
    name: usize,
    wait_timeout: WaitTimeout,
) -> Result<Arc<GuardInner>, Error> {
    let request = Request {
        wait_timeout,
        ..Options::default().waiting().unwrap()
    };
    let queue = core.queue(spec, Name::new(&name.to_string()).unwrap());
    queue.acquire(&request).await
}

/// Starts an acquire for each name, and drops it before its reply arrives.
fn abandon(core: &Arc<Core>, spec: &'static ObjectSpec, names: impl Iterator<Item = usize>) {
    for name in names {
        assert!(
            acquire(core, spec, name, WaitTimeout::Unlimited)
                .now_or_never()
                .is_none()
        );
    }
}

#[test(paused)]
async fn the_clean_up_delays_only_releases_and_the_callers_of_its_names() {
    for spec in [&MUTEX, &FAIR_MUTEX, &READER] {
        let (core, network) = client();
        let guard = acquire(&core, spec, BURST, WaitTimeout::Try).await.unwrap();
        abandon(&core, spec, 0..BURST);
        let before = network.sent();
        let began = Instant::now();
        drop(guard);
        let _other = acquire(&core, spec, BURST + 1, WaitTimeout::Try).await.unwrap();
        assert_eq!(began.elapsed(), ROUND_TRIP);
        assert!(
            network.sent() - before < BURST as u64 / 4,
            "{}",
            network.sent() - before
        );

        // These names are the last to be cleaned up, and 128 are released in each round trip.
        let tried = acquire(&core, spec, BURST, WaitTimeout::Try);
        let guards = tokio::try_join!(tried, acquire(&core, spec, BURST - 1, WaitTimeout::Unlimited));
        assert!(
            guards.is_ok() && began.elapsed() < ROUND_TRIP * 20,
            "{:?}",
            began.elapsed()
        );
    }
}

#[test(paused)]
async fn a_call_that_times_out_behind_the_clean_up_adds_nothing_to_it() {
    let (core, network) = client();
    abandon(&core, &FAIR_MUTEX, 0..1);
    let late = acquire(&core, &FAIR_MUTEX, 0, WaitTimeout::Within(ROUND_TRIP / 2)).await;
    assert_matches!(late, Err(Error::TimedOut { .. }));
    sleep(ROUND_TRIP).await;
    assert_eq!(network.sent(), 2, "the first call's acquire and release");
}

#[test(paused)]
async fn the_clean_up_stays_bounded_if_calls_are_abandoned_faster() {
    let (core, _) = client();
    for round in 0..10 {
        abandon(&core, &FAIR_MUTEX, round * BURST..(round + 1) * BURST);
        sleep(ROUND_TRIP).await;
    }
    assert!(core.revocations.running() < 5 * BURST, "{}", core.revocations.running());
    let began = Instant::now();
    let _guard = acquire(&core, &MUTEX, 10 * BURST, WaitTimeout::Try).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
}
