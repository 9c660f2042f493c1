//! What holders and waiters see when members of an ensemble of three fail.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, MutexGuard};
use lockkeeper_testkit::{Ensemble, Store, wait_until};
use tokio::time::timeout;
use zookeeper_client::{Acls, Client, CreateMode, EnsembleUpdate};

use super::{LONG_TIMEOUT, enqueue_for};

/// A way in which one member fails.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberFault {
    Killed,
    Frozen,
    /// Cut off from the other members, but not from its clients.
    Isolated,
}

impl MemberFault {
    /// Each fault on each store.
    pub(crate) fn on_each_store() -> impl Iterator<Item = (Store, Self)> {
        let on = |store| [Self::Killed, Self::Frozen, Self::Isolated].map(|fault| (store, fault));
        Store::ALL.into_iter().flat_map(on)
    }

    pub(crate) fn begin(self, ensemble: &Ensemble, member: usize) {
        match self {
            Self::Killed => ensemble.kill(member),
            Self::Frozen => ensemble.freeze(member),
            Self::Isolated => ensemble.isolate(member),
        }
    }

    /// Ends the fault, and waits until the member serves clients again.
    pub(crate) async fn end(self, ensemble: &Ensemble, member: usize) {
        match self {
            Self::Killed => ensemble.restart(member).await,
            Self::Frozen => ensemble.thaw(member),
            Self::Isolated => ensemble.heal(),
        }
        ensemble.leader().await;
    }
}

/// Three members that replace a silent leader within four seconds.
pub(crate) async fn quick_to_elect(store: Store) -> Ensemble {
    let builder = Ensemble::builder(store).members(3);
    match store {
        Store::Etcd => builder.start().await,
        Store::ZooKeeper => builder.option("syncLimit", 20).start().await,
    }
}

/// The URL of `count` members, beginning with the one that a keeper then uses first.
pub(crate) fn url_from(ensemble: &Ensemble, first: usize, count: usize) -> String {
    let mut addresses = ensemble.addresses();
    addresses.rotate_left(first % 3);
    ensemble.url_of(&addresses[..count]) + "/locks"
}

async fn connect(url: &str) -> Keeper {
    Keeper::connect(url).await.unwrap()
}

/// Cuts off the only member that a holder knows, and returns once a waiter on the other side has the lock.
///
/// Panics if the holder could still rely on its guard after the servers had ended its session.
async fn cut_off_holder(ensemble: &Ensemble, member: usize) {
    let holder = connect(&url_from(ensemble, member, 1)).await;
    let other = connect(&url_from(ensemble, member + 1, 2)).await;

    let first = holder
        .mutex("a")
        .lease(Lease::renewed(Duration::from_secs(5)))
        .max_wait(LONG_TIMEOUT)
        .lock()
        .await
        .unwrap();
    let waiter = enqueue_for(&other, "a", Lease::renewed(LONG_TIMEOUT)).await;

    ensemble.isolate(member);

    let second = waiter.await.unwrap().unwrap();
    let has_stopped = matches!(first.state(), HoldState::Lost(LossReason::RenewalFailed(_)));
    assert!(has_stopped, "two holders: {first:?}");
    assert!(second.token() > first.token());
}

/// On ZooKeeper this fails if pings or reads prove a session, because the follower goes on answering them.
#[test(multi_thread, timed = Store::ALL)]
async fn a_holder_that_is_cut_off_with_a_follower_stops_before_the_next_starts(store: Store) {
    if store == Store::Etcd {
        let ensemble = Ensemble::start(store, 3).await;
        return cut_off_holder(&ensemble, (ensemble.leader().await + 1) % 3).await;
    }

    // With this `syncLimit`, the follower takes long to notice that it is cut off.
    let ensemble = Ensemble::builder(store).members(3).option("syncLimit", 1_000);
    let ensemble = ensemble.start().await;
    let follower = (ensemble.leader().await + 1) % 3;

    // For comparison, an ordinary client of the follower creates an ephemeral node.
    let connector = Client::connector().with_session_timeout(Duration::from_secs(5));
    let trusting = connector.connect(&ensemble.address(follower).to_string()).await;
    let trusting = trusting.unwrap();
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    trusting.create("/trusting", &[], &ephemeral).await.unwrap();

    cut_off_holder(&ensemble, follower).await;

    // The danger was real: an ordinary client of the follower still sees a node that the majority has deleted.
    let connector = Client::connector().with_session_timeout(LONG_TIMEOUT);
    let majority = connector
        .connect(&ensemble.address((follower + 1) % 3).to_string())
        .await;
    let majority = majority.unwrap();
    let exists_for = async |client: &Client| client.check_stat("/trusting").await.unwrap().is_some();
    wait_until("the session's end", LONG_TIMEOUT, async || !exists_for(&majority).await).await;
    assert!(exists_for(&trusting).await);
}

#[test(multi_thread, long = Store::ALL)]
async fn a_holder_that_is_cut_off_with_the_leader_stops_before_the_next_starts(store: Store) {
    let ensemble = quick_to_elect(store).await;
    cut_off_holder(&ensemble, ensemble.leader().await).await;
}

/// Both keepers use the member that fails, and the fault outlasts their sessions' timeout.
#[test(multi_thread, long = MemberFault::on_each_store())]
async fn a_hold_and_its_queue_survive_the_fault_of_one_member((store, fault): (Store, MemberFault)) {
    let ensemble = quick_to_elect(store).await;
    let session_timeout = Duration::from_secs(15);
    let mut last_token = None;

    for (after_leader, role) in ["the leader", "a follower"].into_iter().enumerate() {
        let member = (ensemble.leader().await + after_leader) % 3;
        let url = url_from(&ensemble, member, 3);
        let (holder, other) = tokio::join!(connect(&url), connect(&url));

        let first = holder
            .mutex("a")
            .lease(Lease::renewed(session_timeout))
            .max_wait(LONG_TIMEOUT)
            .lock()
            .await
            .unwrap();
        let waiter = enqueue_for(&other, "a", Lease::renewed(session_timeout)).await;
        let queued = other.inspect("a").await.unwrap().waiting.remove(0).owner;

        fault.begin(&ensemble, member);
        let lost = timeout(session_timeout + Duration::from_secs(1), first.lost()).await;
        assert!(lost.is_err(), "{role}: {lost:?}");
        assert!(!waiter.is_finished(), "{role}");

        assert!(last_token < Some(first.token()));
        last_token = Some(first.token());
        first.unlock().await.unwrap();

        let second = waiter.await.unwrap().unwrap();
        assert_eq!(second.owner(), queued);
        assert!(last_token < Some(second.token()));
        last_token = Some(second.token());
        second.unlock().await.unwrap();

        fault.end(&ensemble, member).await;
    }
}

#[test(multi_thread, long = Store::ALL)]
async fn a_lost_majority_is_an_outage_and_forgets_no_grant(store: Store) {
    let ensemble = quick_to_elect(store).await;
    let url = url_from(&ensemble, 0, 3);
    let (holder, other) = tokio::join!(connect(&url), connect(&url));

    let first = holder.mutex("a").lease(Lease::renewed(2 * LONG_TIMEOUT));
    let first = first.lock().await.unwrap();
    let assert_outage = |result: Result<MutexGuard, Error>| {
        assert_matches!(result, Err(Error::Unreachable { .. }));
    };

    // The survivor at first still takes itself for a part of a majority.
    ensemble.freeze(1);
    ensemble.kill(2);
    for name in ["a", "free"] {
        assert_outage(other.mutex(name).try_lock().await);
        assert_outage(other.mutex(name).max_wait(Duration::from_secs(1)).lock().await);
    }

    // All members crash and restart. The grant must still be there.
    for member in 0..3 {
        ensemble.kill(member);
    }
    for member in 0..3 {
        ensemble.restart(member).await;
    }

    let is_busy = async || matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. }));
    wait_until("an answer", LONG_TIMEOUT, is_busy).await;

    let token = first.token();
    first.unlock().await.unwrap();
    let next_token = other.mutex("a").max_wait(LONG_TIMEOUT).lock().await.unwrap().token();
    assert!(next_token > token);

    // The attempts without an answer have left nothing.
    drop(holder.mutex("free").max_wait(LONG_TIMEOUT).lock().await.unwrap());
}

/// Takes a member out of the ensemble's configuration. On etcd it then exits, and on ZooKeeper it keeps running.
async fn remove_member(ensemble: &Ensemble, member: usize) {
    if ensemble.store() == Store::ZooKeeper {
        let other = ensemble.address((member + 1) % 3).to_string();
        let admin = Client::connector().with_session_timeout(LONG_TIMEOUT);
        let admin = admin.connect(&other).await.unwrap();
        let id = (member + 1).to_string();
        let update = EnsembleUpdate::Incremental {
            joinings: Vec::new().into_iter(),
            leavings: vec![id.as_str()].into_iter(),
        };
        admin.update_ensemble(update, None).await.unwrap();
        return;
    }

    // etcd refuses a removal until its members have been connected for five seconds.
    wait_until("the removal", LONG_TIMEOUT, async || {
        let list = ensemble.etcdctl().args(["member", "list"]).output().unwrap();
        let members = String::from_utf8(list.stdout).unwrap();
        let Some(line) = members.lines().find(|line| line.contains(&format!("member{member}"))) else {
            return list.status.success();
        };

        let (id, _) = line.split_once(',').unwrap();
        let removal = ensemble.etcdctl().args(["member", "remove", id]).output().unwrap();
        removal.status.success()
    })
    .await;
}

#[test(multi_thread, long = Store::ALL)]
async fn a_hold_survives_the_removal_of_its_member(store: Store) {
    let mut builder = Ensemble::builder(store).members(3);
    if store == Store::ZooKeeper {
        builder = builder.option("reconfigEnabled", true).option("skipACL", "yes");
    }
    let ensemble = builder.start().await;
    let member = (ensemble.leader().await + 1) % 3;

    let holder = connect(&url_from(&ensemble, member, 3)).await;
    let session_timeout = Duration::from_secs(15);
    let mutex = holder.mutex("a").lease(Lease::renewed(session_timeout));
    let guard = mutex.max_wait(LONG_TIMEOUT).lock().await.unwrap();

    remove_member(&ensemble, member).await;

    let lost = timeout(session_timeout + Duration::from_secs(1), guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    guard.unlock().await.unwrap();
    drop(holder.mutex("b").max_wait(LONG_TIMEOUT).lock().await.unwrap());
}
