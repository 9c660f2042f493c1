//! The lease that a keeper gives to the handles that set none.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, InvalidInput, Keeper, Lease, MultiLock};
use tokio::time::sleep;

use crate::fixture::{hourly, spawn};

const DEFAULT: Duration = Duration::from_mins(5);
const OWN: Duration = Duration::from_secs(100);

fn keeper_with(lease: Duration) -> Keeper {
    Keeper::builder().default_lease(lease).embedded()
}

/// Checks the lease of a name's holder, or of a barrier's participant.
async fn assert_lease(keeper: &Keeper, name: &str, lease: Duration) {
    let found = keeper.inspect(name).await.unwrap();
    let entry = found.holders.iter().chain(&found.waiting).next().expect(name);
    let left = entry.time_left.expect(name);
    assert!(left.abs_diff(lease) < lease / 10, "{name}: {left:?}");
}

#[test(paused)]
async fn every_object_gets_the_default_lease() {
    let keeper = keeper_with(DEFAULT);
    let _guards = (
        keeper.mutex("mutex").lock().await.unwrap(),
        keeper.fair_mutex("fair").lock().await.unwrap(),
        keeper.rwlock("read").read().await.unwrap(),
        keeper.rwlock("write").write().await.unwrap(),
        keeper.semaphore("permit").permits(1).acquire().await.unwrap(),
        keeper.election("leader").campaign().await.unwrap(),
        keeper.multi_lock(["all"]).lock().await.unwrap(),
        keeper.any_mutex(["any"]).lock().await.unwrap(),
    );
    for name in ["mutex", "fair", "read", "write", "permit", "leader", "all", "any"] {
        assert_lease(&keeper, name, DEFAULT).await;
    }

    let barrier = keeper.barrier("barrier", 2);
    let _participant = spawn(async move { barrier.wait().await });
    let job = hourly(&keeper, "job");
    let _run = spawn(async move { job.run(|_| std::future::pending::<Result<(), Error>>()).await });
    sleep(Duration::from_secs(1)).await;
    assert_lease(&keeper, "barrier", DEFAULT).await;
    assert_lease(&keeper, "job", DEFAULT).await;
}

#[test(paused)]
async fn the_default_lease_is_renewed() {
    let keeper = keeper_with(DEFAULT);
    let guard = keeper.mutex("a").lock().await.unwrap();
    sleep(2 * DEFAULT).await;
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(paused)]
async fn a_handles_own_lease_wins_also_in_a_set() {
    let keeper = keeper_with(DEFAULT);
    let own = Lease::renewed(OWN);
    let mixed = keeper.multi_lock(["default"]).mutex(keeper.mutex("member").lease(own));
    let whole = MultiLock::new().mutex(keeper.mutex("set")).lease(own);
    let _guards = (
        keeper.mutex("alone").lease(own).lock().await.unwrap(),
        mixed.lock().await.unwrap(),
        whole.lock().await.unwrap(),
    );

    assert_lease(&keeper, "default", DEFAULT).await;
    for name in ["alone", "member", "set"] {
        assert_lease(&keeper, name, OWN).await;
    }
}

#[test(paused)]
async fn an_invalid_default_lease_fails_the_calls_that_use_it() {
    for lease in [Duration::ZERO, Duration::MAX] {
        let keeper = keeper_with(lease);
        let error = keeper.mutex("a").lock().await.unwrap_err();
        assert_matches!(error, Error::Invalid { what, .. } if what == InvalidInput::Lease);
        assert!(keeper.mutex("a").lease(Lease::renewed(OWN)).lock().await.is_ok());
    }
}
