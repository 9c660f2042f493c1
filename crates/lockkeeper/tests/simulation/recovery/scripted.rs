//! Bad states that have outlasted their cause, each in one exact situation.

use std::time::Duration;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Layout, Polling};
use tokio::time::{Instant, sleep};

use super::load::{Comparison, Demand, Disturbance, Waiting, Workload};
use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{ROUND_TRIP, SimulatedRedis, ms, secs, spawn, timed};
use crate::world::{self, Object};

/// The `max_wait` of the callers that time out and come back.
const SHORT_WAIT: Duration = secs(1);

/// Starts two tasks that repeat a call for a minute, so that one of them is always waiting.
async fn retry_in_two_tasks<F>(call: impl Fn() -> F + Clone + Send + 'static)
where
    F: Future<Output = Result<(), Error>> + Send,
{
    for _ in 0..2 {
        let call = call.clone();
        spawn(async move {
            let end = Instant::now() + secs(60);
            while Instant::now() < end {
                drop(call().await);
            }
        });
        sleep(SHORT_WAIT / 2).await;
    }
}

/// Asserts that each of ten calls in a row is served within two short waits.
async fn assert_newcomers_are_served<G>(acquire: impl AsyncFn() -> Result<G, Error>) {
    for _ in 0..10 {
        let (guard, waited) = timed(acquire()).await;
        drop(guard.unwrap());
        assert!(waited < SHORT_WAIT * 2, "{waited:?}");

        sleep(ms(370)).await;
    }
}

#[test(paused, model = STORES)]
async fn writers_that_time_out_and_come_back_let_new_readers_in(store: Store) {
    let fleet = Fleet::on(store);
    let reading = fleet.keeper().rwlock("a").max_wait(secs(4));
    let writing = fleet.keeper().rwlock("a").max_wait(SHORT_WAIT);
    let _long_read = reading.read().await.unwrap();

    retry_in_two_tasks(move || {
        let writing = writing.clone();
        async move { writing.write().await.map(drop) }
    })
    .await;

    assert_newcomers_are_served(async || reading.read().await).await;
}

#[test(paused, model = STORES)]
async fn calls_for_many_permits_that_time_out_and_come_back_let_single_ones_in(store: Store) {
    let fleet = Fleet::on(store);
    let modest = fleet.keeper().semaphore("a").permits(3).max_wait(secs(4));
    let greedy = fleet.keeper().semaphore("a").permits(3).max_wait(SHORT_WAIT);
    let _long_hold = modest.acquire().await.unwrap();

    retry_in_two_tasks(move || {
        let greedy = greedy.clone();
        async move { greedy.acquire_many(3).await.map(drop) }
    })
    .await;

    assert_newcomers_are_served(async || modest.acquire().await).await;
}

#[test(paused, model = SESSION_STORES)]
async fn a_writer_that_was_already_waiting_inherits_the_place_of_one_that_times_out(store: Store) {
    let fleet = Fleet::on(store);
    let holding = fleet.keeper().rwlock("a");
    let writing = fleet.keeper().rwlock("a");
    let late = fleet.keeper().rwlock("a");
    let guard = holding.write().await.unwrap();

    // Two writers of one process share an entry in the queue. The first times out after a third writer has queued.
    let impatient = writing.clone().max_wait(SHORT_WAIT);
    spawn(async move { impatient.write().await });
    let heir = spawn(async move { writing.write().await.unwrap().token() });
    sleep(SHORT_WAIT / 2).await;
    let latecomer = spawn(async move { late.write().await.unwrap().token() });
    sleep(SHORT_WAIT).await;
    drop(guard);

    assert!(heir.await.unwrap() < latecomer.await.unwrap());
}

#[test(paused, model = STORES)]
async fn a_crowd_of_writers_that_time_out_sends_few_requests(store: Store) {
    let fleet = Fleet::on(store);
    let _guard = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let writing = keeper.rwlock("a").max_wait(SHORT_WAIT);

    for _ in 0..1_000 {
        let writing = writing.clone();
        spawn(async move { writing.write().await });
        sleep(ms(5)).await;
    }

    // Far fewer than one for each of the thousand callers.
    let requests = link.count(&Matcher::requests());
    assert!(requests < 100, "{requests}");
}

#[test(paused)]
async fn a_poller_takes_its_turn_although_the_tries_of_its_process_succeed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let busy = redis.client().semaphore("a").permits(5);
    let polling = redis.client().semaphore("a").permits(5);

    // These holds overlap, so all permits are never free by chance.
    spawn(async move {
        for _ in 0..400 {
            let busy = busy.clone();
            spawn(async move {
                let _permit = busy.acquire().await.unwrap();
                sleep(ms(60)).await;
            });
            sleep(ms(25)).await;
        }
    });

    // Meanwhile, other callers of the poller's process keep getting single permits.
    let trying = polling.clone();
    spawn(async move {
        for _ in 0..20 {
            drop(trying.try_acquire().await);
            sleep(ms(500)).await;
        }
    });
    sleep(ms(100)).await;

    // A poller joins the server's queue once it has waited for a second, and is served soon after that.
    let (permits, waited) = timed(polling.polling(Polling::every(ms(100))).acquire_many(5)).await;

    drop(permits.unwrap());
    assert!(waited < ms(1_500), "{waited:?}");
}

#[test(model = [Waiting::PollsEvery(ms(100)), Waiting::LacksChannels])]
fn waiters_without_signals_work_off_a_backlog(waiting: Waiting) {
    let workload = Workload {
        store: world::Store::Redis,
        object: Object::PlainMutex,
        processes: vec![waiting; 4],
        demands: vec![Demand {
            reads: false,
            max_wait: None,
        }],
        interval: ms(25),
        work: ms(5),
        lease: secs(30),
    };

    let comparison = Comparison::of(&workload, Disturbance::LongHold, 1).expect("a healthy workload");

    assert!(comparison.has_recovered(), "{comparison:#?}");
}

#[test(paused)]
async fn one_poll_of_a_counting_semaphore_serves_all_waiting_callers() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let polling = redis.client().counting_semaphore("a").polling(Polling::every(secs(1)));
    let start = Instant::now();

    let mut callers = Vec::new();
    for number in 0..10 {
        let polling = polling.clone();
        callers.push(spawn(async move {
            polling.acquire().await.unwrap();
            sleep(ms(20)).await;
            if number % 2 == 0 {
                polling.release(1).await.unwrap();
            } else {
                assert!(polling.release_if_exists(1).await.unwrap());
            }
        }));
    }
    sleep(ms(100)).await;
    redis.client().counting_semaphore("a").release(1).await.unwrap();

    for caller in callers {
        caller.await.unwrap();
    }
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());
}

/// One collision costs these callers seconds, so the comparison fails unless both of its runs make the same calls.
#[test]
fn slow_pollers_of_a_semaphore_work_off_a_backlog() {
    let workload = Workload {
        store: world::Store::Redis,
        object: Object::Semaphore,
        processes: vec![Waiting::PollsEvery(ms(2_200)); 4],
        demands: vec![Demand {
            reads: false,
            max_wait: None,
        }],
        interval: ms(275),
        work: ms(50),
        lease: secs(5),
    };

    let comparisons: Vec<_> = (0..40)
        .filter_map(|seed| Comparison::of(&workload, Disturbance::LongHold, seed))
        .collect();

    assert!(comparisons.len() >= 20, "too few runs were healthy");
    for comparison in comparisons {
        assert!(comparison.has_recovered(), "{comparison:#?}");
    }
}

#[test(paused)]
async fn a_reader_that_is_killed_while_it_waits_costs_only_one_short_write() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let writing = redis.client().rwlock("a").max_wait(ms(100));
    let guard = writing.write().await.unwrap();

    let killed = redis.client();
    let doomed = killed.rwlock("a");
    spawn(async move { doomed.read().await });
    redis.wait_for_subscriber("a").await;
    killed.link.crash();
    guard.unlock().await.unwrap();

    // Other readers keep arriving, but leave the lock free most of the time.
    let reading = redis.client().rwlock("a");
    spawn(async move {
        for _ in 0..1_000 {
            let reading = reading.clone();
            spawn(async move {
                let _guard = reading.read().await.unwrap();
                sleep(ROUND_TRIP).await;
            });
            sleep(ms(12)).await;
        }
    });

    // The writer tries once a second, and only its first call fails.
    let mut failed_writes = Vec::new();
    for number in 0..10 {
        sleep(secs(1)).await;
        if writing.write().await.is_err() {
            failed_writes.push(number);
        }
    }
    assert_eq!(failed_writes, [0]);
}
