//! Semaphores, latches and barriers with lost replies, competing processes and dead ones.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::{Error, Keeper, LatchEnd};
use lockkeeper_testkit::wait_until;

use super::PATIENCE;
use crate::fixture::{SessionStore, Site, spawn};

/// Part of each request that writes a record for an operation.
fn write(store: SessionStore) -> &'static str {
    match store {
        SessionStore::Consensus(_) => "process-",
        SessionStore::Postgres => r#""role":"process""#,
    }
}

/// The start of the names under which a keeper stores the receipts for those writes.
const RECEIPTS: &str = "lockkeeper_result";

/// A keeper that uses the relay, and whose next write is the one that a test means.
async fn warm_relayed(site: &Site, session_timeout: &str) -> Keeper {
    let keeper = site
        .relayed(&format!("session-timeout={session_timeout}&connect-limit=20s"))
        .await;
    // On ZooKeeper the first write under a name may fail, and only teach the client which nodes exist.
    keeper.latch("first").try_set_count(1).await.unwrap();
    keeper.latch("first").remove().await.unwrap();
    site.is_without(RECEIPTS).await;
    keeper
}

async fn soon<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(PATIENCE, future).await.expect("the call ends")
}

async fn has_waiters(keeper: &Keeper, name: &str, count: usize) {
    let found = async || keeper.inspect(name).await.unwrap().waiting.len();
    wait_until("the waiters", PATIENCE, async || found().await == count).await;
}

/// The record is deleted and created again before the retry, so it cannot say what happened.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_count_down_whose_reply_is_lost_counts_once(store: SessionStore) {
    let site = Site::on(store).await;
    let (latch, other) = (
        warm_relayed(&site, "30s").await.latch("l"),
        site.keeper().await.latch("l"),
    );
    other.try_set_count(2).await.unwrap();
    site.relay.hold_replies_from(write(store));
    let (left, ()) = tokio::join!(latch.count_down(), async {
        wait_until("the write", PATIENCE, async || other.count().await == Ok(1)).await;
        assert_eq!(other.count_down().await, Ok(0));
        assert_eq!(other.try_set_count(2).await, Ok(true));
        site.lose_replies();
    });
    assert_eq!((left, other.count().await), (Ok(1), Ok(2)));
    site.is_without(RECEIPTS).await;
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn a_count_down_is_not_repeated_in_a_new_session(store: SessionStore) {
    let site = Site::on(store).await;
    let (latch, other) = (
        warm_relayed(&site, "3s").await.latch("l"),
        site.keeper().await.latch("l"),
    );
    other.try_set_count(5).await.unwrap();
    site.relay.hold_replies_from(write(store));
    let (left, ()) = tokio::join!(latch.count_down(), async {
        wait_until("the write", PATIENCE, async || other.count().await == Ok(4)).await;
        site.relay.hold();
        site.is_without(RECEIPTS).await;
        site.lose_replies();
    });
    assert_eq!(left.unwrap_err().effect(), lockkeeper::Effect::Possible);
    assert_eq!(latch.count().await, Ok(4));
}

/// The late request expects no record, and finds none again.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_change_that_arrives_after_its_retry_has_no_effect(store: SessionStore) {
    let site = Site::on(store).await;
    let semaphore = warm_relayed(&site, "30s").await.semaphore("s");
    site.relay.hold_requests_from(write(store));
    let (added, ()) = tokio::join!(semaphore.add_permits(3), async {
        wait_until("the request", PATIENCE, async || site.relay.held_bytes() > 0).await;
        site.relay.strand();
    });
    assert_eq!((added, semaphore.total_permits().await), (Ok(()), Ok(3)));
    assert_eq!(semaphore.remove().await, Ok(true));
    site.relay.release();
    for _ in 0..20 {
        assert_eq!(semaphore.total_permits().await, Ok(0));
    }
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn an_arrival_whose_reply_is_lost_takes_one_seat(store: SessionStore) {
    let site = Site::on(store).await;
    let keeper = site.keeper().await;
    let (barrier, other) = (warm_relayed(&site, "30s").await.barrier("b", 2), keeper.barrier("b", 2));
    other.reset().await.unwrap();
    for index in [0, 1] {
        site.is_without(RECEIPTS).await;
        site.relay.hold_replies_from(write(store));
        let unanswered = async {
            has_waiters(&keeper, "b", index).await;
            soon(barrier.wait()).await.unwrap()
        };
        let (unanswered, answered) = tokio::join!(unanswered, async {
            has_waiters(&keeper, "b", 1 - index).await;
            let round = soon(other.wait()).await.unwrap();
            site.lose_replies();
            round
        });
        assert_eq!((unanswered.round, unanswered.index as usize), (answered.round, index));
        assert_eq!((other.waiting().await, other.is_broken().await), (Ok(0), Ok(false)));
    }
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_participant_that_times_out_before_its_arrival_breaks_the_barrier(store: SessionStore) {
    let site = Site::on(store).await;
    let barrier = warm_relayed(&site, "30s").await.barrier("b", 2);
    site.relay.hold_requests();
    assert!(barrier.clone().limit(Duration::from_millis(200)).wait().await.is_err());
    site.relay.release();
    wait_until("the break", PATIENCE, async || barrier.is_broken().await == Ok(true)).await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_cancelled_acquire_whose_reply_is_lost_leaves_no_permit(store: SessionStore) {
    let site = Site::on(store).await;
    let semaphore = warm_relayed(&site, "2m").await.semaphore("s").permits(3);
    let other = site.keeper().await.semaphore("s");
    site.relay.hold_replies_from("permit");
    tokio::select! {
        permit = semaphore.acquire_many(2) => panic!("{permit:?}"),
        () = wait_until("the write", PATIENCE, async || other.acquired_permits().await == Ok(2)) => {}
    }
    site.lose_replies();
    drop(soon(other.acquire_many(3)).await.unwrap());
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn competing_count_downs_all_succeed_and_leave_nothing(store: SessionStore) {
    let site = Site::on(store).await;
    let keepers = site.keepers(8).await;
    let latch = keepers[0].latch("done");
    latch.try_set_count(1_200).await.unwrap();
    let callers = keepers.iter().cycle().take(400).map(async |keeper| {
        let count_down = async || keeper.latch("done").count_down().await.unwrap();
        [count_down().await, count_down().await, count_down().await]
    });
    let (end, counts) = tokio::join!(soon(latch.wait()), join_all(callers));
    let mut counts = counts.concat();
    counts.sort_unstable();
    assert_eq!((end, counts), (Ok(LatchEnd::Open), (0..1_200).collect()));
    site.is_without("done").await;
    site.is_without(RECEIPTS).await;
}

/// All callers find the permits available at the same time.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn competing_processes_never_exceed_the_total(store: SessionStore) {
    let keepers = Site::on(store).await.keepers(6).await;
    let inside = AtomicU32::new(0);
    let callers = keepers.iter().zip(0..).map(async |(keeper, number)| {
        let semaphore = keeper.semaphore("s").permits(3);
        for round in 0..10 {
            let wanted = 1 + (number + round) % 3;
            let permit = match semaphore.try_acquire_many(wanted).await {
                Err(Error::Busy { .. }) => semaphore.acquire_many(wanted).await,
                tried => tried,
            };
            assert!(inside.fetch_add(wanted, Ordering::SeqCst) + wanted <= 3);
            semaphore.total_permits().await.unwrap();
            inside.fetch_sub(wanted, Ordering::SeqCst);
            permit.unwrap().unlock().await.unwrap();
        }
    });
    soon(join_all(callers)).await;
    assert_eq!(keepers[0].semaphore("s").available_permits().await, Ok(3));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_permit_is_either_drained_or_granted(store: SessionStore) {
    let site = Site::on(store).await;
    let semaphore = warm_relayed(&site, "30s").await.semaphore("s");
    let other = site.keeper().await.semaphore("s");
    other.set_permits(5).await.unwrap();
    site.relay.hold_requests_from("total=0");
    let (drained, _permit) = tokio::join!(semaphore.drain_permits(), async {
        wait_until("the request", PATIENCE, async || site.relay.held_bytes() > 0).await;
        let permit = other.try_acquire_many(2).await.unwrap();
        site.relay.release();
        permit
    });
    assert_eq!((drained, other.total_permits().await), (Ok(3), Ok(2)));
}

/// The first waiter wants more than there are, and the third must not take the free permit from the second.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn permits_go_to_processes_in_arrival_order(store: SessionStore) {
    let keepers = Site::on(store).await.keepers(4).await;
    let held = keepers[3].semaphore("s").permits(2).acquire().await.unwrap();
    let mut waits = Vec::new();
    for (keeper, wanted) in keepers.iter().zip([3, 2, 1]) {
        let semaphore = keeper.semaphore("s");
        waits.push(spawn(async move { semaphore.acquire_many(wanted).await }));
        has_waiters(keeper, "s", waits.len()).await;
    }
    drop(held);
    for wait in waits.drain(1..) {
        drop(soon(wait).await.unwrap().unwrap());
    }
    waits[0].abort();
    has_waiters(&keepers[0], "s", 0).await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_cancelled_wait_leaves_the_latch(store: SessionStore) {
    let keeper = Site::on(store).await.keeper().await;
    let latch = keeper.latch("l");
    latch.try_set_count(1).await.unwrap();
    tokio::select! {
        end = latch.wait() => panic!("{end:?}"),
        () = has_waiters(&keeper, "l", 1) => {}
    }
    has_waiters(&keeper, "l", 0).await;
}

/// Each process has more participants than fit into one transaction.
#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_large_barrier_opens_and_ends_with_its_keepers(store: SessionStore) {
    let site = Site::on(store).await;
    let keepers = site.keepers(2).await;
    let wait = async |keeper: &Keeper| keeper.barrier("b", 300).wait().await.unwrap();
    let mut met = soon(join_all(keepers.iter().cycle().take(300).map(wait))).await;
    met.sort_by_key(|seat| seat.index);
    assert!(met.iter().map(|seat| seat.index).eq(0..300));
    assert!(met.iter().all(|seat| seat.round == met[0].round));
    join_all(keepers.iter().map(Keeper::close)).await;
    site.is_without("b").await;
    let next = site.keeper().await.barrier("b", 1).wait().await.unwrap();
    assert!(next.round > met[0].round);
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_dead_process_breaks_its_round_and_returns_its_permits(store: SessionStore) {
    let site = Site::on(store).await;
    let (dying, keeper) = (warm_relayed(&site, "3s").await, site.keeper().await);
    let _permit = dying.semaphore("s").permits(1).acquire().await.unwrap();
    let (barrier, other) = (dying.barrier("b", 3), keeper.barrier("b", 3).limit(PATIENCE));
    let mut wait = Box::pin(barrier.wait());
    assert!(poll_immediate(&mut wait).await.is_none());
    has_waiters(&keeper, "b", 1).await;
    site.relay.hold();
    let semaphore = keeper.semaphore("s");
    let (met, permit) = tokio::join!(other.wait(), soon(semaphore.acquire()));
    assert!(matches!(met, Err(Error::BarrierBroken { .. })), "{met:?}");
    assert_eq!(permit.unwrap().num_permits(), 1);
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn an_expired_semaphore_frees_its_name_without_its_creator(store: SessionStore) {
    let site = Site::on(store).await;
    let (creator, keeper) = (warm_relayed(&site, "30s").await, site.keeper().await);
    for name in ["listed", "reused"] {
        let ttl = Duration::from_millis(500);
        assert_eq!(creator.semaphore(name).try_set_permits_for(1, ttl).await, Ok(true));
    }
    site.relay.hold();
    wait_until("the name", PATIENCE, async || {
        keeper.mutex("reused").try_lock().await.is_ok()
    })
    .await;
    assert_eq!(keeper.scan("listed").unwrap().next().await, Ok(None));
    site.is_without("listed").await;
}
