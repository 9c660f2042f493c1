//! Tests acquiring any one of several mutexes, whichever is free.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkeeper::{Error, Keeper, Layout, Lease, MultiLockGuard, MutexGuard};
use lockkeeper_testkit::assert_invalid;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::capability::Capability;
use super::multi::{NAMES, is_free, wait_until_free};
use super::timing::{assert_just_expired, assert_times_out, assert_woken, cancel, let_others_run};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, ms, soon, spawn, succeeding, wait_for, wait_for_silence};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("id:{number}")).collect()
}

async fn hold_all(keeper: &Keeper, names: &[String]) -> Vec<MultiLockGuard> {
    let lease = Lease::renewed(Duration::from_mins(10));
    let sets = names
        .chunks(100)
        .map(async |names| keeper.multi_lock(names).lease(lease).lock().await);
    timeout(ALL_ROUNDS, try_join_all(sets)).await.unwrap().unwrap()
}

/// Waits until the keeper has sent more than `least` requests, and then none for a while.
async fn wait_until_quiet(keeper: &Keeper, least: u64) {
    wait_for("the requests", async || keeper.round_trips() > least).await;
    wait_for_silence(keeper, ms(100)).await;
}

/// Starts a waiter for `names`, and returns when its keeper has fallen quiet.
async fn spawn_quiet_waiter(keeper: &Keeper, names: &[impl AsRef<str>]) -> JoinHandle<Result<MutexGuard, Error>> {
    let ids = keeper.any_mutex(names);
    let before = keeper.round_trips();
    let waiting = spawn(async move { ids.lock().await });

    wait_until_quiet(keeper, before).await;
    waiting
}

/// Waits until no name has a waiter. Then releases `held`, and waits until all are free, so none went to a waiter.
async fn wait_until_nothing_is_left(keeper: &Keeper, held: MultiLockGuard) {
    for name in NAMES {
        wait_for("no waiter", async || {
            keeper.inspect(name).await.unwrap().waiting.is_empty()
        })
        .await;
    }

    held.unlock().await.unwrap();
    for name in NAMES {
        wait_until_free(keeper, name).await;
    }
}

#[test(on = STORES.load())]
async fn a_hundred_callers_get_one_name_each(store: StoreUnderTest) {
    let keepers = join_all((0..4).map(|_| store.keeper())).await;
    let names = numbered(100);

    let mut callers = JoinSet::new();
    for keeper in keepers.iter().cycle().take(names.len()) {
        let ids = keeper.any_mutex(&names);
        callers.spawn(async move { ids.lock().await.unwrap() });
    }
    let guards = timeout(ALL_ROUNDS, callers.join_all()).await.unwrap();

    let held_names: BTreeSet<_> = guards.iter().map(|guard| guard.name()).collect();
    assert_eq!(held_names.len(), 100);

    let found = keepers[0].inspect(guards[0].name()).await.unwrap();
    assert_eq!(found.holders[0].owner, guards[0].owner());
}

#[test(on = STORES.needing(&[Capability::PlainLayout]))]
async fn a_waiter_in_the_plain_layout_gets_the_name_that_is_released(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(8);
    let locks = names
        .iter()
        .map(async |name| other.mutex(name).layout(Layout::Plain).lock().await);
    let mut held = try_join_all(locks).await.unwrap();

    let ids = keeper.any_mutex(&names).layout(Layout::Plain);
    let before = keeper.round_trips();
    let waiting = spawn(async move { ids.lock().await });
    wait_for("a request for each name", async || {
        keeper.round_trips() > before + names.len() as u64
    })
    .await;

    held.remove(5).unlock().await.unwrap();
    let guard = soon("the free name", waiting).await.unwrap().unwrap();
    assert_eq!(guard.name(), "id:5", "two holders");
    assert_eq!(other.inspect("id:5").await.unwrap().layout, Some(Layout::Plain));
}

#[test(on = STORES.shared_layer())]
async fn callers_start_at_different_names(store: StoreUnderTest) {
    let keeper = store.keeper().await;

    let mut chosen = BTreeSet::new();
    for _ in 0..20 {
        let ids = keeper.any_mutex(numbered(100));
        let name = ids.run(async |hold| Ok::<_, Error>(hold.name().to_owned())).await;
        chosen.insert(name.unwrap());
    }

    // Each call picks its first name at random, so twenty calls on a hundred names rarely repeat one.
    assert!(chosen.len() > 5, "{chosen:?}");
}

#[test(on = STORES.load())]
async fn the_only_free_one_of_1024_is_found_at_once(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(1_024);
    let _held = hold_all(&other, &names[1..]).await;
    let ids = keeper.any_mutex(&names);

    // Both a single attempt and a call that may wait must find it.
    for ids in [ids.clone().max_wait(Duration::ZERO), ids] {
        let before = keeper.round_trips();
        let started = Instant::now();
        let guard = soon("the free name", ids.lock()).await.unwrap();
        let requests = keeper.round_trips() - before;
        let took = started.elapsed();
        note!("{requests} requests in {took:?}");

        assert_eq!(guard.name(), "id:0");
        // The embedded engine runs in virtual time, which passes only if the caller waits for a timer.
        assert!(store.url().is_some() || took.is_zero(), "{took:?}");
        // On sessions, one request may read many names, so there are far fewer requests than names.
        assert!(!store.has_sessions() || requests < 500, "{requests} requests");
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES.core())]
async fn a_release_of_any_name_wakes_a_waiter(store: StoreUnderTest) {
    let keeper = store.keeper_without_polls().await;
    let other = store.keeper().await;
    let names = numbered(6);
    let locks = names.iter().map(async |name| other.mutex(name).lock().await);
    let mut held = try_join_all(locks).await.unwrap();

    for _ in 0..3 {
        let ids = keeper.any_mutex(&names);
        let before = keeper.round_trips();
        let waiting = spawn(async move { ids.lock().await });
        wait_until_quiet(&keeper, before + 3).await;

        let released = held.remove(0);
        let name = released.name().to_owned();
        let token = released.token();
        released.unlock().await.unwrap();

        let guard = assert_woken(&store, waiting).await;
        assert_eq!(guard.name(), name);
        assert!(guard.token() > token, "{guard:?}");
        held.push(guard);
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_name_whose_holder_crashed_is_found(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(50);
    let _held = hold_all(&other, &names[1..]).await;

    let crashed = other.mutex("id:0").lease(Lease::fixed(ms(500)));
    let _crashed = crashed.lock().await.unwrap();
    let began = Instant::now();

    let guard = soon("the expiry", keeper.any_mutex(&names).lock()).await.unwrap();
    assert_eq!(guard.name(), "id:0");
    assert_just_expired(began, ms(500));
}

#[test(on = STORES.in_virtual_time())]
async fn waiters_share_their_reads_and_are_quiet(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(1_024);
    let _held = hold_all(&other, &names[1..]).await;
    let last = other.mutex("id:0").lock().await.unwrap();

    let before = keeper.round_trips();
    let mut waiters = JoinSet::new();
    for _ in 0..20 {
        let ids = keeper.any_mutex(&names);
        waiters.spawn(async move { ids.lock().await.unwrap() });
    }

    // Expect at least two requests for each name. On sessions, one request may read many names.
    wait_until_quiet(&keeper, before + if store.has_sessions() { 20 } else { 2 * 1_024 }).await;

    // If each of the twenty waiters read for itself, there would be at least twenty requests for each name.
    let requests = keeper.round_trips() - before;
    assert!(requests < 6 * 1_024, "{requests} requests");

    last.unlock().await.unwrap();
    let guard = soon("the released name", waiters.join_next()).await.unwrap().unwrap();
    assert_eq!(guard.name(), "id:0");
}

#[test(on = STORES.load())]
async fn a_waiter_for_many_names_is_woken(store: StoreUnderTest) {
    // On sessions each name has a watch, which is slow in a build without optimization.
    let names = numbered(if store.has_sessions() { 128 } else { 1_024 });
    let keeper = store.keeper_without_polls().await;
    let other = store.keeper().await;
    let _held = hold_all(&other, &names[1..]).await;
    let last = other.mutex("id:0").lock().await.unwrap();
    let waiting = spawn_quiet_waiter(&keeper, &names).await;

    last.unlock().await.unwrap();
    let guard = assert_woken(&store, waiting).await;
    assert_eq!(guard.name(), "id:0");
}

#[test(on = STORES)]
async fn more_callers_than_names_take_turns(store: StoreUnderTest) {
    let keepers = join_all((0..3).map(|_| store.keeper())).await;
    // For each name, the token of its latest holder. A holder keeps this entry locked, which exposes a second one.
    let last_tokens = NAMES.map(|_| tokio::sync::Mutex::new(0));

    let callers = keepers.iter().cycle().take(12).map(async |keeper| {
        for _ in 0..8 {
            let guard = keeper.any_mutex(NAMES).lock().await.unwrap();
            let index = NAMES.iter().position(|name| *name == guard.name()).unwrap();

            let mut last_token = last_tokens[index].try_lock().expect("never two holders");
            assert!(*last_token < guard.token().get());
            *last_token = guard.token().get();
            let_others_run(keeper).await;
        }
    });
    timeout(ALL_ROUNDS, join_all(callers)).await.unwrap();

    for name in NAMES {
        wait_for("no caller to keep a second name", async || {
            is_free(&keepers[0], name).await
        })
        .await;
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_holder_that_locks_again_at_once_starves_no_waiter(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(50);
    let _held = hold_all(&other, &names[1..]).await;
    let mutex = other.mutex("id:0");
    let mut guard = mutex.lock().await.unwrap();

    let ids = keeper.any_mutex(&names);
    let rival = spawn(async move {
        loop {
            sleep(ms(20)).await;
            guard.unlock().await.unwrap();
            guard = mutex.lock().await.unwrap();
        }
    });

    let guard = soon("a turn", ids.lock()).await.unwrap();
    assert_eq!(guard.name(), "id:0");
    rival.abort();
}

#[test(on = STORES.in_virtual_time())]
async fn a_standing_queue_starves_no_waiter(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let names = numbered(50);
    let _held = hold_all(&other, &names[1..]).await;

    let mut rivals = JoinSet::new();
    for rival in join_all((0..4).map(|_| store.keeper())).await {
        let mutex = rival.mutex("id:0");
        rivals.spawn(async move { while mutex.run(|_| succeeding(sleep(ms(50)))).await.is_ok() {} });
    }

    wait_for("a queue", async || {
        other.inspect("id:0").await.unwrap().waiting.len() > 1
    })
    .await;

    let guard = soon("a turn", keeper.any_mutex(&names).lock()).await.unwrap();
    assert_eq!(guard.name(), "id:0");
}

#[test(on = STORES)]
async fn a_call_that_fails_leaves_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let held = other.multi_lock(NAMES).lock().await.unwrap();

    let busy = keeper.any_mutex(NAMES).try_lock().await.unwrap_err();
    assert_eq!(busy.to_string(), "\"a or 2 others\" is busy");

    // A call that is cancelled.
    cancel(spawn_quiet_waiter(&keeper, &NAMES).await).await;
    wait_until_nothing_is_left(&other, held).await;

    // A call whose keeper closes.
    let held = other.multi_lock(NAMES).lock().await.unwrap();
    let waiting = spawn_quiet_waiter(&keeper, &NAMES).await;
    keeper.close().await;
    let error = soon("the end", waiting).await.unwrap().unwrap_err();
    assert_matches!(error, Error::Closed);
    wait_until_nothing_is_left(&other, held).await;
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_that_times_out_leaves_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let held = other.multi_lock(NAMES).lock().await.unwrap();

    assert_times_out(ms(200), keeper.any_mutex(NAMES).max_wait(ms(200)).lock()).await;
    wait_until_nothing_is_left(&other, held).await;
}

#[test(on = STORES.shared_layer())]
async fn names_are_checked_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let before = keeper.round_trips();

    for (ids, expected) in [
        (keeper.any_mutex([""; 0]), "at least one name"),
        (keeper.any_mutex(["a", "b", "a"]), "\"a\" is among the names twice"),
        (
            keeper.any_mutex((0_u64..).map(|id| id.to_string())),
            "at most 4096 names",
        ),
        (keeper.any_mutex(["a", ""]), "name: it is empty"),
    ] {
        assert_invalid(ids.lock().await, expected);
        assert_invalid(ids.try_lock().await, expected);
    }

    assert_eq!(keeper.round_trips(), before);
}
