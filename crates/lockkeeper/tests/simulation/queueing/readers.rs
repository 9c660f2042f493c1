//! The waiting readers of a keeper on Redis share one ticket, and enter together.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::Matcher;
use lockkeeper::{Keeper, Lease, Polling, Refusal, RwLock};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{acquires, duration_of, ms, releases, secs, soon, spawn, within_an_hour};

const SETTLE: Duration = ms(200);

/// Reads for `work` in a task, which returns the time of the grant.
fn reading(lock: RwLock, work: Duration) -> JoinHandle<Instant> {
    spawn(async move {
        let _guard = lock.read().await.unwrap();
        let granted = Instant::now();
        sleep(work).await;
        granted
    })
}

fn writing(lock: RwLock) -> JoinHandle<Instant> {
    spawn(async move {
        let _guard = lock.write().await.unwrap();
        Instant::now()
    })
}

async fn grants_of(calls: Vec<JoinHandle<Instant>>) -> Vec<Instant> {
    let ended = within_an_hour(join_all(calls)).await;
    ended.into_iter().map(Result::unwrap).collect()
}

/// The requests for `count` readers that wait behind as many writers of their keeper.
async fn requests_for(store: Store, count: usize) -> usize {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let held = keeper.rwlock("a").write().await.unwrap();
    let mut calls: Vec<_> = (0..count).map(|_| writing(keeper.rwlock("a"))).collect();
    sleep(SETTLE).await;
    calls.extend((0..count).map(|_| reading(keeper.rwlock("a"), Duration::ZERO)));
    sleep(SETTLE).await;

    drop(held);
    grants_of(calls).await;
    link.count(&Matcher::requests())
}

#[test(paused, model = STORES)]
async fn ten_times_the_readers_and_writers_cost_at_most_fifteen_times_the_requests(store: Store) {
    let few = requests_for(store, 20).await;
    let many = requests_for(store, 200).await;

    assert!(many <= 15 * few, "{few} and {many}");
}

#[test(paused, model = [2_u64, 3, 250])]
async fn no_later_writer_overtakes_the_readers_behind_the_first(count: u64) {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.set_latency(ms(20));
    let lock = |number| keeper.rwlock("a").lease(Lease::renewed(secs(20 + number % 3)));
    let readers = (0..count).map(|number| reading(lock(number), Duration::ZERO)).collect();
    sleep(secs(1)).await;
    let writer = writing(fleet.keeper().rwlock("a"));
    sleep(SETTLE).await;

    let released = Instant::now();
    drop(held);

    let last_reader = grants_of(readers).await.into_iter().max().unwrap();
    let written = soon("the writer", writer).await.unwrap();
    assert!(last_reader < written);
    assert!(written - released < ms(250), "the ticket was left to expire");
}

#[test(paused)]
async fn a_steady_stream_of_readers_does_not_starve_a_writer() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.set_latency(ms(20));
    spawn(async move {
        for _ in 0..2_000 {
            reading(keeper.rwlock("a"), ms(50));
            sleep(ms(5)).await;
        }
    });
    sleep(SETTLE).await;
    let writer = writing(fleet.keeper().rwlock("a"));
    sleep(SETTLE).await;

    drop(held);

    let waited = duration_of(writer).await;
    assert!(waited < ms(250), "{waited:?}");
}

#[test(paused)]
async fn a_steady_stream_of_readers_returns_to_one_round_trip() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.set_latency(ms(20));
    let stream = keeper.clone();
    spawn(async move {
        for _ in 0..200 {
            reading(stream.rwlock("a"), secs(10));
            sleep(ms(5)).await;
        }
    });
    sleep(SETTLE).await;
    drop(held);
    sleep(SETTLE).await;

    let waited = duration_of(async { keeper.rwlock("a").read().await.unwrap() }).await;

    assert_eq!(waited, ms(40));
}

#[test(paused)]
async fn a_reader_does_not_sleep_through_the_pause_of_one_that_polls() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let lock = fleet.keeper().rwlock("a");
    reading(lock.clone().polling(Polling::every(secs(10))), Duration::ZERO);
    sleep(SETTLE).await;
    let reader = reading(lock, Duration::ZERO);
    sleep(SETTLE).await;

    drop(held);

    let waited = duration_of(reader).await;
    assert!(waited < ms(10), "{waited:?}");
}

#[test(paused)]
async fn closing_reports_a_refused_release_although_another_reader_was_freed() {
    let fleet = Fleet::on(Store::Redis);
    let (link, keeper) = fleet.process(Keeper::builder());
    let first = keeper.rwlock("a").read().await.unwrap();
    let second = keeper.rwlock("a").read().await.unwrap();
    link.on(releases("a")).times(1).refuse(Refusal::Permission);
    drop_when_lost!(first);
    drop_when_lost!(second);

    let report = keeper.close().await;

    assert_eq!(report.unconfirmed, ["a"]);
}

#[test(paused)]
async fn a_follower_whose_reply_is_lost_still_enters() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let readers = (0..4).map(|_| reading(keeper.rwlock("a"), ms(10))).collect();
    sleep(SETTLE).await;
    link.on(acquires("a")).nth(3).lose_replies();

    drop(held);

    soon("the readers", grants_of(readers)).await;
    soon("a writer", writing(fleet.keeper().rwlock("a"))).await.unwrap();
}
