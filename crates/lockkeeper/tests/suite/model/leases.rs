//! Long waits and long work against short leases, and what a timeout says about the holder.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Lease, Unlocked};

use crate::fixture::spawn;

/// After waiting for 20 s, the waiter still gets its full lease of 12 s. From bsm/redislock#74.
#[test(paused)]
async fn a_long_waiter_gets_its_whole_lease() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let second = Duration::from_secs(1);
    let guard = keeper.mutex("l").lock().await.unwrap();

    let started = tokio::time::Instant::now();
    let waiting = spawn(async move {
        let guard = other.mutex("l").lease(Lease::fixed(12 * second)).lock().await.unwrap();
        (started.elapsed(), guard.remaining())
    });

    tokio::time::sleep(20 * second).await;
    guard.unlock().await.unwrap();

    let (waited, remaining) = waiting.await.unwrap();
    assert!(waited >= 20 * second && waited < 21 * second, "{waited:?}");

    // The holder trusts its lease less the margin of a second and a small allowance for clock drift.
    assert!(remaining > 10 * second && remaining < 12 * second, "{remaining:?}");
}

/// Extensions let a minute of work finish under a five-second lease. From mike-marcacci/node-redlock#103.
#[test(paused)]
async fn work_and_extend_in_turn_outlast_the_lease() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let second = Duration::from_secs(1);
    let lease = Lease::fixed(5 * second);
    let guard = keeper.mutex("steps").lease(lease).lock().await.unwrap();

    for _ in 0..20 {
        tokio::time::advance(3 * second).await;
        assert_matches!(other.mutex("steps").try_lock().await, Err(Error::Busy { .. }));
        guard.extend(5 * second).await.unwrap();
    }

    tokio::time::advance(3 * second).await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused)]
async fn a_timeout_names_the_holder_on_time_and_at_a_limited_rate() {
    let keeper = Keeper::embedded();
    let peer = keeper.embedded_peer().unwrap();
    let names: Vec<_> = (0..30).map(|number| format!("order:{number}")).collect();
    let _guard = peer.multi_lock(&names).lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;

    let timeout = Duration::from_secs(2);
    let wait = async |name: &str| keeper.mutex(name).max_wait(timeout).lock().await.unwrap_err();

    // Thirty callers of one name all learn who holds it. The holder is looked up shortly before the timeout, when
    // the hold is not yet 32 s old.
    for error in join_all((0..30).map(|_| wait("order:1"))).await {
        let text = error.to_string();
        assert!(
            text.starts_with("timed out after 2s waiting for \"order:1\": held by "),
            "{text}"
        );
        assert!(
            text.contains(&format!("(pid {}) for 31s", std::process::id())),
            "{text}"
        );
    }

    // A keeper starts at most ten lookups a second. So of thirty callers of different names, only ten learn the holder.
    let is_named = |error: &Error| matches!(error, Error::TimedOut { held_by: Some(_), .. });
    let errors = join_all(names.iter().map(|name| wait(name))).await;
    assert_eq!(errors.into_iter().filter(is_named).count(), 10);

    let several = keeper.multi_lock(["free", "order:2"]).max_wait(timeout);
    assert!(is_named(&several.lock().await.unwrap_err()));
}
