//! Tests local hand-off on the stores with sessions. One entry on the server serves several callers in a row.
//!
//! Such a series is a *run*. It ends after the hand-off budget, by default 1.5 ms, or when the *block* of tokens that
//! the grant has reserved is used up. A block has 64 tokens, or 1,024 on PostgreSQL.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::simulation::SessionOptions;
use lockkeeper::{Error, Keeper, Lease, LossReason, Mutex, MutexGuard, Unlocked};

use super::simulated_store::Process;
use super::*;
use crate::fixture::{SteeredClock, ms, secs, soon};

const NAME: &str = "turns";

type Locking<'a> = BoxFuture<'a, Result<MutexGuard, Error>>;

/// Enqueues callers by polling their futures once.
fn enqueue(mutex: &Mutex, count: usize) -> Vec<Locking<'_>> {
    let mut queue: Vec<_> = (0..count).map(|_| mutex.lock().boxed()).collect();
    assert!(queue.iter_mut().all(|locking| locking.now_or_never().is_none()));
    queue
}

/// A keeper whose clock is stopped, so that only the test uses up its hand-off budget.
async fn stopped_keeper(store: &SimulatedSessionStore) -> (Process, SteeredClock) {
    let clock = SteeredClock::running();
    clock.stop();
    let builder = Keeper::builder().clock(clock.clone());
    // No session limits the deadline of a short lease.
    let options = SessionOptions {
        session_limits: (secs(30), Duration::MAX),
        ..SessionOptions::default()
    };
    (store.process_with(builder, options).await, clock)
}

/// Returns the first guard of a run, with callers queued behind it. A hold that began without waiters starts no run.
async fn begin_run(mutex: &Mutex, waiting: usize) -> (MutexGuard, Vec<Locking<'_>>) {
    let direct = mutex.lock().await.unwrap();
    let mut queue = enqueue(mutex, waiting + 1);
    assert_eq!(direct.unlock().await.unwrap(), Unlocked::Freed);
    (soon("the first of the run", queue.remove(0)).await.unwrap(), queue)
}

#[test(paused, model = Flavour::ALL)]
async fn one_entry_serves_a_block_of_callers_and_then_another_process(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let ((keeper, _clock), other) = tokio::join!(stopped_keeper(&store), store.process());
    let mutex = keeper.mutex(NAME);
    let block = if flavour == Postgres { 1_024 } else { 64 };
    let (mut guard, mut queue) = begin_run(&mutex, usize::try_from(block).unwrap()).await;
    let outsider = store.enqueue(&other, NAME).await;

    let first = guard.token().get();
    assert!(first % 64 == 0 || flavour == Postgres);

    for turn in 1..block {
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::HandedOff);
        guard = queue.remove(0).await.unwrap();
        assert_eq!(guard.token().get(), first + turn);
    }

    // One request was for the hold before the run.
    assert_eq!(keeper.link.count(&commits(NAME)), 2);

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let (outsider, _) = soon("the other process", outsider).await.unwrap().unwrap();
    let token = outsider.token();
    assert!(token.get() >= first + block);

    drop(outsider);
    assert!(soon("the next run", queue.remove(0)).await.unwrap().token() > token);
}

#[test(paused, model = Flavour::ALL)]
async fn the_budget_ends_by_time(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let (keeper, clock) = stopped_keeper(&store).await;
    let mutex = keeper.mutex(NAME);
    let (first, mut queue) = begin_run(&mutex, 2).await;

    clock.put_forward(ms(1));
    assert_eq!(first.unlock().await.unwrap(), Unlocked::HandedOff);
    let second = queue.remove(0).await.unwrap();

    clock.put_forward(ms(1));
    assert_eq!(second.unlock().await.unwrap(), Unlocked::Freed);
}

/// The grant takes far longer than the hand-off budget.
#[test(paused, model = Flavour::ALL)]
async fn each_local_holder_has_its_whole_fixed_lease_after_a_slow_grant(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let (keeper, clock) = stopped_keeper(&store).await;
    let mutex = keeper.mutex(NAME).lease(Lease::fixed(secs(5)));
    let direct = mutex.lock().await.unwrap();
    let whole = direct.remaining();

    let mut queue = enqueue(&mutex, 3);
    let request = keeper.link.on(commits(NAME)).nth(1).hold_requests();
    direct.unlock().await.unwrap();
    soon("the request", request.fired()).await;
    clock.put_forward(ms(100));
    request.release();

    // The second guard begins at the very end of the budget, and still has its whole lease.
    let first = soon("the slow grant", queue.remove(0)).await.unwrap();
    clock.put_forward(Duration::from_micros(1_500));
    assert_eq!(first.unlock().await.unwrap(), Unlocked::HandedOff);
    let second = queue.remove(0).await.unwrap();
    assert_eq!(second.remaining(), whole);
    clock.put_forward(Duration::from_micros(1));
    assert_eq!(second.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = Flavour::ALL)]
async fn a_forced_unlock_ends_the_run(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let ((keeper, _clock), operator) = tokio::join!(stopped_keeper(&store), store.process());
    let mutex = keeper.mutex(NAME);
    let (first, mut queue) = begin_run(&mutex, 1).await;
    let outsider = store.enqueue(&operator, NAME).await;

    let token = first.token();
    assert!(operator.force_unlock(NAME).await.unwrap());
    let (outsider, _) = soon("the other process", outsider).await.unwrap().unwrap();
    assert!(
        outsider.token().get() >= token.get() + 64,
        "a fence rejects the whole run"
    );

    assert_eq!(soon("the loss", first.lost()).await, LossReason::GoneOnServer);
    assert_lost!(first.unlock().await, LossReason::GoneOnServer);
    assert!((&mut queue[0]).now_or_never().is_none());

    let token = outsider.token();
    drop(outsider);
    assert!(soon("a new grant", queue.remove(0)).await.unwrap().token() > token);
}

#[test(paused, model = Flavour::ALL)]
async fn later_callers_do_not_cost_a_waiter_its_position(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let (keeper, other) = tokio::join!(store.process(), store.process());

    let held = other.fair_mutex(NAME).lock().await.unwrap();
    let early = store.enqueue(&keeper, NAME).await;
    let late = store.enqueue(&other, NAME).await;
    let mutex = keeper.mutex(NAME);
    let _behind = enqueue(&mutex, 2);

    held.unlock().await.unwrap();
    let _early = soon("the first waiter", early).await.unwrap().unwrap();
    assert!(!late.is_finished());
}
