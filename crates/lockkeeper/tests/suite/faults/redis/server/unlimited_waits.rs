//! A call without a wait limit reports a silent server after the configured time, at every stage of its wait.

use std::time::{Duration, Instant};

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::{Matcher, Proxy, RedisServer, real_time};

use crate::fixture::spawn;

const PATIENCE: Duration = Duration::from_secs(2);

async fn impatient_keeper() -> (RedisServer, Proxy, Keeper) {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let builder = Keeper::builder().unreachable_after(PATIENCE);
    let keeper = builder.connect(&(proxy.url() + "?response-limit=500ms")).await.unwrap();
    drop(keeper.mutex("warm").lock().await.unwrap());
    (server, proxy, keeper)
}

async fn fails_in_time(mutex: &lockkeeper::Mutex) {
    let started = Instant::now();
    let reported = real_time::timeout(PATIENCE * 4, mutex.lock()).await;
    let took = started.elapsed();
    let error = reported.unwrap_or_else(|_| panic!("no error in {took:?}")).unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(took < PATIENCE + Duration::from_millis(1_500), "{took:?}");
}

/// The queue waits for an earlier release that gets no reply, but not for the whole lease.
#[test(wire)]
async fn behind_a_release_that_is_never_answered() {
    let (_server, proxy, keeper) = impatient_keeper().await;
    let mutex = keeper.mutex("seat").lease(Lease::fixed(Duration::from_secs(60)));
    let guard = mutex.lock().await.unwrap();
    let _hole = proxy.on(Matcher::any()).black_hole();
    drop(guard);
    fails_in_time(&mutex).await;
}

#[test(wire)]
async fn at_a_lock_that_nobody_asked_for_before() {
    let (_server, proxy, keeper) = impatient_keeper().await;
    let _hole = proxy.on(Matcher::any()).black_hole();
    fails_in_time(&keeper.mutex("seat").lease(Lease::renewed(Duration::from_secs(6)))).await;
}

/// An outage that an earlier caller saw must not fail a later caller.
#[test(wire)]
async fn long_after_an_outage() {
    let (_server, proxy, keeper) = impatient_keeper().await;
    let mutex = keeper.mutex("seat").lease(Lease::renewed(Duration::from_secs(3)));
    let hole = proxy.on(Matcher::any()).black_hole();
    let early = mutex
        .clone()
        .wait(Duration::from_millis(1_500))
        .lock()
        .await
        .unwrap_err();
    assert!(early.is_unreachable(), "{early:?}");
    hole.remove();
    real_time::sleep(PATIENCE).await;
    let hole = proxy.on(Matcher::any()).black_hole();
    let started = Instant::now();
    let error = mutex.lock().await.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(
        started.elapsed() >= PATIENCE - Duration::from_millis(100),
        "{:?}",
        started.elapsed()
    );
    drop(hole);
}

/// While the queue waits for its subscription, `try_lock` must not return a stale "busy".
#[test(wire)]
async fn a_try_asks_while_a_subscription_hangs() {
    let (server, proxy, keeper) = impatient_keeper().await;
    let other = Keeper::connect(&server.url()).await.unwrap();
    let _held = other.mutex("seat").lock().await.unwrap();
    let hanging = proxy.on(Matcher::command("SUBSCRIBE")).black_hole();
    let waiting = keeper.mutex("seat");
    let waiting = spawn(async move { waiting.lock().await.map(drop) });
    hanging.fired().await;
    let _hole = proxy.on(Matcher::any()).black_hole();
    // The queue reuses its last refusal for 100 ms.
    real_time::sleep(Duration::from_millis(150)).await;
    let error = keeper.mutex("seat").try_lock().await.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    waiting.abort();
}
