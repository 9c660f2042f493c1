//! Closing the keeper while calls are in flight.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Lease, LossReason};
use lockkeeper_testkit::{Matcher, Proxy, RedisServer, wait_until};
use redis::cmd;

use crate::fixture::{soon, spawn};

/// An attempt that is answered "busy" after the keeper was closed must not queue up and wait.
#[test(wire)]
async fn a_direct_attempt_reports_that_the_keeper_closed() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let keeper = Keeper::connect(&proxy.url()).await.unwrap();
    drop(keeper.mutex("warm").lock().await.unwrap());
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.mutex("seat").lock().await.unwrap();
    let slow = proxy.on(Matcher::scripts().containing("seat")).times(1).hold_requests();
    let mutex = keeper.mutex("seat");
    let direct = spawn(async move { mutex.lock().await });
    slow.fired().await;
    keeper.close().await;
    slow.release();
    let reported = soon("the end of the call", direct).await.unwrap();
    assert!(matches!(reported, Err(Error::Closed)), "{reported:?}");
    drop(held);
}

/// `close` waits until an in-flight grant is released.
#[test(wire)]
async fn closing_waits_for_attempts_on_their_way() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let keeper = Keeper::connect(&proxy.url()).await.unwrap();
    drop(keeper.mutex("warm").lock().await.unwrap());
    let slow = proxy.on(Matcher::scripts().containing("seat")).times(1).hold_replies();
    let mutex = keeper.mutex("seat");
    let direct = spawn(async move { mutex.lock().await });
    slow.fired().await;
    let closing = spawn(async move { keeper.close().await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    slow.release();
    let report = soon("the close", closing).await.unwrap();
    let left: bool = server.query(cmd("EXISTS").arg("seat")).await;
    assert!(!left, "{report:?}");
    soon("the call", direct).await.unwrap().unwrap_err();
}

/// A waiter held no lock, so `close` must not count it as freed.
#[test(wire)]
async fn a_waiter_that_is_closed_is_not_reported_as_freed() {
    let server = RedisServer::start();
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.mutex("seat").lock().await.unwrap();
    for _ in 0..10 {
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        let mutex = keeper.mutex("seat");
        let waiting = spawn(async move { mutex.lock().await });
        wait_until("the waiter's queue entry", Duration::from_secs(10), async || {
            other.inspect("seat").await.unwrap().waiting.len() == 1
        })
        .await;
        let report = soon("the close", keeper.close()).await;
        assert!(report.freed.is_empty() && report.unconfirmed.is_empty(), "{report:?}");
        assert!(matches!(waiting.await.unwrap(), Err(Error::Closed)));
        assert!(other.inspect("seat").await.unwrap().waiting.is_empty());
    }
    held.unlock().await.unwrap();
}

#[test(wire)]
async fn a_release_that_the_server_refused_is_not_reported_as_freed() {
    let server = RedisServer::builder().user("app", "on nopass ~* &* +@all").start();
    let url = format!("redis://app:x@{}", server.address());
    let keeper = Keeper::connect(&url).await.unwrap();
    let guard = keeper.mutex("seat").lock().await.unwrap();
    let () = server
        .query(cmd("ACL").arg("SETUSER").arg("app").arg("-@scripting"))
        .await;
    let report = keeper.close().await;
    let left: bool = server.query(cmd("EXISTS").arg("seat")).await;
    assert!(left);
    assert_eq!((report.freed, report.unconfirmed), (vec![], vec!["seat".to_owned()]));
    drop(guard);
}

/// An unsent request needs no clean-up, so a program's exit does not wait for a dead server.
#[test(wire)]
async fn closing_does_not_wait_for_a_server_that_was_never_asked() {
    let server = RedisServer::start();
    let wait = Duration::from_millis(300);
    for kind in ["mutex", "fair", "write", "read", "permit", "multi"] {
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        server.kill();
        let refused = match kind {
            "mutex" => keeper.mutex("seat").wait(wait).lock().await.map(drop),
            "fair" => keeper.fair_mutex("seat").wait(wait).lock().await.map(drop),
            "write" => keeper.rwlock("seat").wait(wait).write().await.map(drop),
            "read" => keeper.rwlock("seat").wait(wait).read().await.map(drop),
            "permit" => keeper.semaphore("seat").wait(wait).acquire().await.map(drop),
            _ => keeper.multi_mutex(["seat", "row"]).wait(wait).lock().await.map(drop),
        };
        assert!(
            refused.as_ref().is_err_and(Error::is_unreachable),
            "{kind}: {refused:?}"
        );
        let began = Instant::now();
        let report = keeper.close().await;
        assert!(began.elapsed() < Duration::from_secs(2), "{kind}: {report:?}");
        assert!(report.unconfirmed.is_empty(), "{kind}: {report:?}");
        server.restart_empty();
    }
}

/// The caller's limit also bounds the removal of a queue entry. An entry that remains is reported.
#[test(wire)]
async fn close_within_keeps_its_limit_despite_a_queue_entry() {
    let server = RedisServer::start();
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.fair_mutex("seat").lock().await.unwrap();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let waiting = keeper.fair_mutex("seat").wait(Duration::from_secs(2));
    let waiting = spawn(async move { waiting.lock().await.map(drop) });
    wait_until("the waiter's queue entry", Duration::from_secs(10), async || {
        other.inspect("seat").await.unwrap().waiting.len() == 1
    })
    .await;
    server.freeze();
    soon("the end of the wait", waiting).await.unwrap().unwrap_err();
    let began = Instant::now();
    let report = keeper.close_within(Duration::from_millis(200)).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    assert!(report.timed_out && report.freed.is_empty(), "{report:?}");
    server.thaw();
    held.unlock().await.unwrap();
    assert!(!keeper.close_within(Duration::from_secs(10)).await.timed_out);
}

#[test(wire)]
async fn closing_ends_calls_that_the_server_leaves_unanswered() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let patient = Keeper::builder().unreachable_after(Duration::from_secs(600));
    let keeper = patient.connect(&proxy.url()).await.unwrap();
    let mutex = keeper.mutex("seat").lease(Lease::fixed(Duration::from_secs(600)));
    let guard = mutex.lock().await.unwrap();
    let election = keeper.election("scheduler");
    proxy.on(Matcher::any()).hold_requests();
    let sent = keeper.round_trips();
    let extending = spawn(async move { guard.extend(Duration::from_secs(900)).await });
    let asking = spawn(async move { election.leader().await });
    wait_until("both requests", Duration::from_secs(10), async || {
        keeper.round_trips() >= sent + 2
    })
    .await;
    keeper.close_within(Duration::from_millis(100)).await;
    let extended = soon("the end of extending", extending).await.unwrap();
    assert!(
        matches!(extended, Err(Error::Lost(LossReason::KeeperClosed))),
        "{extended:?}"
    );
    let asked = soon("the end of asking", asking).await.unwrap();
    assert!(matches!(asked, Err(Error::Closed)), "{asked:?}");
}
