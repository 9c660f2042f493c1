//! Suspending grants after a data loss (`quarantine=`).

use std::time::Duration;

use lockkeeper::{Effect, Error, HoldState, Keeper, Lease};
use lockkeeper_testkit::{RedisServer, ReplicatedGroup, wait_until, with_parameters};
use redis::cmd;

use crate::fixture::ms;
use crate::fixture::sentinel::{SOON, has, keeper_with, soon};

const LONGEST: Duration = Duration::from_secs(3);

fn guarded() -> String {
    format!("quarantine={}ms", LONGEST.as_millis())
}

async fn on(server: &RedisServer) -> Keeper {
    Keeper::connect(&with_parameters(&server.url(), &guarded()))
        .await
        .unwrap()
}

/// Connects and waits until the server's initial quarantine has ended.
async fn trusted(server: &RedisServer) -> Keeper {
    let keeper = on(server).await;
    let first = keeper.mutex("first").lease(Lease::fixed(LONGEST)).wait(SOON);
    soon("the end of the quarantine", first.lock())
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    keeper
}

fn time_left(error: &Error) -> Duration {
    match error {
        Error::Quarantined { left, .. } => *left,
        other => panic!("{other:?}"),
    }
}

#[test(long, multi_thread)]
async fn an_unknown_server_is_held_off_once_and_for_all_clients() {
    let server = RedisServer::start();
    let keeper = on(&server).await;
    let first = keeper.mutex("first").lease(Lease::fixed(LONGEST));
    let error = soon("a refusal", first.try_lock()).await.unwrap_err();
    assert!(time_left(&error) <= LONGEST + ms(1000), "{error:?}");
    assert!(error.is_retryable() && !error.is_contention() && error.effect() == Effect::None);
    let another = on(&server).await;
    let later = soon(
        "a refusal",
        another.mutex("first").lease(Lease::fixed(LONGEST)).try_lock(),
    )
    .await;
    assert!(
        time_left(&later.unwrap_err()) <= time_left(&error),
        "it does not begin anew"
    );
    let guard = soon("the lock", first.wait(SOON).lock()).await.unwrap();
    guard.unlock().await.unwrap();
    // The quarantine has ended for new clients too.
    let third = on(&server).await;
    let guard = soon(
        "the lock",
        third.mutex("second").lease(Lease::fixed(LONGEST)).try_lock(),
    )
    .await;
    guard.unwrap().unlock().await.unwrap();
    let ttl: i64 = server.query(cmd("PTTL").arg("lockkeeper_quarantine")).await;
    assert!(ttl > 0, "the record ends by itself");
}

/// A longer lease than the quarantine would break its promise.
#[test(long, multi_thread)]
async fn a_lease_that_is_too_long_is_refused() {
    let server = RedisServer::start();
    let keeper = trusted(&server).await;
    let too_long = |error: Error| {
        error
            .to_string()
            .ends_with(&format!("is too long, the maximum is {LONGEST:?}"))
    };
    let long = keeper.mutex("long").lease(Lease::fixed(LONGEST * 2));
    assert!(too_long(long.try_lock().await.unwrap_err()));
    let guard = keeper
        .mutex("short")
        .lease(Lease::fixed(LONGEST))
        .try_lock()
        .await
        .unwrap();
    assert!(too_long(guard.extend(LONGEST * 2).await.unwrap_err()));
    guard.unlock().await.unwrap();
}

/// After a flush or an empty restart, no lock is granted before the old holder's deadline.
#[test(long, multi_thread)]
async fn a_server_without_its_data_grants_nothing_until_old_holds_expire() {
    let server = RedisServer::start();
    let keeper = trusted(&server).await;
    for restart in [false, true] {
        let name = format!("held:{restart}");
        let held = keeper.mutex(&name).lease(Lease::fixed(LONGEST)).lock().await.unwrap();
        let other = on(&server).await;
        let warm = other.mutex("warm").lease(Lease::fixed(LONGEST)).lock().await.unwrap();
        warm.unlock().await.unwrap();
        if restart {
            server.restart_empty();
        } else {
            server.query::<()>(&cmd("FLUSHALL")).await;
        }
        let mutex = other.mutex(&name).lease(Lease::fixed(LONGEST));
        let taken = soon("the lock", async {
            loop {
                match mutex.try_lock().await {
                    Ok(guard) => return guard,
                    Err(error) => assert!(!error.is_contention(), "nobody has it: {error:?}"),
                }
            }
        })
        .await;
        assert!(matches!(held.state(), HoldState::Lost(_)), "two holders");
        taken.unlock().await.unwrap();
        wait_until("what did not count, undone", SOON, async || {
            !server.keys().await.contains(&name)
        })
        .await;
    }
}

/// The master dies before replicating a grant, and the holder misses the failover. The new master grants
/// nothing until that hold has expired.
#[test(long, multi_thread)]
async fn after_a_failover_nothing_is_granted_until_old_holds_expire() {
    let group = ReplicatedGroup::builder().proxied_links().start().await;
    let keeper = keeper_with(&group, &guarded()).await;
    let first = keeper.mutex("first").lease(Lease::fixed(LONGEST)).wait(SOON);
    soon("the lock", first.lock()).await.unwrap().unlock().await.unwrap();
    // This keeper has a fixed address and never finds the new master.
    let on_old_master = on(&group.nodes()[0]).await;
    group.cut_link(1);
    group.cut_link(2);
    let held = on_old_master
        .mutex("name")
        .lease(Lease::fixed(LONGEST))
        .lock()
        .await
        .unwrap();
    assert!(!has(&group, 1, "name").await && !has(&group, 2, "name").await);
    group.nodes()[0].kill();
    let mutex = keeper.mutex("name").lease(Lease::fixed(LONGEST)).wait(SOON);
    let taken = soon("the lock", mutex.lock()).await.unwrap();
    assert!(matches!(held.state(), HoldState::Lost(_)), "two holders");
    assert!(taken.token() > held.token());
    taken.unlock().await.unwrap();
}
