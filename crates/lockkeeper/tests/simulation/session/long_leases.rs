//! A caller with a long lease waits in a session of 30 seconds, so that its crash does not block the queue for long.
//! When its turn comes, it *moves* its entry to the session of its own lease.

use lockkeeper::simulation::Flavour::{Etcd, Postgres};
use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{HoldState, Keeper, Lease, MultiLock, MultiLockGuard, Refusal};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, locking, secs, soon, spawn, timed, wait_until};

const LONG: Lease = Lease::renewed(secs(600));

/// A mutex, a fair mutex, a writer, a reader and a permit. Each is named after its index, and conflicts with the lock
/// at that index in [`rivals`].
fn one_of_each_kind(keeper: &Keeper) -> [MultiLock; 5] {
    let [mutex, fair, writer, _, permit] = rivals(keeper);
    [mutex, fair, writer, MultiLock::new().read(keeper.rwlock("3")), permit]
}

/// As [`one_of_each_kind`], but with a writer in place of the reader.
fn rivals(keeper: &Keeper) -> [MultiLock; 5] {
    [
        MultiLock::new().mutex(keeper.mutex("0")),
        MultiLock::new().mutex(keeper.fair_mutex("1")),
        MultiLock::new().write(keeper.rwlock("2")),
        MultiLock::new().write(keeper.rwlock("3")),
        MultiLock::new().permit(keeper.semaphore("4").permits(1)),
    ]
}

async fn enqueue(store: &SimulatedSessionStore, lock: MultiLock, name: &str) -> JoinHandle<MultiLockGuard> {
    let before = store.roles(name).len();
    let waiter = spawn(async move { lock.lock().await.unwrap() });
    sleep(secs(1)).await;
    assert_eq!(store.roles(name).len(), before + 1);
    waiter
}

/// The transactions that move an entry to another session.
fn moves() -> Matcher {
    Matcher::kind(CallKind::Commit).containing(", move")
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_killed_waiter_delays_others_by_at_most_the_default_lease(flavour: Flavour) {
    for kind in 0..5 {
        let store = SimulatedSessionStore::on(flavour);
        let [holder, killed, next] = store.processes().await;
        let held = rivals(&holder)[kind].lock().await.unwrap();
        enqueue(
            &store,
            one_of_each_kind(&killed)[kind].clone().lease(LONG),
            &kind.to_string(),
        )
        .await;

        killed.link.crash();
        held.unlock().await.unwrap();

        let (guard, took) = timed(rivals(&next)[kind].lock()).await;
        assert!(guard.is_ok(), "{took:?} for {guard:?}");
        assert!(took <= secs(30), "{took:?} for {guard:?}");
    }
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_holder_that_had_to_wait_outlasts_an_outage_of_minutes(flavour: Flavour) {
    for kind in 0..5 {
        let store = SimulatedSessionStore::on(flavour);
        let name = kind.to_string();
        let [holder, waiting_process, next] = store.processes().await;
        let held = rivals(&holder)[kind].lock().await.unwrap();
        let waiter = enqueue(
            &store,
            one_of_each_kind(&waiting_process)[kind].clone().lease(LONG),
            &name,
        )
        .await;
        let behind = enqueue(&store, rivals(&next)[kind].clone(), &name).await;

        held.unlock().await.unwrap();
        let guard = soon("the grant", waiter).await.unwrap();

        waiting_process.link.partition_for(secs(180));
        sleep(secs(1_200)).await;
        assert_eq!(guard.state(), HoldState::Held);
        assert!(!behind.is_finished(), "two holders");

        let token = guard.token_of(&name);
        guard.unlock().await.unwrap();
        assert!(soon("the next grant", behind).await.unwrap().token_of(&name) >= token);
    }
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_free_lock_takes_one_transaction_in_one_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;

    // The session that the keeper opened at its start is closed by then.
    sleep(secs(60)).await;
    let opened = keeper.link.count(&Matcher::kind(CallKind::Open));

    let _guard = keeper.mutex("a").lease(LONG).lock().await.unwrap();
    assert_eq!(keeper.link.count(&commits("a")), 1);
    assert_eq!(keeper.link.count(&Matcher::kind(CallKind::Open)), opened + 1);
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_waiter_keeps_its_turn_through_a_fault_of_its_move(flavour: Flavour) {
    for fault in [
        Fault::Lose,
        Fault::LoseReply,
        Fault::DelayRequest(secs(8)),
        Fault::Refuse(Refusal::NotReady),
    ] {
        let store = SimulatedSessionStore::on(flavour);
        let [holder, waiting_process, next] = store.processes().await;
        let held = holder.mutex("0").lock().await.unwrap();
        let waiter = enqueue(&store, one_of_each_kind(&waiting_process)[0].clone().lease(LONG), "0").await;
        let behind = enqueue(&store, rivals(&next)[0].clone(), "0").await;

        let rule = waiting_process.link.on(moves()).times(1).inject(fault);
        held.unlock().await.unwrap();
        let guard = soon("the grant", waiter).await.unwrap();

        sleep(secs(120)).await;
        assert_eq!(rule.times_fired(), 1, "{fault:?}");
        assert_eq!(guard.state(), HoldState::Held, "{fault:?}");
        assert!(!behind.is_finished(), "two holders after {fault:?}");

        drop(guard);
        drop(soon("the next grant", behind).await);
        store.wait_for_cleanup("0").await;
    }
}

/// The short session ends during the outage. Only a retry of the move tells the waiter that its entry has survived.
/// Otherwise it would take that entry for another caller's, and wait behind it for as long as the long session lasts.
#[test(paused, model = [Etcd, Postgres])]
async fn a_move_whose_reply_is_lost_in_a_long_outage_leaves_no_orphan(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, waiting_process] = store.processes().await;
    let _in_long_session = waiting_process.mutex("other").lease(LONG).lock().await.unwrap();
    let held = holder.mutex("a").lock().await.unwrap();
    let waiter = locking(&waiting_process.mutex("a").lease(LONG).max_wait(secs(3_600)));
    sleep(secs(1)).await;

    let rule = waiting_process.link.on(moves()).times(1).lose_replies();
    held.unlock().await.unwrap();
    soon("the move", rule.fired()).await;
    sleep(ROUND_TRIP).await;

    waiting_process.link.partition_for(secs(60));
    sleep(secs(120)).await;

    assert!(waiter.is_finished(), "{:?}", store.roles("a"));
    drop(waiter.await.unwrap().unwrap());
    store.wait_for_cleanup("a").await;
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_waiter_that_is_cancelled_during_its_move_leaves_nothing(flavour: Flavour) {
    for fault in [Fault::LoseReply, Fault::DelayRequest(secs(8))] {
        let store = SimulatedSessionStore::on(flavour);
        let [holder, waiting_process] = store.processes().await;
        let held = holder.mutex("0").lock().await.unwrap();
        let waiter = enqueue(&store, one_of_each_kind(&waiting_process)[0].clone().lease(LONG), "0").await;

        let rule = waiting_process.link.on(moves()).times(1).inject(fault);
        held.unlock().await.unwrap();
        soon("the move", rule.fired()).await;

        waiter.abort();
        sleep(secs(9)).await;
        assert!(store.roles("0").is_empty(), "{fault:?}");
    }
}

#[test(paused, model = [Etcd, Postgres])]
async fn an_entry_that_is_gone_before_its_move_grants_nothing(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, waiting_process] = store.processes().await;
    let held = holder.mutex("0").lock().await.unwrap();
    let waiter = enqueue(&store, one_of_each_kind(&waiting_process)[0].clone().lease(LONG), "0").await;

    let rule = waiting_process.link.on(moves()).times(1).hold_requests();
    held.unlock().await.unwrap();
    soon("the move", rule.fired()).await;

    // While the move is held back, the waiter's entry is removed and another holder takes the lock.
    assert!(holder.force_unlock("0").await.unwrap());
    let held = holder.mutex("0").lock().await.unwrap();

    rule.release();
    wait_until("a new entry", || store.roles("0").len() == 2).await;
    sleep(ROUND_TRIP * 10).await;
    assert!(!waiter.is_finished(), "two holders");

    drop(held);
    drop(soon("the grant", waiter).await.unwrap());
}

#[test(paused, model = [Etcd, Postgres])]
async fn a_waiter_whose_move_keeps_being_refused_leaves_the_queue(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, waiting_process] = store.processes().await;
    let held = holder.mutex("a").lock().await.unwrap();
    let waiter = locking(&waiting_process.mutex("a").lease(LONG));
    wait_until("the waiter", || store.roles("a").len() == 2).await;

    let lost = waiting_process.link.on(moves()).times(1).inject(Fault::Lose);
    held.unlock().await.unwrap();
    soon("the move", lost.fired()).await;

    waiting_process.link.on(moves()).refuse(Refusal::OutOfMemory);
    let error = soon("the refusal", waiter).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("out of memory"), "{error}");
    store.wait_for_cleanup("a").await;
}
