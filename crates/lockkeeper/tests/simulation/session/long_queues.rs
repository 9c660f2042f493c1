//! Many waiters of one keeper, each with its own entry. Only the first of them polls.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::simulation::{CallKind, Fault, Flavour, Matcher, SessionOptions};
use lockkeeper::{Error, Keeper, Refusal};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::simulated_store::{Process, SimulatedSessionStore};
use crate::fixture::{SteeredClock, ms, secs, spawn};

/// Longer than the time between two polls, which is 30 seconds and some jitter.
const ONE_POLL: Duration = secs(35);

async fn fair_waiters(keeper: &Keeper, count: usize) -> Vec<JoinHandle<Result<(), Error>>> {
    let mutexes = (0..count).map(|_| keeper.fair_mutex("a"));
    let waiters: Vec<_> = mutexes
        .map(|mutex| spawn(async move { mutex.lock().await.map(drop) }))
        .collect();
    sleep(secs(1)).await;
    waiters
}

/// A process whose watches lose each event, and do not notice.
async fn without_events(store: &SimulatedSessionStore) -> Process {
    let options = SessionOptions {
        response_timeout: secs(3_600),
        ..SessionOptions::default()
    };
    let process = store.process_with(Keeper::builder(), options).await;
    process.link.on(Matcher::signals()).black_hole();
    process
}

#[test(paused, model = Flavour::ALL)]
async fn a_longer_queue_costs_no_more_polls(flavour: Flavour) {
    let mut polls = Vec::new();
    for count in [20, 200] {
        let store = SimulatedSessionStore::on(flavour);
        let holder = store.process().await;
        let other = store.process().await;
        let _held = holder.fair_mutex("a").lock().await.unwrap();
        let _waiters = fair_waiters(&other, count).await;

        let reads = || other.link.count(&Matcher::kind(CallKind::Read));
        let before = reads();
        sleep(secs(40)).await;
        polls.push(reads() - before);
    }

    // Ten times the waiters cause less than twice the reads.
    assert!(polls[1] < polls[0] * 2, "{polls:?}");
}

#[test(paused, model = Flavour::ALL)]
async fn a_long_queue_is_served_without_any_event(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = without_events(&store).await;
    let held = holder.fair_mutex("a").lock().await.unwrap();
    let mut waiters = fair_waiters(&other, 60).await;

    for waiter in waiters.drain(..20) {
        waiter.abort();
    }

    // Without events, each of the other 40 waiters may need a poll.
    drop(held);
    for result in timeout(ONE_POLL * 40, join_all(waiters)).await.unwrap() {
        result.unwrap().unwrap();
    }
}

#[test(paused, model = Flavour::ALL)]
async fn waiters_that_enqueue_again_in_another_order_are_served_without_any_event(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = without_events(&store).await;
    let held = holder.fair_mutex("a").lock().await.unwrap();
    let waiters = fair_waiters(&other, 10).await;

    let random_delay = |_: &_| Some(Fault::DelayRequest(ms(fastrand::u64(..50))));
    store.network.choose(random_delay);
    store.model.end_sessions(&other.link);
    sleep(secs(60)).await;

    drop(held);
    for result in timeout(ONE_POLL * 10, join_all(waiters)).await.unwrap() {
        result.unwrap().unwrap();
    }
}

#[test(paused, model = Flavour::ALL)]
async fn all_waiters_of_a_long_queue_learn_of_an_outage(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process().await;
    let _held = holder.fair_mutex("a").lock().await.unwrap();
    let waiters = fair_waiters(&other, 100).await;

    other.link.partition();
    for result in timeout(secs(45), join_all(waiters)).await.unwrap() {
        assert_matches!(result, Ok(Err(Error::Unreachable { .. })));
    }
}

#[test(paused, model = Flavour::ALL)]
async fn one_poll_makes_up_for_a_lost_event_of_many_readers(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = without_events(&store).await;
    let held = holder.rwlock("a").write().await.unwrap();
    let lock = other.rwlock("a");
    let mut readers = join_all((0..100).map(|_| lock.read()));
    timeout(secs(1), &mut readers).await.unwrap_err();

    drop(held);
    assert!(timeout(ONE_POLL, readers).await.unwrap().iter().all(Result::is_ok));
}

#[test(paused, model = Flavour::ALL)]
async fn a_waiter_behind_callers_that_are_not_polled_still_polls(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process().await;
    let _held = holder.fair_mutex("a").lock().await.unwrap();
    let mutex = other.fair_mutex("a");

    let mut forgotten = join_all((0..20).map(|_| mutex.lock()));
    assert!(poll_immediate(&mut forgotten).await.is_none());
    sleep(secs(1)).await;

    let _waiter = fair_waiters(&other, 1).await;
    let reads = || other.link.count(&Matcher::kind(CallKind::Read).named("a"));
    let before = reads();
    sleep(secs(34)).await;
    assert_eq!(reads() - before, 1);
}

/// After a failed first request, a waiter has its position before it has subscribed.
#[test(paused, model = Flavour::ALL)]
async fn a_waiter_whose_session_ends_before_it_subscribes_enqueues_again(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let clock = SteeredClock::running();
    let builder = Keeper::builder().clock(clock.clone());
    let other = store.process_with(builder, SessionOptions::default()).await;
    let held = holder.fair_mutex("a").lock().await.unwrap();
    let _first = fair_waiters(&other, 1).await;

    // The second waiter's first request is refused, and the reply to its retry is held back.
    let commits = || other.link.on(Matcher::kind(CallKind::Commit).named("a"));
    commits().times(1).refuse(Refusal::NotReady);
    let reply = commits().nth(2).hold_replies();
    let second = fair_waiters(&other, 1).await.remove(0);
    assert_eq!(reply.times_fired(), 1);

    // By the keeper's clock, the session of 30 seconds ends before that reply arrives.
    clock.put_forward(secs(31));
    reply.release();
    sleep(secs(5)).await;

    drop(held);
    timeout(secs(10), second).await.unwrap().unwrap().unwrap();
}
