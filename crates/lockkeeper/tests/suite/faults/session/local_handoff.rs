//! Local hand-off, where one entry serves a run of callers.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::{Error, Keeper, Lease, LossReason, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{Store, wait_until};

use super::{PATIENCE, enqueue};
use crate::fixture::clock::SteeredClock;
use crate::fixture::{SessionStore, Site, ms, soon};

const NAME: &str = "turns";

type Locking<'a> = BoxFuture<'a, Result<MutexGuard, Error>>;

/// Enqueues callers by polling their futures once.
fn queued(mutex: &Mutex, count: usize) -> Vec<Locking<'_>> {
    let mut queue: Vec<_> = (0..count).map(|_| mutex.lock().boxed()).collect();
    assert!(queue.iter_mut().all(|locking| locking.now_or_never().is_none()));
    queue
}

/// A keeper behind the relay whose clock stands, so that only the test uses up its budget.
async fn stopped_keeper(site: &Site) -> (Keeper, SteeredClock) {
    let clock = SteeredClock::running();
    clock.stop();
    let builder = Keeper::builder().clock(clock.clone());
    (builder.connect(&site.relayed_url()).await.unwrap(), clock)
}

/// Returns the first guard of a run, with callers queued behind it. A hold that began without waiters starts no run.
async fn begin_run(mutex: &Mutex, waiting: usize) -> (MutexGuard, Vec<Locking<'_>>) {
    let direct = mutex.lock().await.unwrap();
    let mut queue = queued(mutex, waiting + 1);
    assert_eq!(direct.unlock().await, Ok(Unlocked::Freed));
    (soon("the first of the run", queue.remove(0)).await.unwrap(), queue)
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn one_entry_serves_a_block_of_callers_and_then_another_process(store: SessionStore) {
    let site = Site::on(store).await;
    let ((keeper, _clock), other) = tokio::join!(stopped_keeper(&site), site.keeper());
    let mutex = keeper.mutex(NAME);
    let block = if store == SessionStore::Postgres { 1_024 } else { 64 };
    let (mut guard, mut queue) = begin_run(&mutex, usize::try_from(block).unwrap()).await;
    let (outsider, first) = (enqueue(&other, NAME).await, guard.token().get());
    assert!(first % 64 == 0 || store == SessionStore::Postgres);
    for turn in 1..block {
        assert_eq!(guard.unlock().await, Ok(Unlocked::HandedOff));
        guard = queue.remove(0).await.unwrap();
        assert_eq!(guard.token().get(), first + turn);
    }
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    let outsider = soon("the other process", outsider).await.unwrap().unwrap();
    let token = outsider.token();
    assert!(token.get() >= first + block);
    drop(outsider);
    assert!(soon("the next run", queue.remove(0)).await.unwrap().token() > token);
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn the_budget_ends_by_time(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, clock) = stopped_keeper(&site).await;
    let mutex = keeper.mutex(NAME);
    let (first, mut queue) = begin_run(&mutex, 2).await;
    clock.put_forward(ms(1));
    assert_eq!(first.unlock().await, Ok(Unlocked::HandedOff));
    let second = queue.remove(0).await.unwrap();
    clock.put_forward(ms(1));
    assert_eq!(second.unlock().await, Ok(Unlocked::Freed));
}

/// The grant takes far longer than the budget.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn each_local_holder_has_its_whole_fixed_lease_after_a_slow_grant(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, clock) = stopped_keeper(&site).await;
    let mutex = keeper.mutex(NAME).lease(Lease::fixed(Duration::from_secs(5)));
    let direct = mutex.lock().await.unwrap();
    let (whole, mut queue) = (direct.remaining(), queued(&mutex, 3));
    // Unlike the release, the next request has the end of the name's range of keys, a path without its number, or a role.
    let text = match store {
        SessionStore::Consensus(Store::Etcd) => "turns0",
        SessionStore::Consensus(Store::ZooKeeper) => "-lock-\0",
        SessionStore::Postgres => r#""role":"mutex""#,
    };
    site.relay.hold_requests_from(text);
    direct.unlock().await.unwrap();
    wait_until("the request", PATIENCE, async || site.relay.held_bytes() > 0).await;
    clock.put_forward(ms(100));
    site.relay.release();

    let first = soon("the slow grant", queue.remove(0)).await.unwrap();
    clock.put_forward(Duration::from_micros(1_500));
    assert_eq!(first.unlock().await, Ok(Unlocked::HandedOff));
    let second = queue.remove(0).await.unwrap();
    assert_eq!(second.remaining(), whole);
    clock.put_forward(Duration::from_micros(1));
    assert_eq!(second.unlock().await, Ok(Unlocked::Freed));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_forced_unlock_ends_the_run(store: SessionStore) {
    let site = Site::on(store).await;
    let ((keeper, _clock), operator) = tokio::join!(stopped_keeper(&site), site.keeper());
    let mutex = keeper.mutex(NAME);
    let (first, mut queue) = begin_run(&mutex, 1).await;
    let (outsider, token) = (enqueue(&operator, NAME).await, first.token());
    assert_eq!(operator.force_unlock(NAME).await, Ok(true));
    let outsider = soon("the other process", outsider).await.unwrap().unwrap();
    assert!(
        outsider.token().get() >= token.get() + 64,
        "a fence rejects the whole run"
    );

    assert_eq!(soon("the loss", first.lost()).await, LossReason::GoneOnServer);
    assert_eq!(first.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    assert!((&mut queue[0]).now_or_never().is_none());
    let token = outsider.token();
    drop(outsider);
    assert!(soon("a new grant", queue.remove(0)).await.unwrap().token() > token);
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn later_callers_do_not_cost_a_waiter_its_position(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, other) = tokio::join!(site.keeper(), site.keeper());
    let held = other.fair_mutex(NAME).lock().await.unwrap();
    let (early, late) = (enqueue(&keeper, NAME).await, enqueue(&other, NAME).await);
    let mutex = keeper.mutex(NAME);
    let _behind = queued(&mutex, 2);
    held.unlock().await.unwrap();
    let _early = soon("the first waiter", early).await.unwrap().unwrap();
    assert!(!late.is_finished());
}
