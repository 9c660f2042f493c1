//! Cases for the peers' mutexes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use lockkeeper::{Error, LossReason, Mutex, ObjectKind, Unlocked};
use lockkeeper_interop::consensus::Library;
use lockkeeper_testkit::wait_until;
use tokio::task::yield_now;

use crate::shared_object::Side::{Ours, Theirs};
use crate::shared_object::{SOON, SharedObject, TOKENS_PER_NUMBER, assert_served_in_order, assert_still_waiting, soon};

pub(crate) async fn a_killed_peer_frees_the_lock(shared: SharedObject) {
    // The peer both holds and waits ahead of us. The kill frees the lock once the peer's short session has expired.
    let peer = shared.start_peer(Duration::from_secs(4));
    let token: u64 = peer.thread("holder").ask(shared.request("acquire")).await;
    let _queued = peer.thread("waiter").start(shared.request("acquire"));
    shared.wait_for_waiters(1).await;
    let ours = shared.enqueue(Ours, 2).await;

    peer.kill();
    let ours = ours.wait_for_grant().await;
    assert!(ours.token > Some(token * TOKENS_PER_NUMBER));
}

pub(crate) async fn a_forced_unlock_wakes_the_next_peer(shared: SharedObject) {
    let keeper = shared.keeper().await;
    let _stuck = shared.acquire(Theirs, 0).await;
    let next = shared.enqueue(Theirs, 1).await;
    let last = shared.enqueue(Ours, 2).await;

    let found = keeper.inspect(shared.name).await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert_eq!(found.holders.len(), 1);

    assert!(keeper.force_unlock(shared.name).await.unwrap());
    assert_served_in_order(next.wait_for_grant().await, vec![last]).await;
}

/// Our callers, which compete for one mutex without a pause. They share a keeper, so they hand the lock off locally.
struct Crowd {
    mutex: Mutex,
    /// The tokens of the grants so far, in order.
    tokens: RefCell<Vec<u64>>,
    local_handoffs: Cell<u64>,
    is_stopped: Cell<bool>,
}

impl Crowd {
    /// Runs one caller.
    async fn lock_until_stopped(&self) {
        while !self.is_stopped.get() {
            let guard = self.mutex.lock().await.unwrap();
            self.tokens.borrow_mut().push(guard.token().get());
            yield_now().await;

            if guard.unlock().await.unwrap() == Unlocked::HandedOff {
                self.local_handoffs.set(self.local_handoffs.get() + 1);
            }
        }
    }

    async fn wait_for_more_handoffs_than(&self, count: u64) {
        let before = self.local_handoffs.get();
        wait_until("local hand-offs", SOON, async || {
            self.local_handoffs.get() > before + count
        })
        .await;
    }
}

/// A keeper hands a lock off between its own callers only for a short time, the hand-off budget. Then it releases on
/// the server, so a waiting peer gets its turn.
pub(crate) async fn a_waiting_peer_follows_the_current_run_of_local_handoffs(shared: SharedObject) {
    let crowd = Crowd {
        mutex: shared.keeper().await.mutex(shared.name),
        tokens: RefCell::default(),
        local_handoffs: Cell::new(0),
        is_stopped: Cell::new(false),
    };

    let ours = join_all((0..8).map(|_| crowd.lock_until_stopped()));
    let theirs = async {
        assert_peer_gets_its_turns(shared, &crowd).await;
        assert_peer_is_next_once_the_budget_is_spent(shared, &crowd).await;
        crowd.is_stopped.set(true);
    };
    tokio::join!(ours, theirs);

    let tokens = crowd.tokens.into_inner();
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

/// The peer acquires three times, each after more local hand-offs than one grant of the store has tokens for.
async fn assert_peer_gets_its_turns(shared: SharedObject, crowd: &Crowd) {
    for _ in 0..3 {
        crowd.wait_for_more_handoffs_than(TOKENS_PER_NUMBER).await;
        let held = shared.acquire(Theirs, 0).await;
        crowd.tokens.borrow_mut().extend(held.token);
        held.release().await;
    }
}

async fn assert_peer_is_next_once_the_budget_is_spent(shared: SharedObject, crowd: &Crowd) {
    let guard = crowd.mutex.lock().await.unwrap();
    let waiter = shared.enqueue(Theirs, 1).await;
    let grants_before = crowd.tokens.borrow().len();

    // This check also takes longer than the hand-off budget.
    assert_still_waiting([&waiter]).await;

    // So the unlock goes to the server, and no caller of the crowd overtakes the peer.
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let held = waiter.wait_for_grant().await;
    assert_eq!(crowd.tokens.borrow().len(), grants_before);
    held.release().await;
}

pub(crate) async fn a_forced_unlock_passes_a_run_of_local_handoffs_to_the_peer(shared: SharedObject) {
    let keeper = shared.keeper().await;
    let mutex = keeper.mutex(shared.name);

    // Two callers wait behind a holder of the same keeper, and the first of them takes over.
    let holder = mutex.lock().await.unwrap();
    let mut first = Box::pin(mutex.lock());
    let mut second = Box::pin(mutex.lock());
    assert!((&mut first).now_or_never().is_none());
    assert!((&mut second).now_or_never().is_none());
    holder.unlock().await.unwrap();
    let first = soon(first).await.unwrap();

    // The forced unlock serves the peer, whose token is above all that our local hand-offs could have used.
    let waiter = shared.enqueue(Theirs, 1).await;
    assert!(keeper.force_unlock(shared.name).await.unwrap());
    let theirs = waiter.wait_for_grant().await;
    assert!(theirs.token >= Some(first.token().get() + TOKENS_PER_NUMBER));

    // The second caller does not get the lost lock, and waits behind the peer.
    lockkeeper_testkit::assert_lost!(first.unlock().await, LossReason::GoneOnServer);
    shared.wait_for_waiters(1).await;
    let their_token = theirs.token;
    theirs.release().await;
    let second = soon(second).await.unwrap();
    assert!(Some(second.token().get()) > their_token);
}

pub(crate) async fn other_mutexes_exclude_the_peer(shared: SharedObject) {
    let keeper = shared.keeper().await;
    let fair = keeper.fair_mutex(shared.name);
    let multi = keeper.multi_lock([shared.name, &format!("{}:other", shared.name)]);

    // Our fair mutex keeps the peer out.
    let guard = fair.lock().await.unwrap();
    let waiter = shared.enqueue(Theirs, 1).await;
    assert_still_waiting([&waiter]).await;
    guard.unlock().await.unwrap();
    let theirs = waiter.wait_for_grant().await;

    // The peer keeps our fair mutex and our multi lock out.
    assert!(fair.try_lock().await.unwrap_err().is_busy());
    assert!(multi.try_lock().await.unwrap_err().is_busy());
    theirs.release().await;

    // Our multi lock keeps the peer out.
    let guard = multi.lock().await.unwrap();
    let waiter = shared.enqueue(Theirs, 1).await;
    assert_still_waiting([&waiter]).await;
    guard.unlock().await.unwrap();
    waiter.wait_for_grant().await.release().await;
}

pub(crate) async fn a_job_excludes_the_peer_only_while_it_runs(shared: SharedObject) {
    let job = shared.keeper().await.job(shared.name).once_per(Duration::from_hours(1));

    let run = job.run(async |_| {
        let waiter = shared.enqueue(Theirs, 1).await;
        assert_still_waiting([&waiter]).await;
        Ok::<_, Error>(waiter)
    });
    let waiter = run.await.unwrap().expect("no other run");

    waiter.wait_for_grant().await.release().await;
}

pub(crate) async fn names_map_to_the_peers_paths(shared: SharedObject) {
    // The rows have no root, a nested root with a non-ASCII name, and a name with a slash.
    for (root, suffix) in [("", ""), ("/deep/root", ":größe"), ("", "/7")] {
        let name = format!("{}{suffix}", shared.name).leak();
        let shared = shared.at(root, name);
        let held = shared.acquire(Ours, 0).await;
        assert_served_in_order(held, vec![shared.enqueue(Theirs, 1).await]).await;
    }
}

/// No node name suits both Curator and an unmodified kazoo, and Lockkeeper writes Curator's.
pub(crate) async fn an_unmodified_lock_is_respected_but_ignores_ours(shared: SharedObject) {
    let shared = shared.with("unmodified");
    let theirs = shared.acquire(Theirs, 0).await;
    assert_served_in_order(theirs, vec![shared.enqueue(Ours, 1).await]).await;

    // The unmodified lock does not see our node, so its attempt succeeds while we hold.
    let _ours = shared.acquire(Ours, 0).await;
    assert_eq!(shared.ask(0, "try").await, "true");
}

pub(crate) async fn curator_shares_the_same_queue(kazoo: SharedObject) {
    let curator = SharedObject::new(Library::Curator, "mutex", kazoo.name).await;
    let held = kazoo.acquire(Theirs, 0).await;
    let waiters = vec![
        curator.enqueue(Theirs, 1).await,
        kazoo.enqueue(Theirs, 2).await,
        kazoo.enqueue(Ours, 3).await,
        curator.enqueue(Theirs, 4).await,
    ];

    assert_served_in_order(held, waiters).await;
}
