//! Dead, frozen and unreachable servers.
//!
//! Every call fails on time with the right error, and the keeper works again afterwards.

use std::time::{Duration, Instant};

use lockkeeper::{Effect, Error, HoldState, Keeper, Layout, Lease, LossReason, Polling};
use lockkeeper_testkit::{Matcher, Rule, wait_until};
use redis::cmd;
use tokio::time::sleep;

use crate::fixture::bed::{locking, traffic};
use crate::fixture::{Bed, LAYOUTS, SOON, assert_unreachable, ends_on_time, soon, spawn};

/// A fault of the server or the network.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    BlackHole,
    /// New connections are refused and open ones were reset.
    Refusing,
    /// Writes are paused, which includes the scripts.
    Paused,
}

impl Fault {
    async fn begin(self, bed: &Bed) -> Option<Rule> {
        match self {
            Self::Killed => bed.server().kill(),
            Self::Frozen => bed.server().freeze(),
            Self::BlackHole => return Some(bed.proxy().on(Matcher::any()).black_hole()),
            Self::Refusing => {
                bed.proxy().refuse_connections();
                bed.proxy().reset_all();
            }
            Self::Paused => {
                let () = bed.ask(cmd("CLIENT").arg("PAUSE").arg(20_000).arg("WRITE")).await;
            }
        }
        None
    }

    async fn end(self, bed: &Bed, rule: Option<Rule>) {
        match self {
            Self::Killed => bed.server().restart_empty(),
            Self::Frozen => bed.server().thaw(),
            Self::BlackHole => rule.unwrap().remove(),
            Self::Refusing => bed.proxy().accept_connections(),
            Self::Paused => {
                let () = bed.ask(cmd("CLIENT").arg("UNPAUSE")).await;
            }
        }
    }
}

/// Covers a new call, a call that is already waiting, a try and a polling call. None reports contention or
/// returns late, and the keeper recovers. From redisson/redisson#2790 and etcd-io/etcd#10111.
async fn waits_end_on_time(layout: Layout, fault: Fault) {
    let budget = Duration::from_millis(900);
    let limit = Duration::from_millis(300);
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy_within(limit).await;
    let holder = bed.direct().await;
    let held = bed.mutex(&holder, "held").lease(Lease::fixed(Duration::from_secs(60)));
    let guard = held.lock().await.unwrap();
    let mutex = |name: &str| bed.mutex(&keeper, name).wait(budget);
    let started = Instant::now();
    let waiting = locking(&mutex("held"));
    bed.somebody_listens("held").await;
    let rule = fault.begin(&bed).await;
    let polling = Polling::every(Duration::from_millis(40));
    let (free, tried) = (mutex("free"), mutex("tried"));
    let (zero, polled) = (mutex("zero").wait(Duration::ZERO), mutex("polled").polling(polling));
    let (free, tried, zero, polled) = tokio::join!(
        ends_on_time(budget, free.lock()),
        ends_on_time(limit, tried.try_lock()),
        ends_on_time(limit, zero.lock()),
        ends_on_time(budget, polled.lock()),
    );
    for error in [&free, &tried, &zero, &polled] {
        assert_unreachable(error);
    }
    let waited = soon("the wait that was under way", waiting).await.unwrap().map(|_| ());
    let late = Duration::from_millis(1500);
    assert!(
        waited.is_err() && started.elapsed() < budget + late,
        "{waited:?} after {:?}",
        started.elapsed()
    );
    fault.end(&bed, rule).await;
    let mutex = bed.mutex(&keeper, "afterwards").wait(SOON);
    let again = soon("a call after the fault", mutex.lock())
        .await
        .expect("the same keeper works on");
    again.unlock().await.unwrap();
    drop(guard);
    // The proxy keeps black-holed connections open on the server's side, including a subscription.
    bed.proxy().reset_all();
    for name in ["held", "free", "tried", "zero", "polled"] {
        bed.nothing_is_left_of(name).await;
    }
}

/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn waits_end_on_time_with_a_dead_server(layout: Layout) {
    waits_end_on_time(layout, Fault::Killed).await;
}

/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn waits_end_on_time_with_a_frozen_server(layout: Layout) {
    waits_end_on_time(layout, Fault::Frozen).await;
}

/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn waits_end_on_time_in_a_black_hole(layout: Layout) {
    waits_end_on_time(layout, Fault::BlackHole).await;
}

/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn waits_end_on_time_when_refused(layout: Layout) {
    waits_end_on_time(layout, Fault::Refusing).await;
}

/// From redisson/redisson#2790, etcd-io/etcd#10111 and leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn waits_end_on_time_while_writes_are_paused(layout: Layout) {
    waits_end_on_time(layout, Fault::Paused).await;
}

/// A blocking caller has no runtime to provide timers. From redisson/redisson#2790.
#[test(wire)]
fn a_blocking_wait_ends_on_time_on_a_frozen_server() {
    let server = lockkeeper_testkit::RedisServer::start();
    let keeper = Keeper::blocking_connect(&server.url()).unwrap();
    drop(keeper.mutex("warm").blocking_lock().unwrap());
    server.freeze();
    let budget = Duration::from_millis(700);
    let started = Instant::now();
    let error = keeper
        .mutex("frozen")
        .wait(budget)
        .blocking_lock()
        .map(drop)
        .unwrap_err();
    let took = started.elapsed();
    server.thaw();
    assert_unreachable(&error);
    assert!(took >= budget && took < budget + Duration::from_millis(500), "{took:?}");
    drop(
        keeper
            .mutex("frozen")
            .wait(SOON)
            .blocking_lock()
            .expect("the same keeper works on"),
    );
}

/// All connections are half-open. The keeper replaces them by itself.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_black_hole_without_a_reset_is_found_out(layout: Layout) {
    let bed = Bed::new(layout);
    let limit = Duration::from_millis(250);
    let keeper = bed.behind_proxy_within(limit).await;
    let lease = Lease::renewed(Duration::from_secs(3));
    let guard = bed.mutex(&keeper, "kept").lease(lease).lock().await.unwrap();
    // Black-hole only the open connections. New ones work.
    let connections = bed.proxy().connections();
    let hole = bed
        .proxy()
        .on(Matcher::any().when(move |request| request.connection <= connections))
        .black_hole();
    let call = bed.mutex(&keeper, "found-out").wait(Duration::from_secs(4));
    let found = soon("the lock on a new connection", call.lock())
        .await
        .expect("within its wait");
    hole.fired().await;
    assert!(bed.proxy().connections() > connections);
    // The renewal connection is replaced in time too.
    wait_until("a renewal on a new connection", SOON, async || {
        let log = bed.proxy().log();
        log.iter()
            .any(|request| request.connection > connections && request.contains("kept"))
    })
    .await;
    soon("a hold beyond doubt", async {
        wait_until("a confirmed renewal", SOON, async || {
            guard.state() == HoldState::Held && guard.remaining() > Duration::from_secs(2)
        })
        .await;
    })
    .await;
    found.unlock().await.unwrap();
    guard.unlock().await.unwrap();
}

/// Pauses and slow answers are both charged to the budget. From redisson/redisson#5002.
#[test(multi_thread, wire = LAYOUTS)]
async fn polling_ends_on_time_on_a_slow_network(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let _guard = bed.mutex(&holder, "polled").lock().await.unwrap();
    let slow = bed
        .proxy()
        .on(Matcher::scripts())
        .delay_replies(Duration::from_millis(50));
    let budget = Duration::from_millis(700);
    let polling = Polling::every(Duration::from_millis(10)).growing(2.0, Duration::from_secs(1));
    let started = Instant::now();
    let mutex = bed.mutex(&waiter, "polled").polling(polling).wait(budget);
    let error = ends_on_time(budget, mutex.lock()).await;
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    assert!(started.elapsed() >= budget);
    assert!(slow.times_fired() >= 3 && traffic(bed.proxy(), "polled").acquires < 10);
}

/// A cancelled wait returns no guard and does not disturb the holder. From etcd-io/etcd#10111.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_cancelled_wait_leaves_the_holder_alone(layout: Layout) {
    let bed = Bed::new(layout);
    let (holder, waiter) = (bed.direct().await, bed.behind_proxy().await);
    let guard = bed.mutex(&holder, "left").lock().await.unwrap();
    let waiting = locking(&bed.mutex(&waiter, "left"));
    bed.somebody_listens("left").await;
    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());
    bed.nobody_listens().await;
    assert_eq!(
        bed.mutex(&waiter, "left")
            .try_lock()
            .await
            .map(drop)
            .unwrap_err()
            .effect(),
        Effect::None
    );
    let before = traffic(bed.proxy(), "left").acquires;
    guard.unlock().await.unwrap();
    drop(
        soon("the freed lock", bed.mutex(&holder, "left").try_lock())
            .await
            .expect("nobody else took it"),
    );
    assert_eq!(traffic(bed.proxy(), "left").acquires, before);
}

/// `close` has its own time limit and reports what it could not release. From etcd-io/etcd#10111.
#[test(wire, multi_thread)]
async fn closing_in_a_black_hole_ends_on_time_and_is_honest() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    let guard = bed.mutex(&keeper, "stuck").lock().await.unwrap();
    let _hole = bed.proxy().on(Matcher::any()).black_hole();
    let started = Instant::now();
    let report = soon("the end of closing", keeper.close_within(Duration::from_millis(400))).await;
    assert!(
        started.elapsed() < Duration::from_millis(900),
        "{:?}",
        started.elapsed()
    );
    assert_eq!((report.freed.len(), report.unconfirmed), (0, vec!["stuck".to_owned()]));
    assert_eq!(guard.state(), HoldState::Lost(LossReason::KeeperClosed));
}

/// Each call distinguishes busy, unreachable, lost and not held. From leandromoreira/redlock-rb#108.
#[test(multi_thread, wire = LAYOUTS)]
async fn each_outcome_has_an_error_of_its_own(layout: Layout) {
    let bed = Bed::new(layout);
    let limit = Duration::from_millis(200);
    let keeper = bed.behind_proxy_within(limit).await;
    let other = bed.direct().await;
    let held = bed.mutex(&other, "typed").lock().await.unwrap();
    let wait = Duration::from_millis(400);
    let mutex = bed.mutex(&keeper, "typed").wait(wait);
    assert!(matches!(
        mutex.try_lock().await,
        Err(Error::Busy { time_left: Some(_), .. })
    ));
    assert!(matches!(mutex.lock().await, Err(Error::TimedOut { .. })));

    let lease = Lease::fixed(Duration::from_millis(1500));
    let ours = bed.mutex(&keeper, "ours").lease(lease).lock().await.unwrap();
    let doomed = bed.mutex(&keeper, "doomed").lock().await.unwrap();
    let forced = bed.mutex(&keeper, "forced").lock().await.unwrap();
    assert_eq!(other.force_unlock("forced").await, Ok(true));
    assert_eq!(forced.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));

    let hole = bed.proxy().on(Matcher::any()).black_hole();
    assert_unreachable(&mutex.lock().await.unwrap_err());
    assert_unreachable(&mutex.try_lock().await.unwrap_err());
    assert_unreachable(&keeper.inspect("typed").await.unwrap_err());
    assert_unreachable(&keeper.force_unlock("typed").await.unwrap_err());
    let extended = soon("the end of an extension", ours.extend(Duration::from_millis(1600))).await;
    assert!(
        matches!(
            extended,
            Err(Error::Unreachable { .. } | Error::Lost(LossReason::DeadlinePassed))
        ),
        "{extended:?}"
    );
    let lease_over = soon("the deadline", ours.lost()).await;
    assert_eq!(lease_over, LossReason::DeadlinePassed);
    assert_eq!(ours.unlock().await, Err(Error::Lost(LossReason::DeadlinePassed)));
    // The release would retry for the 30 s lease. Dropping the call moves it to the background.
    let release = tokio::time::timeout(Duration::from_millis(300), doomed.unlock()).await;
    assert!(release.is_err(), "{release:?}");
    hole.remove();
    // The black hole also swallowed disconnects, so the server still has the old connections and their subscriptions.
    bed.proxy().reset_all();
    bed.nothing_is_left_of("doomed").await;
    held.unlock().await.unwrap();
    soon("the lock on the same keeper", mutex.wait(SOON).lock())
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
}

/// Many clients back off while the server is down, and all of them reconnect.
#[test(wire, multi_thread)]
async fn a_restart_is_no_storm_of_connections() {
    const KEEPERS: u64 = 20;
    let bed = Bed::new(Layout::Redisson);
    let mut keepers = Vec::new();
    for _ in 0..KEEPERS {
        keepers.push(bed.behind_proxy().await);
    }
    let waiting: Vec<_> = keepers
        .iter()
        .enumerate()
        .map(|(number, keeper)| {
            let mutex = bed
                .mutex(keeper, &format!("storm{}", number % 4))
                .wait(Duration::from_secs(20));
            spawn(async move {
                for _ in 0..200 {
                    let guard = mutex.lock().await?;
                    sleep(Duration::from_millis(5)).await;
                    // The restart may have erased the lock.
                    drop(guard.unlock().await);
                }
                Ok::<_, Error>(())
            })
        })
        .collect();
    bed.somebody_listens("storm").await;
    let before = bed.proxy().connections();
    let away = Instant::now();
    bed.server().kill();
    sleep(Duration::from_millis(2_000)).await;
    let attempts = bed.proxy().connections() - before;
    let away = away.elapsed();
    bed.server().restart_empty();
    // The backoff doubles from 10 ms to 1 s, and jitter may halve it. That allows about 11 attempts in two seconds for
    // each of three connections.
    let most = KEEPERS * 3 * (12 + away.as_secs().saturating_sub(2) * 2);
    assert!(
        attempts > KEEPERS && attempts <= most,
        "{attempts} attempts in {away:?}, {most} expected at most"
    );
    for wait in waiting {
        wait.abort();
        if let Ok(outcome) = wait.await {
            outcome.unwrap();
        }
    }
    for keeper in &keepers {
        let mutex = bed.mutex(keeper, "together").wait(SOON);
        soon("every keeper back", mutex.lock())
            .await
            .unwrap()
            .unlock()
            .await
            .unwrap();
    }
}
