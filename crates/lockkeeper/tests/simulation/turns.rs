//! Tests that a process which gets an object serves the callers that are waiting then, and no later one.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Link, Matcher};
use lockkeeper::{Error, Keeper, Polling, Refusal, RwLock, RwLockWriteGuard};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{duration_of, ms, secs, soon, spawn, wait_until, within_an_hour};

const WORK: Duration = ms(5);

/// Enough for a new process to connect, and to take or give up its place on the server.
const SETTLE: Duration = ms(50);

/// A call in a task, which returns how long it has waited.
type Call = JoinHandle<Result<Duration, Error>>;

fn spawn_call<G: Send>(acquire: impl Future<Output = Result<G, Error>> + Send + 'static, work: Duration) -> Call {
    let called = Instant::now();
    spawn(async move {
        let _guard = acquire.await?;
        let waited = called.elapsed();
        sleep(work).await;
        Ok(waited)
    })
}

fn spawn_write(lock: &RwLock) -> Call {
    let lock = lock.clone();
    spawn_call(async move { lock.write().await }, WORK)
}

async fn spawn_writes(lock: &RwLock, count: usize, interval: Duration) -> Vec<Call> {
    let mut calls = Vec::new();
    for _ in 0..count {
        calls.push(spawn_write(lock));
        sleep(interval).await;
    }
    calls
}

/// Starts a steady stream of reads, of which four overlap, so that the lock is never free by chance.
async fn start_overlapping_reads(lock: &RwLock, length: Duration) {
    let lock = lock.clone();
    spawn(async move {
        for _ in 0..1_000 {
            let lock = lock.clone();
            spawn_call(async move { lock.read().await }, length);
            sleep(length / 4).await;
        }
    });
    sleep(length).await;
}

/// The wait of each call. All must succeed.
async fn waits_of(calls: Vec<Call>) -> Vec<Duration> {
    let ended = within_an_hour(join_all(calls)).await;
    ended.into_iter().map(|call| call.unwrap().unwrap()).collect()
}

#[test(paused, model = STORES)]
async fn the_writers_of_one_process_keep_up_among_long_reads(store: Store) {
    let fleet = Fleet::on(store);
    start_overlapping_reads(&fleet.keeper().rwlock("a"), ms(500)).await;

    let writes = spawn_writes(&fleet.keeper().rwlock("a"), 60, ms(250)).await;

    let waits = waits_of(writes).await;
    assert!(waits.iter().all(|waited| *waited < ms(1_250)), "{waits:?}");
}

/// A process whose first writer has just got the lock, while others were waiting behind it.
struct Cohort {
    link: Link,
    keeper: Keeper,
    guard: RwLockWriteGuard,
    writers: Vec<Call>,
}

impl Cohort {
    async fn of(fleet: &Fleet, count: usize, configure: fn(RwLock) -> RwLock) -> Self {
        let earlier = fleet.keeper().rwlock("a").write().await.unwrap();
        let (link, keeper) = fleet.process(Keeper::builder());

        let lock = keeper.rwlock("a");
        let first = spawn(async move { lock.write().await });
        sleep(SETTLE).await;
        let writers = spawn_writes(&configure(keeper.rwlock("a")), count, ms(1)).await;

        drop(earlier);
        let guard = soon("the first writer", first).await.unwrap().unwrap();
        Self {
            link,
            keeper,
            guard,
            writers,
        }
    }
}

async fn settled_queue_length(fleet: &Fleet) -> usize {
    sleep(SETTLE * 4).await;
    fleet.keeper().inspect("a").await.unwrap().waiting.len()
}

async fn assert_all_fail(calls: Vec<Call>, is_expected: fn(&Error) -> bool) {
    for call in calls {
        let error = soon("an error", call).await.unwrap().unwrap_err();
        assert!(is_expected(&error), "{error:?}");
    }
}

#[test(paused, model = SESSION_STORES)]
async fn a_grant_gives_at_most_sixteen_writers_their_own_entries(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 40, |lock| lock).await;

    // The other writers share one entry.
    assert_eq!(settled_queue_length(&fleet).await, 16 + 1);
    assert_eq!(cohort.keeper.stats().waiting, 40);

    drop(cohort.guard);
    waits_of(cohort.writers).await;
    assert_eq!(cohort.keeper.stats().acquired, 1 + 40);
}

#[test(paused, model = SESSION_STORES)]
async fn writers_that_arrive_after_the_grant_share_one_entry(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock).await;

    spawn_writes(&cohort.keeper.rwlock("a"), 5, ms(1)).await;

    assert_eq!(settled_queue_length(&fleet).await, 3 + 1);
}

#[test(paused, model = SESSION_STORES)]
async fn separated_writers_time_out_on_time(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock.max_wait(secs(1))).await;
    assert_eq!(settled_queue_length(&fleet).await, 3);

    let is_on_time = |error: &Error| matches!(error, Error::TimedOut { waited, .. } if *waited == secs(1));
    assert_all_fail(cohort.writers, is_on_time).await;

    assert_eq!(cohort.keeper.stats().timed_out, 3);
    assert_eq!(settled_queue_length(&fleet).await, 0);
}

#[test(paused, model = SESSION_STORES)]
async fn a_separated_writer_that_times_out_before_its_first_reply_reports_a_busy_lock(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock.max_wait(SETTLE)).await;

    let _held = cohort.link.on(Matcher::requests()).hold_replies();

    assert_all_fail(cohort.writers, Error::is_busy).await;
}

#[test(paused, model = SESSION_STORES)]
async fn separated_writers_use_up_their_attempts(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock.polling(Polling::every(secs(1)).attempts(2))).await;
    assert_eq!(settled_queue_length(&fleet).await, 3);

    assert_all_fail(cohort.writers, |error| matches!(error, Error::AttemptsExhausted { .. })).await;

    assert_eq!(settled_queue_length(&fleet).await, 0);
}

#[test(paused, model = SESSION_STORES)]
async fn a_cancelled_separated_writer_removes_its_entry(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock).await;
    assert_eq!(settled_queue_length(&fleet).await, 3);

    cohort.writers[1].abort();

    assert_eq!(settled_queue_length(&fleet).await, 2);
    assert_eq!(cohort.keeper.stats().waiting, 2);
}

#[test(paused, model = SESSION_STORES)]
async fn closing_fails_the_separated_writers(store: Store) {
    let fleet = Fleet::on(store);
    let cohort = Cohort::of(&fleet, 3, |lock| lock).await;
    assert_eq!(settled_queue_length(&fleet).await, 3);

    drop_when_lost!(cohort.guard);
    assert!(cohort.keeper.close().await.unconfirmed.is_empty());

    assert_all_fail(cohort.writers, |error| matches!(error, Error::Closed)).await;
    assert_eq!(settled_queue_length(&fleet).await, 0);
}

#[test(paused, model = SESSION_STORES)]
async fn a_release_wakes_a_poller_on_a_store_with_sessions(store: Store) {
    let fleet = Fleet::on(store);
    let guard = fleet.keeper().mutex("a").lock().await.unwrap();
    let polling = fleet.keeper().mutex("a").polling(Polling::every(secs(10)));
    let call = spawn_call(async move { polling.lock().await }, WORK);
    sleep(secs(1)).await;

    drop(guard);

    let waited = soon("the poller", call).await.unwrap().unwrap();
    assert!((secs(1)..secs(1) + SETTLE).contains(&waited), "{waited:?}");
}

/// Why a process on Redis gets no signals. In both cases, it pauses for a second between its attempts.
#[derive(Clone, Copy, Debug)]
enum NoSignals {
    Polls,
    LacksChannels,
}

#[test(paused, model = [NoSignals::Polls, NoSignals::LacksChannels])]
async fn a_process_without_signals_skips_its_pause_only_for_the_cohort(reason: NoSignals) {
    let fleet = Fleet::on(Store::Redis);
    let earlier = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.on(Matcher::kind(CallKind::Subscribe)).refuse(Refusal::Permission);
    let lock = match reason {
        NoSignals::Polls => keeper.rwlock("a").polling(Polling::every(secs(1))),
        NoSignals::LacksChannels => keeper.rwlock("a"),
    };

    // Four writers wait when the first gets the lock, and a fifth arrives just after that.
    let cohort = spawn_writes(&lock, 4, WORK).await;
    drop(earlier);
    wait_until("the first grant", || keeper.stats().acquired == 1).await;
    let latecomer = spawn_write(&lock);

    let took = duration_of(waits_of(cohort)).await;
    assert!(took < SETTLE, "{took:?}");

    let waited = soon("the latecomer", latecomer).await.unwrap().unwrap();
    assert!(waited >= secs(1), "{waited:?}");
}

#[test(paused)]
async fn a_poller_gets_its_turn_between_the_long_cohorts_of_another() {
    let fleet = Fleet::on(Store::Redis);
    let crowded = fleet.keeper().rwlock("a").polling(Polling::every(ms(50)));
    for _ in 0..10 {
        let lock = crowded.clone();
        spawn(async move {
            for _ in 0..1_000 {
                let _guard = lock.write().await.unwrap();
                sleep(ms(400)).await;
            }
        });
    }

    // Each cohort lasts four seconds, and the rival needs one to take a ticket.
    let rival = fleet.keeper().rwlock("a").polling(Polling::every(secs(1)));
    for _ in 0..10 {
        sleep(secs(1)).await;
        let waited = waits_of(vec![spawn_write(&rival)]).await[0];
        assert!(waited < secs(10), "{waited:?}");
    }
}

#[test(paused)]
async fn a_cohort_of_pollers_ignores_the_subscription_of_an_earlier_waiter() {
    let fleet = Fleet::on(Store::Redis);
    let cohort = Cohort::of(&fleet, 4, |lock| lock.polling(Polling::every(secs(1)))).await;
    sleep(WORK).await;

    drop(cohort.guard);

    let took = duration_of(waits_of(cohort.writers)).await;
    assert!(took < SETTLE, "{took:?}");
}

#[test(paused, model = STORES)]
async fn timed_writers_among_overlapping_reads_recover_from_a_timeout(store: Store) {
    let fleet = Fleet::on(store);
    let reading = fleet.keeper().rwlock("a");
    start_overlapping_reads(&reading, ms(800)).await;

    // One long read makes the first writers time out. Each leaves the next only 600 ms, which is less than a read.
    spawn_call(async move { reading.read().await }, secs(2));
    sleep(SETTLE).await;
    let writing = fleet.keeper().rwlock("a").max_wait(secs(1));
    let writes = spawn_writes(&writing, 40, ms(600)).await;

    let ended = within_an_hour(join_all(writes)).await;
    let served = ended.iter().filter(|call| matches!(call, Ok(Ok(_)))).count();
    assert!(served >= 15, "{served} of 40");
}

#[test(paused, model = STORES)]
async fn a_label_changes_no_order(store: Store) {
    let fleet = Fleet::on(store);
    let [holder, first, second] = [(); 3].map(|()| fleet.keeper());
    let guard = holder.mutex("a").lock().await.unwrap();
    let call = |mutex: lockkeeper::Mutex| spawn_call(async move { mutex.lock().await }, secs(1));

    // The first process keeps its place when its first caller leaves.
    let leaving = call(first.mutex("a").label("leaving"));
    sleep(SETTLE).await;
    let later = call(second.mutex("a"));
    sleep(SETTLE).await;
    let staying = call(first.mutex("a").label("staying"));
    sleep(SETTLE).await;
    leaving.abort();
    sleep(SETTLE).await;
    drop(guard);

    let waits = waits_of(vec![staying, later]).await;
    assert!(waits[0] < secs(1) && waits[1] > secs(1), "{waits:?}");
}
