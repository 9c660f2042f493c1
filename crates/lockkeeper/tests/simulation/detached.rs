//! Tests exactly how long a detached hold lasts, what it costs, and what its calls report after a fault.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Flavour, Matcher, ModelOptions, Network, SessionModel};
use lockkeeper::{DetachedHold, Error, HoldState, InvalidInput, Keeper, Layout, LossReason, Unlocked};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, Store};
use crate::fixture::{SimulatedRedis, Warnings, ms, secs, timed};

const STORES: [Store; 3] = [Store::Redis, Store::Etcd, Store::Postgres];

const TIME: Duration = secs(600);

async fn detach(keeper: &Keeper, name: &str) -> DetachedHold {
    keeper.mutex(name).lock().await.unwrap().detach(TIME).await.unwrap()
}

async fn assert_free_after(fleet: &Fleet, expected: Duration) {
    let (guard, waited) = timed(fleet.keeper().mutex("a").lock()).await;
    drop(guard.unwrap());
    assert!(waited.abs_diff(expected) <= ms(20), "{waited:?}");
}

#[test(paused, model = STORES)]
async fn a_hold_lasts_for_its_time_whatever_becomes_of_its_process(store: Store) {
    for crashes in [true, false] {
        let fleet = Fleet::on(store);
        let (link, keeper) = fleet.process(Keeper::builder());
        detach(&keeper, "a").await;

        if crashes {
            link.crash();
        } else {
            keeper.close().await;
        }

        assert_free_after(&fleet, TIME).await;
    }
}

#[test(paused, model = STORES)]
async fn an_extension_counts_from_its_call_and_never_shortens(store: Store) {
    let slack = secs(if store == Store::Redis { 0 } else { 2 });
    for (time, left) in [(TIME, TIME + slack), (secs(10), TIME - secs(100))] {
        let fleet = Fleet::on(store);
        let detached = detach(&fleet.keeper(), "a").await;
        sleep(secs(100)).await;

        let extended = fleet.keeper().mutex("a").extend(&detached, time).await.unwrap();

        assert!(extended.valid_until() >= detached.valid_until());
        assert_free_after(&fleet, left).await;
    }
}

#[test(paused, model = STORES)]
async fn short_extensions_do_not_make_a_hold_last_longer(store: Store) {
    let fleet = Fleet::on(store);
    let mutex = fleet.keeper().mutex("a");
    let detached = mutex.lock().await.unwrap().detach(secs(15)).await.unwrap();
    for _ in 0..100 {
        sleep(ms(200)).await;
        mutex.extend(&detached, secs(2)).await.unwrap();
    }

    let (_, waited) = timed(mutex.lock()).await;

    assert!((ms(1_990)..=secs(5)).contains(&waited), "{waited:?}");
}

/// The old leader may still end the hold at its old time, unless it has moved.
#[test(paused)]
async fn time_that_a_new_leader_has_added_covers_no_extension() {
    let network = Network::new();
    let (model, link) = (SessionModel::new(&network, Flavour::Etcd), network.link());
    let keeper = model.keeper(&link, Keeper::builder());
    let detached = detach(&keeper, "a").await;
    let opens_session = async || {
        let opened = || {
            link.calls(&Matcher::requests().when(|call| call.kind == CallKind::Open))
                .len()
        };
        let before = opened();
        keeper.mutex("a").extend(&detached, TIME / 2).await.unwrap();
        opened() > before
    };
    assert!(!opens_session().await);

    model.restart();

    assert_eq!([opens_session().await, opens_session().await], [true, false]);
}

#[test(paused, model = STORES)]
async fn a_keeper_extends_a_hold_by_the_longest_time_of_its_callers(store: Store) {
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();
    let (detached, mutex) = (detach(&keeper, "a").await, keeper.mutex("a"));

    let extending = (1..=200).map(|number| mutex.extend(&detached, TIME + secs(5) * number));
    let (extended, took) = timed(join_all(extending)).await;

    assert!(extended.iter().all(Result::is_ok) && took < ms(50), "{took:?}");
    assert!(store == Store::Redis || keeper.round_trips() < 30);
    let (_, waited) = timed(mutex.lock()).await;
    assert!((TIME + secs(999)..=TIME + secs(1_003)).contains(&waited), "{waited:?}");
}

#[test(paused, model = STORES)]
async fn holds_cost_their_keeper_nothing_and_log_nothing(store: Store) {
    let warnings = Warnings::collect();
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let mut costs = Vec::new();

    for count in [1, 50] {
        let mut holds = Vec::new();
        for number in 0..count {
            holds.push(detach(&keeper, &format!("form:{number}")).await);
        }
        sleep(secs(200)).await;
        let before = link.calls(&Matcher::requests()).len();
        sleep(secs(300)).await;
        let requests = link.calls(&Matcher::requests()).len() - before;
        costs.push((requests, Handle::current().metrics().num_alive_tasks()));

        for (number, hold) in holds.iter().enumerate() {
            keeper.mutex(format!("form:{number}")).release(hold).await.unwrap();
        }
    }

    // The keeper's process record is rewritten now and then.
    assert!(costs[1].0 <= costs[0].0 + 1 && costs[1].1 == costs[0].1, "{costs:?}");
    assert_eq!(warnings.total(), 0);
}

#[test(paused, model = STORES)]
async fn a_resumed_hold_is_renewed_and_ends_with_its_own_lease(store: Store) {
    let fleet = Fleet::on(store);
    let detached = detach(&fleet.keeper(), "a").await;
    let (link, worker) = fleet.process(Keeper::builder());
    let guard = worker.mutex("a").resume(&detached).await.unwrap();

    sleep(2 * TIME).await;
    assert_eq!(guard.state(), HoldState::Held);
    link.crash();

    let (_, waited) = timed(fleet.keeper().mutex("a").lock()).await;
    assert!((secs(15)..=secs(31)).contains(&waited), "{waited:?}");
}

#[test(paused, model = STORES)]
async fn every_call_succeeds_whichever_reply_is_lost(store: Store) {
    for lost in 1.. {
        let fleet = Fleet::on(store);
        let (link, keeper) = fleet.process(Keeper::builder());
        let mutex = keeper.mutex("a");
        let guard = mutex.lock().await.unwrap();
        let rule = link.on(Matcher::requests()).nth(lost).lose_replies();

        let detached = guard.detach(TIME).await.unwrap();
        mutex.extend(&detached, TIME).await.unwrap();
        let guard = mutex.resume(&detached).await.unwrap();
        assert_eq!(guard.state(), HoldState::Held, "reply {lost}");
        let detached = guard.detach(TIME).await.unwrap();
        mutex.release(&detached).await.unwrap();

        assert!(!fleet.keeper().mutex("a").is_locked().await.unwrap(), "reply {lost}");
        if rule.times_fired() == 0 {
            return assert!(lost > 5);
        }
        assert!(lost < 100);
    }
}

#[test(paused, model = STORES)]
async fn a_cancelled_resume_keeps_the_detached_hold_or_frees_the_lock(store: Store) {
    let mut outcomes = Vec::new();
    for after in 0..12 {
        let fleet = Fleet::on(store);
        let detached = detach(&fleet.keeper(), "a").await;
        let [worker, other] = [(); 2].map(|()| fleet.keeper().mutex("a"));

        drop(tokio::time::timeout(ms(after), worker.resume(&detached)).await);
        sleep(secs(1)).await;

        let is_kept = other.release(&detached).await.is_ok();
        assert!(!other.is_locked().await.unwrap(), "after {after} ms");
        outcomes.push(is_kept);
    }
    assert_eq!(outcomes.last(), Some(&false));
}

#[test(paused, model = STORES)]
async fn an_outage_is_not_reported_as_the_end_of_a_hold(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let mutex = keeper.mutex("a");
    let detached = detach(&keeper, "a").await;

    link.partition_for(secs(100));
    assert!(mutex.extend(&detached, TIME).await.unwrap_err().is_unreachable());
    assert!(mutex.release(&detached).await.unwrap_err().is_unreachable());
    sleep(secs(100)).await;

    assert_eq!(mutex.release(&detached).await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = STORES)]
async fn a_crowd_extends_a_hold_together_and_only_one_resumes_it(store: Store) {
    let fleet = Fleet::on(store);
    let detached = detach(&fleet.keeper(), "a").await;
    let crowd: Vec<_> = (0..100).map(|_| fleet.keeper().mutex("a")).collect();

    let (extended, took) = timed(join_all(crowd.iter().map(|mutex| mutex.extend(&detached, TIME)))).await;
    assert!(
        extended.iter().all(Result::is_ok) && took < ms(50),
        "{took:?}: {extended:?}"
    );
    let results = join_all(crowd.iter().map(|mutex| mutex.resume(&detached))).await;

    assert_eq!(results.iter().flatten().count(), 1);
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert_matches!(
            error,
            Error::Lost {
                reason: LossReason::HeldByAnother,
                ..
            }
        );
    }
}

#[test(paused)]
async fn a_quorum_rejects_a_time_above_its_quarantine() {
    let redis = SimulatedRedis::quorum(3, Layout::Redisson);
    let options = ModelOptions {
        quarantine: Some(secs(40)),
        ..ModelOptions::default()
    };
    let mutex = redis.client_with(Keeper::builder(), options).mutex("a");
    sleep(secs(60)).await;

    let detached = mutex.lock().await.unwrap().detach(secs(40)).await.unwrap();
    let error = mutex.extend(&detached, secs(41)).await.unwrap_err();
    assert_matches!(
        error,
        Error::Invalid {
            what: InvalidInput::Lease,
            ..
        }
    );
    mutex.release(&detached).await.unwrap();

    let error = mutex.lock().await.unwrap().detach(secs(41)).await.unwrap_err();
    assert!(error.to_string().contains("quarantine"), "{error}");
    redis.assert_nothing_left().await;
}
