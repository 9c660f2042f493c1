//! The latest total that a keeper's callers declare reaches the server, whoever waits and whatever arrives late.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, Keeper, Refusal, Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, SESSION_STORES, STORES, Store};
use crate::fixture::{acquires, duration_of, ms, secs, soon, spawn};

/// Starts a call, and gives it the time to join the server's queue.
async fn waiting(semaphore: Semaphore, permits: u32) -> JoinHandle<Result<SemaphorePermit, Error>> {
    let call = spawn(async move { semaphore.acquire_many(permits).await });
    sleep(ms(200)).await;
    assert!(!call.is_finished());
    call
}

#[test(paused, model = STORES)]
async fn a_first_total_serves_the_waiter_that_declares_none(store: Store) {
    let fleet = Fleet::on(store);
    let semaphore = fleet.keeper().semaphore("s");
    let first = waiting(semaphore.clone(), 1).await;

    let both = async {
        (
            semaphore.permits(3).acquire().await.unwrap(),
            first.await.unwrap().unwrap(),
        )
    };

    let took = duration_of(soon("both permits", both)).await;
    assert!(took < ms(100), "{took:?}");
}

#[test(paused, model = STORES)]
async fn a_raised_total_serves_the_waiter_that_declares_none(store: Store) {
    for held in [0, 1] {
        let fleet = Fleet::on(store);
        let other = fleet.keeper().semaphore("s");
        other.set_permits(1).await.unwrap();
        let _held = if held > 0 { other.acquire().await.ok() } else { None };
        let semaphore = fleet.keeper().semaphore("s");
        let first = waiting(semaphore.clone(), 2 - held).await;

        let both = async {
            (
                semaphore.permits(3).acquire().await.unwrap(),
                first.await.unwrap().unwrap(),
            )
        };

        let took = duration_of(soon("both permits", both)).await;
        assert!(took < ms(100), "{took:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_total_is_stored_although_its_caller_has_left(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let semaphore = keeper.semaphore("s");
    let first = waiting(semaphore.clone(), 1).await;
    link.set_latency(ms(20));

    semaphore.permits(3).max_wait(ms(1)).acquire().await.unwrap_err();

    let _served = soon("the first caller", first).await.unwrap().unwrap();
}

#[test(paused, model = STORES)]
async fn a_removed_semaphore_is_declared_again_from_behind_a_waiter_without_a_total(store: Store) {
    let fleet = Fleet::on(store);
    let semaphore = fleet.keeper().semaphore("s");
    let held = semaphore.clone().permits(1).acquire().await.unwrap();
    let first = waiting(semaphore.clone(), 1).await;
    let _second = waiting(semaphore.clone().permits(1), 1).await;

    fleet.keeper().semaphore("s").remove().await.unwrap();

    let _served = soon("the first caller", first).await.unwrap().unwrap();
    drop(held);
}

#[test(paused, model = STORES)]
async fn a_total_that_keeps_changing_does_not_cost_the_head_its_place(store: Store) {
    let fleet = Fleet::on(store);
    fleet.keeper().semaphore("s").set_permits(2).await.unwrap();
    for rival in [fleet.keeper(), fleet.keeper(), fleet.keeper()] {
        spawn(async move {
            for _ in 0..1_000 {
                let _permit = rival.semaphore("s").acquire().await.unwrap();
                sleep(ms(100)).await;
            }
        });
        sleep(ms(33)).await;
    }
    let semaphore = fleet.keeper().semaphore("s");
    let changing = semaphore.clone().max_wait(ms(20));
    let head = spawn(async move { semaphore.permits(2).acquire_many(2).await });
    sleep(ms(1)).await;

    spawn(async move {
        for total in [3, 2].into_iter().cycle().take(1_000) {
            drop(changing.clone().permits(total).acquire().await);
        }
    });

    let waited = duration_of(async { soon("the head", head).await.unwrap().unwrap() }).await;
    assert!(waited < ms(400), "{waited:?}");
}

#[test(paused, model = STORES)]
async fn the_kept_attempt_of_the_head_obeys_a_lowered_total(store: Store) {
    let fleet = Fleet::on(store);
    let other = fleet.keeper().semaphore("s");
    let one = other.clone().permits(3).acquire().await.unwrap();
    let two = other.acquire_many(2).await.unwrap();
    let semaphore = fleet.keeper().semaphore("s");
    let head = waiting(semaphore.clone().permits(3), 1).await;

    semaphore.permits(2).max_wait(ms(50)).acquire().await.unwrap_err();
    drop(one);
    sleep(secs(2)).await;
    assert!(!head.is_finished());

    drop(two);
    let _permit = soon("the head", head).await.unwrap().unwrap();
    assert_eq!(other.total_permits().await.unwrap(), 2);
}

#[test(paused, model = SESSION_STORES)]
async fn a_total_that_is_lowered_during_the_grant_does_not_cost_the_head_its_place(store: Store) {
    for delay in (0..200).step_by(10) {
        let fleet = Fleet::on(store);
        let other = fleet.keeper().semaphore("s");
        let one = other.clone().permits(3).acquire().await.unwrap();
        let two = other.acquire_many(2).await.unwrap();
        let (link, keeper) = fleet.process(Keeper::builder());
        let head = waiting(keeper.semaphore("s").permits(3), 1).await;
        let rival = waiting(fleet.keeper().semaphore("s"), 1).await;
        link.set_latency(ms(20));

        drop(one);
        sleep(ms(delay)).await;
        drop(keeper.semaphore("s").permits(2).max_wait(ms(1)).acquire().await);
        sleep(secs(1)).await;

        assert!(head.is_finished() || !rival.is_finished(), "{delay}");
        drop(two);
    }
}

#[test(paused)]
async fn a_cancelled_try_that_arrives_late_does_not_bring_its_total_back() {
    let fleet = Fleet::on(Store::Redis);
    let (link, keeper) = fleet.process(Keeper::builder());
    let semaphore = keeper.semaphore("s");
    drop(semaphore.clone().permits(5).acquire().await.unwrap());
    let delay = link.on(acquires("s")).times(1).delay_requests(secs(1));
    let old = semaphore.clone().permits(5);
    let cancelled = spawn(async move { old.try_acquire().await });
    delay.fired().await;
    cancelled.abort();
    sleep(ms(10)).await;

    drop(semaphore.clone().permits(3).acquire().await.unwrap());
    sleep(secs(5)).await;

    assert_eq!(semaphore.total_permits().await.unwrap(), 3);
    assert_eq!(semaphore.available_permits().await.unwrap(), 3);
}

#[test(paused, model = STORES)]
async fn storing_a_new_total_takes_no_permit_from_a_try(store: Store) {
    let fleet = Fleet::on(store);
    let held = fleet.keeper().semaphore("s").permits(1).acquire().await.unwrap();
    let semaphore = fleet.keeper().semaphore("s");
    let first = waiting(semaphore.clone().permits(1), 1).await;
    drop(held);
    let _first = soon("the first caller", first).await.unwrap().unwrap();

    let _second = semaphore.clone().permits(2).try_acquire().await.unwrap();
    semaphore.set_permits(10).await.unwrap();
    sleep(secs(5)).await;

    assert_eq!(semaphore.available_permits().await.unwrap(), 8);
}

#[test(paused, model = STORES)]
async fn a_change_after_a_lost_reply_is_declared_only_a_few_times(store: Store) {
    let fleet = Fleet::on(store);
    let _held = fleet.keeper().semaphore("s").permits(3).acquire_many(3).await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    link.on(Matcher::requests().named("s")).times(1).lose_replies();
    let semaphore = keeper.semaphore("s");
    let _head = waiting(semaphore.clone().permits(3), 1).await;
    sleep(secs(5)).await;

    semaphore.permits(2).try_acquire().await.unwrap_err();
    sleep(secs(5)).await;

    let requests = link.count(&Matcher::requests().named("s"));
    assert!(requests < 40, "{requests}");
}

#[test(paused, model = STORES)]
async fn a_total_is_declared_after_the_head_that_had_it_has_timed_out(store: Store) {
    let fleet = Fleet::on(store);
    fleet.keeper().semaphore("s").set_permits(1).await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let outage = link.on(Matcher::requests().named("s")).refuse_connections();
    let semaphore = keeper.semaphore("s");
    let head = waiting(semaphore.clone().permits(3).max_wait(secs(1)), 1).await;
    let without_total = waiting(semaphore.clone(), 2).await;
    let _with_total = waiting(semaphore.permits(3), 1).await;

    head.await.unwrap().unwrap_err();
    outage.remove();

    let _served = soon("two permits", without_total).await.unwrap().unwrap();
}

#[test(paused)]
async fn a_delayed_declaration_does_not_undo_a_later_total() {
    let fleet = Fleet::on(Store::Redis);
    let _held = fleet.keeper().semaphore("s").permits(1).acquire().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let semaphore = keeper.semaphore("s");
    let head = waiting(semaphore.clone(), 1).await;
    let delay = link
        .on(Matcher::kind(CallKind::Operate))
        .times(1)
        .delay_requests(secs(1));
    semaphore
        .clone()
        .permits(5)
        .max_wait(ms(1))
        .acquire()
        .await
        .unwrap_err();
    delay.fired().await;
    head.abort();
    sleep(ms(10)).await;

    drop(semaphore.clone().permits(3).try_acquire().await.unwrap());
    sleep(secs(5)).await;

    assert_eq!(semaphore.total_permits().await.unwrap(), 3);
}

#[test(paused)]
async fn a_stream_of_callers_behind_a_head_without_a_total_declares_once_a_second() {
    let fleet = Fleet::on(Store::Redis);
    let _held = fleet.keeper().semaphore("s").permits(1).acquire().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let _head = waiting(keeper.semaphore("s"), 1).await;

    let later = keeper.semaphore("s").permits(1).max_wait(ms(10));
    for _ in 0..250 {
        later.acquire().await.unwrap_err();
    }

    assert_eq!(link.count(&Matcher::kind(CallKind::Operate)), 3);
}

#[test(paused)]
async fn a_refused_total_fails_only_the_callers_that_declare_it() {
    let fleet = Fleet::on(Store::Redis);
    let (link, keeper) = fleet.process(Keeper::builder());
    let semaphore = keeper.semaphore("s");
    let first = waiting(semaphore.clone(), 1).await;
    link.on(Matcher::kind(CallKind::Operate)).refuse(Refusal::Permission);

    let refused = soon("an error", semaphore.permits(3).acquire()).await;

    assert_matches!(refused, Err(Error::Refused { .. }));
    assert!(!first.is_finished());
}

#[test(paused, model = STORES)]
async fn an_unchanged_total_costs_no_request(store: Store) {
    let requests_of = async |declares: bool| {
        let fleet = Fleet::steady(store);
        let other = fleet.keeper().semaphore("s").permits(1);
        let _held = other.acquire().await.unwrap();
        let (link, keeper) = fleet.process(Keeper::builder());
        let semaphore = keeper.semaphore("s");
        let semaphore = if declares { semaphore.permits(1) } else { semaphore };

        for _ in 0..4 {
            waiting(semaphore.clone(), 1).await;
        }
        link.count(&Matcher::requests().named("s"))
    };

    assert!(requests_of(true).await <= requests_of(false).await);
}
