//! Multi locks whose members differ in keeper or kind.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MultiLock, Unlocked};
use lockkeeper_testkit::assert_invalid;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::capability::Capability;
use super::multi::{NAMES, is_free, wait_until_free};
use super::timing::{assert_times_out, let_others_run};
use super::{GONE, StoreSet, StoreUnderTest};
use crate::fixture::{ALL_ROUNDS, ms, soon, spawn, succeeding, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

/// One keeper for each of [`NAMES`], and one more.
async fn keepers(store: &StoreUnderTest) -> ([Keeper; 3], Keeper) {
    let own = [store.keeper().await, store.keeper().await, store.keeper().await];
    (own, store.keeper().await)
}

/// A multi lock of [`NAMES`], each through another keeper.
fn spread(keepers: &[Keeper]) -> MultiLock {
    let mutexes = keepers.iter().zip(NAMES).map(|(keeper, name)| keeper.mutex(name));
    mutexes.fold(MultiLock::new(), MultiLock::mutex)
}

/// A writer, a reader, a permit and a fair mutex.
pub(super) fn every_kind(keeper: &Keeper) -> MultiLock {
    MultiLock::new()
        .write(keeper.rwlock("write"))
        .read(keeper.rwlock("read"))
        .permit(keeper.semaphore("permit").permits(1))
        .mutex(keeper.fair_mutex("fair"))
}

async fn is_awaited(keeper: &Keeper, name: &str) -> bool {
    !keeper.inspect(name).await.unwrap().waiting.is_empty()
}

#[test(on = STORES.needing(&[Capability::OtherObjects]).core())]
async fn members_of_every_kind_are_held_together(store: StoreUnderTest) {
    let ([first, second, third], other) = keepers(&store).await;
    let all = MultiLock::new()
        .write(first.rwlock("write"))
        .mutex(first.mutex("mutex"))
        .read(second.rwlock("read"))
        .permit(third.semaphore("permit").permits(1))
        .mutex(second.fair_mutex("fair"));

    let guard = soon("all of them", all.lock()).await.unwrap();
    assert!(guard.names().eq(["write", "mutex", "read", "permit", "fair"]));
    for (name, owner) in guard.names().zip(guard.owners()) {
        assert_eq!(other.inspect(name).await.unwrap().holders[0].owner, owner, "{name}");

        let is_shared = ["read", "permit"].contains(&name);
        assert_eq!(
            guard.token_of(name).is_none(),
            is_shared,
            "only exclusive members have a token"
        );
    }

    let found = other.inspect("mutex").await.unwrap();
    assert_eq!(found.token, store.stored_token(guard.token_of("mutex").unwrap()));

    // The next hold has a higher token for each exclusive member.
    let tokens: Vec<_> = guard
        .names()
        .filter_map(|name| Some((name.to_owned(), guard.token_of(name)?)))
        .collect();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    let again = all.try_lock().await.unwrap();
    assert!(tokens.iter().all(|(name, token)| again.token_of(name) > Some(*token)));
}

#[test(on = STORES)]
async fn a_busy_member_leaves_the_others_free(store: StoreUnderTest) {
    let (keepers, other) = keepers(&store).await;
    let all = spread(&keepers);

    for (busy, keeper_of_busy) in NAMES.into_iter().zip(&keepers) {
        let others = NAMES.into_iter().filter(|name| *name != busy);
        let blocker = soon("the blocker", other.mutex(busy).lock()).await.unwrap();

        // A failed try leaves the other names free.
        let failed = all.try_lock().await;
        assert_matches!(&failed, Err(Error::Busy { name, .. }) if name == busy);
        for name in others.clone() {
            assert!(is_free(&other, name).await);
        }

        // A waiter may hold the other names for a while, but must give them up again.
        let all = all.clone();
        let before = keeper_of_busy.round_trips();
        let waiting = spawn(async move { all.lock().await });
        wait_for("an attempt", async || keeper_of_busy.round_trips() > before).await;
        for name in others {
            let alone = soon("a name that the waiter had", other.mutex(name).lock()).await;
            alone.unwrap().unlock().await.unwrap();
        }

        blocker.unlock().await.unwrap();
        let guard = soon("all of them", waiting).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }
}

#[test(on = STORES.in_virtual_time())]
async fn a_wait_for_any_member_ends_on_time(store: StoreUnderTest) {
    let (keepers, other) = keepers(&store).await;
    for busy in NAMES {
        let _blocker = soon("the blocker", other.mutex(busy).lock()).await.unwrap();
        assert_times_out(ms(200), spread(&keepers).max_wait(ms(200)).lock()).await;
    }
}

#[test(on = STORES.in_virtual_time())]
async fn the_loss_of_one_member_cancels_carried_work(store: StoreUnderTest) {
    let (keepers, other) = keepers(&store).await;
    let all = spread(&keepers).lease(Lease::renewed(ms(1_500)));

    let (started, has_started) = oneshot::channel();
    let work = spawn(async move {
        all.carry(async |hold| {
            started.send(hold).unwrap();
            std::future::pending::<Result<(), Error>>().await
        })
        .await
    });
    let hold = soon("the start", has_started).await.unwrap();
    assert!(keepers.iter().all(|keeper| keeper.stats().carried == 1));

    assert!(other.force_unlock("b").await.unwrap());
    assert_lost!(soon("the loss", work).await.unwrap(), GONE);
    assert_matches!(hold.state(), HoldState::Lost(_));
    assert!(!is_free(&other, "a").await, "the view keeps the healthy members");

    drop(hold);
    for name in NAMES {
        wait_until_free(&other, name).await;
    }
}

#[test(on = STORES.in_virtual_time())]
async fn the_earliest_deadline_counts_and_all_are_extended(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let fixed = |seconds| Lease::fixed(Duration::from_secs(seconds));
    let both = MultiLock::new()
        .mutex(first.mutex("a").lease(fixed(12)))
        .mutex(second.mutex("b").lease(fixed(8)));

    let guard = both.lock().await.unwrap();
    assert!(guard.remaining().max(guard.view().remaining()) < Duration::from_secs(8));

    guard.extend(Duration::from_mins(1)).await.unwrap();
    assert!(guard.remaining() > Duration::from_secs(12));

    sleep(Duration::from_secs(30)).await;
    for name in ["a", "b"] {
        assert!(!is_free(&first, name).await, "the store has not extended {name}");
    }
    guard.unlock().await.unwrap();

    // A lease of the multi lock replaces those of its members.
    let guard = both.lease(fixed(60)).lock().await.unwrap();
    assert!(guard.remaining() > Duration::from_secs(12));
}

#[test(on = STORES.in_virtual_time())]
async fn a_call_that_is_dropped_at_any_point_leaves_nothing(store: StoreUnderTest) {
    let (keepers, other) = keepers(&store).await;
    let all = spread(&keepers);
    let blocker = other.mutex("c").lock().await.unwrap();

    // The call holds "a" and "b" for 50 to 100 ms while it waits for "c". The polls are 1 ms apart, so only the last
    // drop can come after that time.
    for polls in [1, 2, 3, 4, 6, 10, 20, 80] {
        let mut call = Box::pin(all.lock());
        for _ in 0..polls {
            assert!((&mut call).now_or_never().is_none());
            sleep(ms(1)).await;
        }

        drop(call);
        wait_until_free(&other, "a").await;
        wait_until_free(&other, "b").await;
        wait_for("the waiter to leave", async || !is_awaited(&other, "c").await).await;
    }

    blocker.unlock().await.unwrap();
    drop(soon("all of them", all.lock()).await.unwrap());
}

#[test(on = STORES.load())]
async fn crowds_in_opposite_orders_all_finish(store: StoreUnderTest) {
    // Six pairs of keepers, with two callers each. Every second pair has the names in reverse order.
    let mut callers = Vec::new();
    for pair in 0..6 {
        let names = if pair % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
        let first = store.keeper().await.mutex(names[0]);
        let second = store.keeper().await.mutex(names[1]);
        let both = MultiLock::new().mutex(first).mutex(second);
        callers.extend([both.clone(), both]);
    }

    let other = store.keeper().await;
    let inside = Arc::new(tokio::sync::Mutex::new(()));
    let mut rounds = Vec::new();
    for both in callers {
        let other = other.clone();
        let inside = Arc::clone(&inside);
        rounds.push(spawn(async move {
            for _ in 0..5 {
                let work = async |_| {
                    let _alone = inside.try_lock().expect("never two holders");
                    let_others_run(&other).await;
                };
                both.run(|hold| succeeding(work(hold))).await.unwrap();
            }
        }));
    }

    for finished in timeout(ALL_ROUNDS, join_all(rounds)).await.unwrap() {
        finished.unwrap();
    }
}

/// Other callers keep two fair mutexes queued, so no attempt finds either free. The multi lock must still get both.
#[test(on = STORES.needing(&[Capability::OtherObjects]).in_virtual_time())]
async fn a_set_gets_members_that_are_never_free(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;

    // Three callers for each name lock it back to back, until their keeper closes.
    let load = ["a", "a", "a", "b", "b", "b"].map(|name| {
        let mutex = other.fair_mutex(name);
        spawn(async move { while mutex.run(|_| succeeding(sleep(ms(40)))).await.is_ok() {} })
    });
    wait_for("two queues", async || {
        is_awaited(&keeper, "a").await && is_awaited(&keeper, "b").await
    })
    .await;

    let both = MultiLock::new()
        .mutex(keeper.fair_mutex("a"))
        .mutex(keeper.fair_mutex("b"));
    drop(both.max_wait(ALL_ROUNDS).lock().await.unwrap());

    other.close().await;
    soon("the end of the load", join_all(load)).await;
}

#[test(on = STORES)]
async fn names_and_tokens_keep_the_order_in_which_they_were_added(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let other = store.keeper().await;
    let all = keeper
        .multi_lock(["d", "b"])
        .mutex(other.mutex("c"))
        .mutex(keeper.mutex("a"));

    let guard = all.lock().await.unwrap();
    // `multi_lock` sorts the names that it is given together. The members that are added later follow in their order.
    assert!(guard.names().eq(["b", "d", "c", "a"]));
    for (name, token) in guard.tokens() {
        assert_eq!(
            other.inspect(name).await.unwrap().token,
            store.stored_token(token.unwrap())
        );
    }
}

#[test(on = STORES)]
async fn one_lock_through_two_keepers_is_an_error(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let twice = |name: &str| first.multi_lock(["a", name]).mutex(second.mutex(name));

    assert_invalid(soon("an error", twice("b").lock()).await, "the same lock \"b\"");
    // That call releases "b" in the background, so both keepers could still find it busy.
    assert_invalid(twice("c").try_lock().await, "the same lock \"c\"");

    wait_until_free(&first, "b").await;
    wait_until_free(&first, "c").await;
}

#[test(on = STORES.shared_layer())]
async fn members_are_checked_before_anything_is_sent(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let before = keeper.round_trips();
    let one = || MultiLock::new().mutex(keeper.mutex("a"));
    let thousand = keeper.multi_lock((0..1_000).map(|number| number.to_string()));

    for (set, expected) in [
        (MultiLock::new(), "at least one name"),
        (one().write(keeper.rwlock("a")), "\"a\" is in the multi lock twice"),
        (thousand.read(keeper.rwlock("a")), "at most 1000 names, not 1001"),
        (
            one().read(keeper.rwlock("b")).layout(Layout::Plain),
            "only Redisson's layout",
        ),
        (one().mutex(keeper.mutex("")), "name: it is empty"),
        // untimed: the lease is rejected.
        (one().mutex(keeper.mutex("b").lease(Lease::fixed(ms(1)))), "lease"),
        (one().permit(keeper.semaphore("b").permits(0)), "semaphore argument"),
    ] {
        assert_invalid(set.lock().await, expected);
    }

    assert_eq!(keeper.round_trips(), before);
}
