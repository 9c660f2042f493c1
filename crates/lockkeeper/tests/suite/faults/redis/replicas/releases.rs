//! Replicas confirm the return of a counting semaphore's permit, and a latch's count-down.
//!
//! Neither has a lease, so nothing would make up for one that a failover has undone.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{Matcher, Proxy, lanes};
use tokio::time::{sleep, timeout};

use super::Setting;
use super::failovers::{BEFORE_ANY_EXCUSE, Lagging, start_with_proxied_links};
use super::one_address::start_pair;
use crate::fixture::{LONG_TIMEOUT, spawn, wait_for};

const NAME: &str = "name";

/// The latch stays closed throughout.
const COUNT: u32 = 10;

/// Longer than a retry and its `WAIT`.
const RETRY_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Call {
    Release,
    CountDown,
}

const CALLS: [Call; 2] = [Call::Release, Call::CountDown];

impl Call {
    /// Creates the object, and makes the call once, so that the server has its script.
    async fn prepare(self, keeper: &Keeper) {
        let is_created = match self {
            Self::Release => keeper.counting_semaphore(NAME).try_set_permits(0).await,
            Self::CountDown => keeper.latch(NAME).try_set_count(COUNT).await,
        };
        assert!(is_created.unwrap());
        self.make(keeper.clone()).await.unwrap();

        // The confirmation of a grant covers all earlier writes.
        keeper.mutex("later").lock().await.unwrap().unlock().await.unwrap();
    }

    async fn make(self, keeper: Keeper) -> Result<(), Error> {
        match self {
            Self::Release => keeper.counting_semaphore(NAME).release(1).await,
            Self::CountDown => keeper.latch(NAME).count_down().await.map(drop),
        }
    }

    /// How many calls have taken effect on the master at `url`.
    async fn effects_at(self, url: &str) -> i64 {
        let keeper = Setting::ReplicasZero.keeper(url);
        match self {
            Self::Release => keeper.counting_semaphore(NAME).available_permits().await.unwrap(),
            Self::CountDown => (COUNT - keeper.latch(NAME).count().await.unwrap()).into(),
        }
    }
}

#[test(multi_thread, long = CALLS)]
async fn a_failover_does_not_undo_a_call_that_has_succeeded(call: Call) {
    let group = start_with_proxied_links(Lagging::OnlyReplica).await;
    let master = &group.nodes()[0];
    let keeper = Keeper::connect(&group.url()).await.unwrap();
    call.prepare(&keeper).await;

    let lag_began = Instant::now();
    group.cut_link(1);
    let calling = spawn(call.make(keeper.clone()));
    wait_for("the write", async || call.effects_at(&master.url()).await == 2).await;
    sleep(BEFORE_ANY_EXCUSE / 3).await;
    master.kill();
    if lag_began.elapsed() > BEFORE_ANY_EXCUSE {
        lanes::skip("the machine has stalled, so the replica may have been excused before the crash");
    }
    let promoted = group.wait_for_master_other_than(0).await;
    let outcome = timeout(LONG_TIMEOUT, calling).await.unwrap().unwrap();

    let effects = call.effects_at(&group.nodes()[promoted].url()).await;
    note!("the call has returned {outcome:?}");
    let allowed = if outcome.is_ok() { 2..=2 } else { 1..=2 };
    assert!(allowed.contains(&effects), "{effects} of 2 calls have taken effect");
}

/// The retry finds its stored result. Unless it writes too, a `WAIT` on its new connection has nothing to wait for.
#[test(multi_thread, long = CALLS)]
async fn a_retry_after_a_lost_reply_waits_for_the_replica(call: Call) {
    let pair = start_pair().await;
    let master = &pair.nodes()[0];
    let proxy = Proxy::start(master.address());
    let keeper = Keeper::connect(&format!("{}?replicas=1", proxy.url())).await.unwrap();
    call.prepare(&keeper).await;

    pair.cut_link(1);
    let lost_reply = proxy.on(Matcher::scripts()).times(1).swallow_reply_then_reset();
    let outcome = timeout(RETRY_TIME, call.make(keeper.clone())).await;

    lost_reply.fired().await;
    assert!(
        !matches!(outcome, Ok(Ok(()))),
        "the call has succeeded without the replica"
    );
    assert_eq!(call.effects_at(&master.url()).await, 2);
}
