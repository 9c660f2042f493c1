//! Only one caller asks for the keeper's entry in the server's queue, and the others cannot cost it that place.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, HoldState, Keeper};
use tokio::time::{Instant, sleep};

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{RESPONSE_TIMEOUT, acquires, duration_of, ms, secs, soon, spawn, within_an_hour};

#[test(paused, model = SESSION_STORES)]
async fn an_outage_of_the_second_writer_does_not_cost_the_first_its_place(store: Store) {
    let fleet = Fleet::on(store);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    keeper.mutex("session").lock().await.unwrap().unlock().await.unwrap();
    link.set_latency(ms(20));
    let write = |keeper: Keeper| spawn(async move { keeper.rwlock("a").max_wait(secs(60)).write().await });

    let first = write(keeper.clone());
    sleep(ms(10)).await;
    let outage = link.on(Matcher::kind(CallKind::Commit)).black_hole();
    let _second = write(keeper);
    sleep(ms(200)).await;
    let rival = write(fleet.keeper());
    sleep(secs(12)).await;
    outage.remove();
    sleep(secs(5)).await;
    drop(held);

    let _guard = soon("the first writer", first).await.unwrap().unwrap();
    assert!(!rival.is_finished());
}

#[test(paused, model = STORES)]
async fn a_crowd_of_writers_that_call_at_once_adds_one_entry(store: Store) {
    let fleet = Fleet::on(store);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.set_latency(ms(20));

    let locks = (0..200).map(|_| keeper.rwlock("a"));
    let writers: Vec<_> = locks
        .map(|lock| spawn(async move { lock.write().await?.unlock().await }))
        .collect();
    sleep(secs(1)).await;

    assert_eq!(keeper.stats().revocations, 0);
    let requests = link.count(&Matcher::requests().named("a"));
    assert!(requests <= 5, "{requests}");
    drop(held);
    for ended in within_an_hour(join_all(writers)).await {
        ended.unwrap().unwrap();
    }
}

#[test(paused, model = STORES)]
async fn a_lead_that_is_not_polled_delays_the_next_writer_only_briefly(store: Store) {
    let fleet = Fleet::on(store);
    let held = fleet.keeper().rwlock("a").write().await.unwrap();
    let lock = fleet.keeper().rwlock("a");
    let mut lead = pin!(lock.write());
    assert!(poll_immediate(&mut lead).await.is_none());
    sleep(ms(100)).await;
    drop(held);

    let waited = duration_of(async { lock.write().await.unwrap() }).await;

    assert!(waited < RESPONSE_TIMEOUT + secs(1), "{waited:?}");
    let _served = soon("the lead", lead).await.unwrap();
}

/// The lead's grant has arrived, but its entry is revoked before it reads that reply.
#[test(paused, model = SESSION_STORES)]
async fn an_overdue_lead_does_not_use_a_grant_that_was_revoked(store: Store) {
    let fleet = Fleet::on(store);
    let mutex = fleet.keeper().mutex("a");
    let mut lead = pin!(mutex.lock());
    assert!(poll_immediate(&mut lead).await.is_none());
    sleep(ms(100)).await;

    let second = soon("the second caller", mutex.lock()).await.unwrap();

    assert!(poll_immediate(&mut lead).await.is_none());
    sleep(secs(1)).await;
    assert!(poll_immediate(&mut lead).await.is_none());
    assert_eq!(second.state(), HoldState::Held);
    drop(second);
    assert_eq!(soon("the lead", lead).await.unwrap().state(), HoldState::Held);
}

#[test(paused)]
async fn a_slow_caller_does_not_stall_a_semaphore_on_redis() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().semaphore("a").permits(1).acquire().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let acquire = |keeper: Keeper| spawn(async move { keeper.semaphore("a").acquire().await });
    link.on(acquires("a")).times(1).black_hole();
    let _slow = acquire(keeper.clone());
    sleep(ms(50)).await;
    let next = acquire(keeper);
    sleep(ms(50)).await;

    drop(held);

    let waited = duration_of(next).await;
    assert!(waited < ms(10), "{waited:?}");
}

#[test(paused)]
async fn a_late_probe_for_other_permits_does_not_cost_the_head_its_ticket() {
    let fleet = Fleet::on(Store::Redis);
    let held = fleet.keeper().semaphore("a").permits(2).acquire_many(2).await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let acquire = |keeper: Keeper, permits| spawn(async move { keeper.semaphore("a").acquire_many(permits).await });
    link.on(acquires("a")).times(1).delay_replies(ms(500));
    let _late = acquire(keeper.clone(), 1);
    sleep(ms(50)).await;
    let head = acquire(keeper, 2);
    sleep(ms(50)).await;
    let _rival = acquire(fleet.keeper(), 2);
    sleep(secs(1)).await;

    drop(held);

    let _served = soon("the head", head).await.unwrap().unwrap();
}

#[test(paused, model = STORES)]
async fn a_second_candidate_sends_no_request(store: Store) {
    let fleet = Fleet::on(store);
    let _leader = fleet.keeper().election("a").campaign().await.unwrap();
    let requests_of = async |candidates: usize| {
        let (link, keeper) = fleet.process(Keeper::builder());
        let election = keeper.election("a").max_wait(ms(500));
        join_all((0..candidates).map(|_| election.campaign())).await;
        link.count(&Matcher::kinds([CallKind::Acquire, CallKind::Commit]).named("a"))
    };

    assert_eq!(requests_of(20).await, requests_of(1).await);
}

#[derive(Clone, Copy, Debug)]
enum Object {
    Mutex,
    FairMutex,
    WriteLock,
    Election,
}

fn objects_on_stores() -> impl Iterator<Item = (Store, Object)> {
    let objects = [Object::Mutex, Object::FairMutex, Object::WriteLock, Object::Election];
    STORES
        .into_iter()
        .flat_map(move |store| objects.map(|object| (store, object)))
}

/// Makes a call that must fail. Returns its error, and how long it took.
async fn failure_of(keeper: &Keeper, object: Object, max_wait: Option<Duration>) -> (Error, Duration) {
    macro_rules! call {
        ($handle:ident, $method:ident) => {
            match max_wait {
                Some(time) => keeper.$handle("a").max_wait(time).$method().await.map(drop),
                None => keeper.$handle("a").$method().await.map(drop),
            }
        };
    }

    let began = Instant::now();
    let result = match object {
        Object::Mutex => call!(mutex, lock),
        Object::FairMutex => call!(fair_mutex, lock),
        Object::WriteLock => call!(rwlock, write),
        Object::Election => call!(election, campaign),
    };
    (result.unwrap_err(), began.elapsed())
}

/// A keeper that has locked once, on a server that is now frozen.
async fn on_a_frozen_server(store: Store) -> (Fleet, Keeper) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    keeper.mutex("session").lock().await.unwrap().unlock().await.unwrap();
    sleep(secs(1)).await;
    fleet.network.freeze(0);
    (fleet, keeper)
}

#[test(paused, model = objects_on_stores())]
async fn two_callers_give_up_on_a_frozen_server_after_ten_seconds_each((store, object): (Store, Object)) {
    for delay in [ms(0), ms(10), secs(2), secs(5)] {
        let (_fleet, keeper) = on_a_frozen_server(store).await;
        let second = async {
            sleep(delay).await;
            failure_of(&keeper, object, None).await
        };

        let (first, second) = tokio::join!(failure_of(&keeper, object, None), second);

        for (error, took) in [first, second] {
            assert!(error.is_unreachable(), "{delay:?}: {error}");
            assert!((secs(10)..ms(10_600)).contains(&took), "{delay:?}: {took:?}");
        }
    }
}

#[test(paused, model = objects_on_stores())]
async fn a_short_wait_behind_a_silent_lead_ends_as_it_would_alone((store, object): (Store, Object)) {
    for max_wait in [ms(100), ms(500), ms(2_900), ms(3_100), secs(6)] {
        let (_fleet, keeper) = on_a_frozen_server(store).await;
        let (alone, _) = failure_of(&keeper, object, Some(max_wait)).await;

        let (_fleet, keeper) = on_a_frozen_server(store).await;
        let lead = keeper.clone();
        let _lead = spawn(async move { failure_of(&lead, object, None).await });
        sleep(ms(10)).await;
        let (behind, _) = failure_of(&keeper, object, Some(max_wait)).await;

        assert_eq!(
            behind.is_unreachable(),
            alone.is_unreachable(),
            "{behind}, and alone {alone}"
        );
        assert_eq!(behind.is_unreachable(), max_wait > ms(100), "{behind}");
    }
}

#[test(paused, model = STORES)]
async fn a_lead_that_is_not_polled_is_no_outage(store: Store) {
    for (age, max_wait) in [(ms(10), ms(500)), (ms(10), secs(2)), (secs(20), ms(1))] {
        let fleet = Fleet::on(store);
        let _held = fleet.keeper().rwlock("a").write().await.unwrap();
        let keeper = fleet.keeper();
        let lock = keeper.rwlock("a");
        let mut lead = pin!(lock.write());
        assert!(poll_immediate(&mut lead).await.is_none());
        sleep(age).await;

        let (error, _) = failure_of(&keeper, Object::WriteLock, Some(max_wait)).await;

        assert!(!error.is_unreachable(), "{age:?}, {max_wait:?}: {error}");
    }
}
