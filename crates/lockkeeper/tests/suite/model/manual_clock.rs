//! The embedded engine on a manual clock, while tokio's clock runs normally.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Clock, Error, HoldState, Keeper, Layout, Lease, LossReason, ManualClock, MutexGuard};
use lockkeeper_testkit::assert_invalid;
use lockkeeper_testkit::lanes::{Lane, Row, Runtime, label};
use lockkeeper_testkit::wait_until;
use tokio::spawn;
use tokio::task::JoinHandle;

use crate::fixture::runs;

const MS: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_mins(1);
const SOON: Duration = Duration::from_secs(30);

/// Runs a case on one thread, and on several.
struct BothRuntimes;

impl BothRuntimes {
    fn rows<F: Future<Output = ()> + 'static>(self, case: fn() -> F) -> [Row; 2] {
        [Runtime::CurrentThread, Runtime::MultiThread]
            .map(|runtime| Row::new(Lane::Model, label(&runtime), move || runtime.block_on(Box::pin(case()))))
    }
}

pub(super) fn two_processes() -> (ManualClock, Keeper, Keeper) {
    let clock = ManualClock::new();
    let keeper = Keeper::builder().clock(clock.clone()).embedded();
    let peer = keeper.embedded_peer().unwrap();
    (clock, keeper, peer)
}

/// Asserts that the task ends after exactly `span`.
async fn assert_ends_after<T>(clock: &ManualClock, span: Duration, task: JoinHandle<T>) -> T {
    clock.advance(span.saturating_sub(MS)).await;
    assert!(!task.is_finished());

    clock.advance(MS).await;
    assert!(task.is_finished());
    task.await.unwrap()
}

const KINDS: [&str; 6] = ["mutex", "plain", "fair", "write", "permit", "leader"];

/// Acquires an object of this kind in a new task, which returns the guard.
fn acquire(keeper: &Keeper, kind: &'static str, lease: Lease) -> JoinHandle<Box<dyn Send>> {
    fn boxed(guard: Result<impl Send + 'static, Error>) -> Box<dyn Send> {
        Box::new(guard.unwrap())
    }

    let keeper = keeper.clone();
    spawn(async move {
        match kind {
            "mutex" => boxed(keeper.mutex(kind).lease(lease).lock().await),
            "plain" => boxed(keeper.mutex(kind).layout(Layout::Plain).lease(lease).lock().await),
            "fair" => boxed(keeper.fair_mutex(kind).lease(lease).lock().await),
            "read" => boxed(keeper.rwlock("write").lease(lease).read().await),
            "write" => boxed(keeper.rwlock(kind).lease(lease).write().await),
            "permit" => boxed(keeper.semaphore(kind).permits(1).lease(lease).acquire().await),
            _ => boxed(keeper.election(kind).lease(lease).campaign().await),
        }
    })
}

#[test(on = BothRuntimes)]
async fn a_waiter_acquires_when_the_lease_expires() {
    for kind in KINDS {
        let (clock, keeper, peer) = two_processes();
        let _crashed = acquire(&peer, kind, Lease::fixed(MINUTE / 10)).await.unwrap();

        assert_ends_after(&clock, MINUTE / 10, acquire(&keeper, kind, Lease::default())).await;
    }
}

#[test(on = BothRuntimes)]
async fn a_wait_timeout_ignores_real_time() {
    let (clock, keeper, peer) = two_processes();
    let _held = peer.mutex("seat").lock().await.unwrap();

    let waiter = spawn(async move { keeper.mutex("seat").max_wait(5 * MS).lock().await });
    tokio::time::sleep(20 * MS).await;

    let result = assert_ends_after(&clock, 5 * MS, waiter).await;
    assert_matches!(result, Err(Error::TimedOut { waited, .. }) if waited == 5 * MS);
}

#[test(on = BothRuntimes)]
async fn a_long_advance_reports_each_loss_at_its_time() {
    let (clock, keeper, peer) = two_processes();
    let kept = keeper.mutex("kept").lock().await.unwrap();
    let forced = keeper.mutex("forced").lock().await.unwrap();
    let hung = keeper.mutex("hung").max_hold(MINUTE).lock().await.unwrap();

    let watch_for_loss = |guard: MutexGuard| {
        let clock = clock.clone();
        spawn(async move { (guard.lost().await, clock.now()) })
    };
    let forced = watch_for_loss(forced);
    let hung = watch_for_loss(hung);

    peer.force_unlock("forced").await.unwrap();
    clock.advance(60 * MINUTE).await;

    // The forced hold is found missing by its first renewal, after a third of the default lease.
    assert_eq!(forced.await.unwrap(), (LossReason::GoneOnServer, MINUTE / 6));
    assert_eq!(hung.await.unwrap(), (LossReason::MaxHoldReached, MINUTE));
    assert_eq!(kept.state(), HoldState::Held);

    let (report, ()) = tokio::join!(keeper.close(), clock.advance(kept.view().margin()));
    assert!(!report.timed_out);
}

#[test(on = BothRuntimes)]
async fn a_period_begins_a_second_early_and_at_most_a_tenth_of_its_length() {
    for (period, early) in [(60 * MINUTE, 1_000 * MS), (2_000 * MS, 200 * MS)] {
        let (clock, keeper, _) = two_processes();
        let job = keeper.job("report").once_per(period);

        // Each row advances the clock further: to just before the early start, to that start, and to the nominal one.
        for (after, is_first) in [
            (Duration::ZERO, true),
            (period - early - MS, false),
            (MS, true),
            (early, false),
        ] {
            clock.advance(after).await;
            assert_eq!(runs(&job).await.unwrap(), is_first, "{period:?}, {after:?}");
        }

        let mark = keeper.inspect("report").await.unwrap().mark;
        assert_eq!(mark, Some(std::time::UNIX_EPOCH + period));
    }
}

#[test(on = BothRuntimes)]
async fn a_call_keeps_the_period_in_which_it_began() {
    let (clock, keeper, peer) = two_processes();
    let job = keeper.job("report").once_per(60 * MINUTE);

    // The call begins in the first hour, and gets the lock in the second.
    clock.advance(50 * MINUTE).await;
    let guard = peer.mutex("report").lock().await.unwrap();
    let waiting = job.clone();
    let waiter = spawn(async move { runs(&waiting).await });

    clock.advance(20 * MINUTE).await;
    drop(guard);

    // It runs for the first hour, so the second is still due.
    assert!(waiter.await.unwrap().unwrap());
    assert!(runs(&job).await.unwrap());
}

#[test(on = BothRuntimes)]
async fn a_barrier_survives_a_long_advance_and_times_out() {
    let (clock, keeper, peer) = two_processes();
    let barrier = keeper.barrier("step", 2);

    let first = spawn(async move { peer.barrier("step", 2).wait().await });
    clock.advance(10 * MINUTE).await;
    barrier.wait().await.unwrap();
    first.await.unwrap().unwrap();

    let alone = spawn(async move { barrier.max_wait(MINUTE).wait().await });
    let waited = assert_ends_after(&clock, MINUTE, alone).await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));
}

/// After a long wait, other processes and readers get a turn of some milliseconds. On a stopped clock, such a turn
/// would never end.
#[test(on = BothRuntimes)]
async fn a_release_needs_no_advance() {
    for kind in KINDS {
        let (clock, keeper, peer) = two_processes();
        for _ in 0..3 {
            let held = acquire(&keeper, kind, Lease::default()).await.unwrap();
            let mut waiters = Vec::new();

            // Waiters of both processes arrive before and after a long wait. Readers compete only with "write".
            let mut start_waiters = || {
                for (keeper, kind) in [(&peer, kind), (&peer, kind), (&keeper, kind), (&peer, "read")] {
                    let waiter = acquire(keeper, kind, Lease::default());
                    waiters.push(spawn(async { drop(waiter.await.unwrap()) }));
                }
            };

            start_waiters();
            clock.advance(2_500 * MS).await;
            start_waiters();

            drop(held);
            for waiter in waiters {
                tokio::time::timeout(SOON / 3, waiter).await.expect(kind).unwrap();
            }
        }
    }
}

#[test(on = BothRuntimes)]
async fn a_task_can_advance_past_a_future_that_is_not_polled() {
    let (clock, keeper, peer) = two_processes();
    let _held = peer.mutex("seat").lock().await.unwrap();

    let mutex = keeper.mutex("seat").max_wait(MINUTE);
    let mut waiter = Box::pin(mutex.lock());
    assert!(futures_util::future::poll_immediate(&mut waiter).await.is_none());

    spawn(async move { clock.advance(2 * MINUTE).await }).await.unwrap();
    assert_matches!(waiter.await, Err(Error::TimedOut { .. }));
}

#[test(on = BothRuntimes)]
async fn a_blocking_caller_acquires_before_its_timeout() {
    // Created outside a runtime, the keepers have threads of their own.
    let (clock, keeper, peer) = std::thread::spawn(two_processes).join().unwrap();
    let _crashed = peer.mutex("seat").lease(Lease::fixed(MINUTE)).lock().await.unwrap();

    let mutex = keeper.mutex("seat").max_wait(MINUTE + MS);
    let waiter = std::thread::spawn(move || mutex.blocking_lock().map(drop));
    wait_until("the waiter", SOON, async || {
        peer.inspect("seat").await.unwrap().waiting.len() == 1
    })
    .await;

    assert_invalid(clock.blocking_advance(MINUTE), "blocking inside async code");
    let advancing = std::thread::spawn(move || clock.blocking_advance(2 * MINUTE));
    advancing.join().unwrap().unwrap();

    wait_until("its end", SOON, async || waiter.is_finished()).await;
    waiter.join().unwrap().unwrap();
}

#[test]
async fn a_real_server_is_rejected() {
    let url = format!("redis://{}", lockkeeper_testkit::free_address());
    let rejected = Keeper::builder().clock(ManualClock::new()).connect(&url).await;
    assert!(rejected.unwrap_err().to_string().contains("embedded"));
}
