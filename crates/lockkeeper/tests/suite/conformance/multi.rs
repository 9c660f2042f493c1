//! The multi lock, which holds all of its names or none. Here they are mutexes of one keeper.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, ObjectKind, Token, Unlocked};
use lockkeeper_testkit::assert_invalid;
use tokio::task::JoinSet;

use super::timing::{assert_times_out, assert_woken, cancel, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, ms, soon, wait_for, wait_for_quiet_waiters};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

pub(super) async fn is_free(keeper: &Keeper, name: &str) -> bool {
    !keeper.inspect(name).await.unwrap().is_held()
}

pub(super) async fn wait_until_free(keeper: &Keeper, name: &str) {
    wait_for(&format!("{name} to be free"), async || is_free(keeper, name).await).await;
}

/// Spawns a call for a multi lock of which a name is busy. Returns once it waits.
pub(super) async fn start_waiter(
    keeper: &Keeper,
    names: &'static [&'static str],
) -> tokio::task::JoinHandle<Result<lockkeeper::MultiLockGuard, Error>> {
    let mutex = keeper.multi_lock(names);
    spawn_waiter(keeper, async move { mutex.lock().await }).await
}

#[test(on = STORES.core())]
async fn all_names_are_locked_and_freed(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let several = first.multi_lock(NAMES).lease(Lease::fixed(Duration::from_mins(1)));
    let guard = soon("all of them", several.lock()).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    assert!(guard.names().eq(NAMES));

    for (name, owner) in guard.names().zip(guard.owners()) {
        let found = second.inspect(name).await.unwrap();
        assert_eq!(found.kind, Some(ObjectKind::Mutex));
        assert_eq!(found.holders.len(), 1);
        assert_eq!(found.holders[0].owner, owner);
        assert_eq!(found.token, store.stored_token(guard.token_of(name).unwrap()));

        for keeper in [&first, &second] {
            let busy = keeper.mutex(name).try_lock().await;
            assert_matches!(busy, Err(Error::Busy { .. }));
        }
    }

    for _ in 0..2 {
        let busy = second.multi_lock(["c", "d"]).try_lock().await;
        assert_matches!(busy, Err(Error::Busy { .. }));
    }

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    for name in ["a", "b", "c", "d"] {
        assert!(is_free(&second, name).await);
    }
}

#[test(on = STORES)]
async fn of_many_callers_one_gets_all_and_the_others_nothing(store: StoreUnderTest) {
    let keepers = [store.keeper().await, store.keeper().await];

    let mut callers = JoinSet::new();
    for caller in 0..10 {
        let mutex = keepers[caller % 2]
            .multi_lock(NAMES)
            .lease(Lease::fixed(Duration::from_mins(1)));
        callers.spawn(async move { mutex.try_lock().await });
    }
    let outcomes = soon("all attempts", callers.join_all()).await;

    let (taken, busy): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(Result::is_ok);
    match taken.len() {
        1 => {}
        // On a quorum, the callers can split the nodes so that none gets a majority.
        0 if store.may_split() => {}
        several => panic!("two holders or none: {several} have all"),
    }

    assert!(
        busy.iter().all(|busy| matches!(busy, Err(Error::Busy { .. }))),
        "{busy:?}"
    );
}

#[test(on = STORES)]
async fn a_busy_name_keeps_the_others_free_and_is_reported(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    for busy in NAMES {
        let guard = first.mutex(busy).lock().await.unwrap();
        match second.multi_lock(NAMES).try_lock().await {
            Err(Error::Busy { name, time_left, .. }) => {
                assert_eq!(name, busy);

                // Most of the holder's default lease of 30 s is left.
                store.assert_ttl(time_left, Duration::from_secs(20)..);
            }
            other => panic!("{other:?}"),
        }

        for name in NAMES {
            assert_eq!(is_free(&second, name).await, name != busy);
        }
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES)]
async fn a_waiter_is_woken_by_whichever_name_frees_last(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper_without_polls().await;

    for order in [["a", "b", "c"], ["c", "b", "a"], ["b", "c", "a"]] {
        let mut held = Vec::new();
        for name in order {
            held.push(first.mutex(name).lock().await.unwrap());
        }

        let waiter = start_waiter(&second, &NAMES).await;
        for guard in held {
            wait_for_quiet_waiters(&second, 1).await;
            assert!(!waiter.is_finished());
            guard.unlock().await.unwrap();
        }

        let guard = assert_woken(&store, waiter).await;
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES)]
async fn a_single_lock_waits_for_the_set_that_has_it(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.multi_lock(NAMES).lock().await.unwrap();

    let mut waiters = JoinSet::new();
    for name in NAMES {
        let mutex = second.mutex(name);
        waiters.spawn(async move { mutex.lock().await.unwrap().unlock().await });
    }
    tokio::task::yield_now().await;

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    for outcome in soon("all of them", waiters.join_all()).await {
        assert!(outcome.is_ok(), "{outcome:?}");
    }
}

#[test(on = STORES)]
async fn callers_of_one_set_take_turns(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let inside = Arc::new(AtomicU64::new(0));

    let mut callers = JoinSet::new();
    for caller in 0..8 {
        let mutex = if caller % 2 == 0 {
            keeper.multi_lock(["a", "b"])
        } else {
            keeper.multi_lock(["b", "a"])
        };
        let inside = Arc::clone(&inside);

        callers.spawn(async move {
            for _ in 0..10 {
                let guard = mutex.lock().await.unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.unlock().await.unwrap();
            }
        });
    }

    tokio::time::timeout(ALL_ROUNDS, callers.join_all()).await.unwrap();
}

#[test(on = STORES.load())]
async fn overlapping_sets_all_finish_and_lose_no_update(store: StoreUnderTest) {
    overlap([store.keeper().await, store.keeper().await, store.keeper().await]).await;
}

const OVERLAPPING_NAMES: usize = 6;

/// For each of the overlapping names, a counter that only its lock protects.
type Counters = [AtomicU64; OVERLAPPING_NAMES];

/// Runs many callers that lock overlapping sets of names. Asserts that all finish, and that no update is lost.
pub(crate) async fn overlap(keepers: [Keeper; 3]) {
    let counters: Arc<Counters> = Arc::default();

    let mut workers = JoinSet::new();
    for worker in 0..15 {
        let keeper = keepers[worker % 3].clone();
        let random = fastrand::Rng::with_seed(worker as u64);
        workers.spawn(increment_under_random_sets(keeper, Arc::clone(&counters), random));
    }
    let all = tokio::time::timeout(ALL_ROUNDS, workers.join_all())
        .await
        .expect("everyone finishes");

    for position in 0..OVERLAPPING_NAMES {
        let expected: u64 = all.iter().map(|increments| increments[position]).sum();
        let counted = counters[position].load(Ordering::Relaxed);
        assert_eq!(counted, expected, "two holders of name {position}");
    }
}

/// Repeatedly locks up to four random names, and increments their counters. Returns its increments of each counter.
async fn increment_under_random_sets(
    keeper: Keeper,
    counters: Arc<Counters>,
    mut random: fastrand::Rng,
) -> [u64; OVERLAPPING_NAMES] {
    const ROUNDS: u64 = 12;

    let mut increments = [0; OVERLAPPING_NAMES];
    for _ in 0..ROUNDS {
        let mut positions: Vec<usize> = (0..OVERLAPPING_NAMES).collect();
        random.shuffle(&mut positions);
        positions.truncate(random.usize(1..=4));
        let names: Vec<String> = positions.iter().map(|position| format!("overlap:{position}")).collect();

        // A set of one name is locked as an ordinary mutex.
        if let [name] = &*names {
            let guard = keeper.mutex(name).lock().await.unwrap();
            increment_slowly(&counters, &positions).await;
            guard.unlock().await.unwrap();
        } else {
            let guard = keeper.multi_lock(&names).lock().await.unwrap();
            increment_slowly(&counters, &positions).await;
            guard.unlock().await.unwrap();
        }

        for position in positions {
            increments[position] += 1;
        }
    }
    increments
}

/// Yields between the reads and the writes, so that a second holder would cause a lost update.
async fn increment_slowly(counters: &Counters, positions: &[usize]) {
    let seen: Vec<u64> = positions
        .iter()
        .map(|position| counters[*position].load(Ordering::Relaxed))
        .collect();
    tokio::task::yield_now().await;
    for (position, seen) in positions.iter().zip(seen) {
        counters[*position].store(seen + 1, Ordering::Relaxed);
    }
}

#[test(on = STORES)]
async fn tokens_of_each_name_rise_across_holders(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    // The latest token of each of `NAMES`.
    let mut last: [Option<Token>; 3] = [None; 3];
    for round in 0..9 {
        // Every third round locks only the second name, as an ordinary mutex.
        if round % 3 == 0 {
            let guard = first.mutex("b").lock().await.unwrap();
            assert!(last[1] < Some(guard.token()));
            last[1] = Some(guard.token());
            guard.unlock().await.unwrap();
            continue;
        }

        let keeper = if round % 2 == 0 { &first } else { &second };
        let guard = keeper.multi_lock(NAMES).lock().await.unwrap();
        for (position, (name, token)) in guard.tokens().enumerate() {
            assert_eq!(name, NAMES[position]);
            assert_eq!(guard.token_of(name), token);
            assert!(
                last[position] < token,
                "token of {name}: {:?} then {token:?}",
                last[position]
            );
            last[position] = token;
        }

        assert_eq!(guard.token_of("d"), None);
        guard.unlock().await.unwrap();
    }
}

/// From redisson/redisson#4033.
#[test(on = STORES)]
async fn a_zero_wait_is_one_full_attempt(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let mutex = first.multi_lock(NAMES).max_wait(Duration::ZERO);

    let guard = mutex.lock().await.expect("all are free");
    let busy = second.multi_lock(NAMES).max_wait(Duration::ZERO).lock().await;
    assert_matches!(busy, Err(Error::Busy { .. }));
    guard.unlock().await.unwrap();
}

#[test(on = STORES)]
async fn a_dropped_wait_holds_nothing(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let guard = first.mutex("b").lock().await.unwrap();
    cancel(start_waiter(&second, &NAMES).await).await;

    guard.unlock().await.unwrap();
    for name in NAMES {
        wait_until_free(&first, name).await;
    }

    let guard = soon("all of them", first.multi_lock(NAMES).lock()).await.unwrap();
    guard.unlock().await.unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_that_ends_holds_nothing(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let guard = first.mutex("b").lock().await.unwrap();

    let reported = assert_times_out(ms(200), second.multi_lock(NAMES).max_wait(ms(200)).lock()).await;
    assert_eq!(reported, "b");

    guard.unlock().await.unwrap();
    for name in NAMES {
        wait_until_free(&first, name).await;
    }
}

#[test(on = STORES)]
async fn a_name_of_another_kind_is_reported_by_its_name(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    // On Redis, a plain mutex is a string where a hash is expected. The other stores have no layouts.
    let (_other, kind): (Box<dyn Send>, _) = if store.has_sessions() {
        (Box::new(first.rwlock("b").read().await.unwrap()), ObjectKind::RwLock)
    } else {
        let plain = first.mutex("b").layout(lockkeeper::Layout::Plain);
        (Box::new(plain.lock().await.unwrap()), ObjectKind::Other("string"))
    };

    for rejected in [
        second.multi_lock(NAMES).try_lock().await,
        second.multi_lock(NAMES).lock().await,
    ] {
        match rejected {
            Err(Error::WrongKind {
                name, wanted, found, ..
            }) => {
                assert_eq!(&*name, "b");
                assert_eq!(wanted, ObjectKind::Mutex);
                assert_eq!(found, kind);
            }
            other => panic!("{other:?}"),
        }
    }

    wait_until_free(&second, "a").await;
    wait_until_free(&second, "c").await;
    assert!(second.inspect("b").await.unwrap().is_held());
}

#[test(on = STORES.shared_layer())]
async fn run_gives_the_tokens_and_frees(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mutex = keeper.multi_lock(["x", "y"]);

    let tokens = mutex.run(async |hold| Ok::<_, Error>(["x", "y", "z"].map(|name| hold.token_of(name))));
    let [x, y, z] = tokens.await.unwrap();

    assert!(x.is_some());
    assert!(y.is_some());
    assert!(z.is_none());
    assert!(is_free(&keeper, "x").await);
    assert!(is_free(&keeper, "y").await);
}

#[test]
async fn no_handles_are_made_for_far_too_many_names() {
    let keeper = Keeper::embedded();

    let excessive = keeper.multi_lock((0..20_000).map(|number| number.to_string()));

    assert!(format!("{excessive:?}").matches("Options").count() <= 1_001);
    assert_invalid(excessive.lock().await, "at most 1000 names, not 20000");
}

#[test(on = STORES)]
async fn names_are_checked_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let before = keeper.round_trips();
    let many: Vec<String> = (0..1_001).map(|number| number.to_string()).collect();

    for (names, expected) in [
        (Vec::new(), "at least one name"),
        (many.clone(), "at most 1000 names, not 1001"),
        (vec!["a".to_owned(), String::new()], "name: it is empty"),
        (
            ["a", "b", "a"].map(String::from).into(),
            "\"a\" is in the multi lock twice",
        ),
        (vec!["a{b".to_owned()], "unmatched braces"),
    ] {
        let mutex = keeper.multi_lock(&names);
        for rejected in [mutex.lock().await, mutex.try_lock().await] {
            assert_invalid(rejected, expected);
        }
    }
    assert_eq!(keeper.round_trips(), before);

    let guard = keeper.multi_lock(&many[..100]).lock().await.unwrap();
    assert_eq!(guard.tokens().count(), 100);
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}
