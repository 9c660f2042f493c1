//! Many callers of one keeper that want permits at the same time.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use lockkeeper::{Error, Keeper, LossReason, Semaphore, SemaphorePermit, Unlocked};
use lockkeeper_testkit::{Store, wait_until};

use super::{PATIENCE, write_again};
use crate::fixture::{SOON, SessionStore, Site, soon};

const NAME: &str = "pool";

type Acquiring<'a> = BoxFuture<'a, Result<SemaphorePermit, Error>>;

async fn has_waiters(keeper: &Keeper, count: usize) {
    let waiters = async || keeper.inspect(NAME).await.unwrap().waiting.len();
    wait_until("the waiters", PATIENCE, async || waiters().await == count).await;
}

/// Enqueues callers of `keeper` in order, behind `ahead` waiters of other keepers.
async fn queued<'a>(semaphore: &'a Semaphore, count: usize, keeper: &Keeper, ahead: usize) -> Vec<Acquiring<'a>> {
    let mut queue: Vec<_> = (0..count).map(|_| semaphore.acquire().boxed()).collect();
    // The first caller is in the wait queue once it has been polled after its refusal. Until then others are not.
    let is_queued = async {
        has_waiters(keeper, ahead + 1).await;
        write_again(keeper).await;
        let polls = async || semaphore.available_permits().await.is_ok();
        wait_until("a later reply", PATIENCE, polls).await;
    };
    tokio::select! {
        biased;
        result = &mut queue[0] => panic!("{result:?}"),
        () = is_queued => {}
    }
    assert!(queue.iter_mut().all(|acquiring| acquiring.now_or_never().is_none()));
    queue
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn waiters_share_their_requests_and_keep_their_order(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, other) = tokio::join!(site.keeper(), site.keeper());
    let all = other.semaphore(NAME).permits(100).acquire_many(100).await.unwrap();
    let semaphore = keeper.semaphore(NAME);
    let mut queue = queued(&semaphore, 150, &keeper, 0).await;
    let before = keeper.round_trips();
    all.unlock().await.unwrap();
    let permits = soon("the first hundred", join_all(queue.drain(..100))).await;
    assert!(permits.iter().all(Result::is_ok));
    let requests = keeper.round_trips() - before;
    assert!(requests < 150, "{requests} requests; a caller alone needs at least two");
    has_waiters(&other, 1).await;
    assert!(queue.iter_mut().all(|acquiring| acquiring.now_or_never().is_none()));
    assert_eq!(semaphore.acquired_permits().await, Ok(100));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn concurrent_tries_take_exactly_the_free_permits(store: SessionStore) {
    let site = Site::on(store).await;
    let keepers = site.keepers(2).await;
    let semaphores: Vec<_> = keepers.iter().map(|keeper| keeper.semaphore(NAME)).collect();
    semaphores[0].set_permits(130).await.unwrap();
    let tries = semaphores.iter().cycle().take(200).map(Semaphore::try_acquire);
    let (granted, refused): (Vec<_>, Vec<_>) = join_all(tries).await.into_iter().partition(Result::is_ok);
    assert!(refused.iter().all(|result| matches!(result, Err(Error::Busy { .. }))));
    assert_eq!(granted.len(), 130);
    assert_eq!(semaphores[0].acquired_permits().await, Ok(130));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn followers_leave_permits_to_an_earlier_waiter(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, other) = tokio::join!(site.keeper(), site.keeper());
    let semaphore = keeper.semaphore(NAME).permits(20);
    let held = join_all((0..20).map(|_| semaphore.acquire())).await;
    let large = other.semaphore(NAME);
    let large = tokio::spawn(async move { large.acquire_many(20).await });
    has_waiters(&other, 1).await;
    let mut queue = queued(&semaphore, 20, &keeper, 1).await;
    let mut held = held.into_iter().map(|permit| permit.unwrap().unlock());
    let releases = async {
        for _ in 0..4 {
            assert!(join_all(held.by_ref().take(5)).await.iter().all(Result::is_ok));
        }
        soon("the earlier waiter", large).await.unwrap().unwrap()
    };
    tokio::select! {
        result = &mut queue[0] => panic!("a later waiter got {result:?}"),
        _all = releases => {}
    }
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_shared_request_whose_reply_is_lost_leaks_no_permit(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, other) = tokio::join!(site.relayed("response-limit=2s"), site.keeper());
    let (semaphore, observed) = (keeper.semaphore(NAME).wait(PATIENCE), other.semaphore(NAME));
    observed.set_permits(30).await.unwrap();
    let text = match store {
        SessionStore::Consensus(Store::Etcd) => "-permit-",
        SessionStore::Consensus(Store::ZooKeeper) => "~permit-",
        SessionStore::Postgres => r#""role":"permit""#,
    };
    site.relay.hold_replies_from(text);
    let mut callers: Vec<_> = (0..30).map(|_| semaphore.acquire().boxed()).collect();
    let is_stored = async || observed.acquired_permits().await.unwrap() > 0;
    tokio::select! {
        results = join_all(&mut callers) => panic!("{results:?}"),
        () = wait_until("the first permits", PATIENCE, is_stored) => {}
    }
    // The first half of the callers cancel, and the others retry.
    callers.drain(..15);
    site.lose_replies();
    for permit in join_all(callers).await {
        permit.unwrap().unlock().await.unwrap();
    }
    let is_unused = async || observed.acquired_permits().await == Ok(0);
    wait_until("the clean-up", SOON, is_unused).await;
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn a_permit_that_is_gone_fails_no_other_release(store: SessionStore) {
    let site = Site::on(store).await;
    let (keeper, operator) = tokio::join!(site.keeper(), site.keeper());
    let semaphore = keeper.semaphore(NAME).permits(20);
    let held = join_all((0..20).map(|_| semaphore.acquire().map(Result::unwrap))).await;
    let id = held[10].ids().next().unwrap();
    assert_eq!(operator.force_unlock_holder(NAME, id).await, Ok(true));
    let mut results = join_all(held.into_iter().map(SemaphorePermit::unlock)).await;
    assert_eq!(results.remove(10), Err(Error::Lost(LossReason::GoneOnServer)));
    assert_eq!(results, vec![Ok(Unlocked::Freed); 19]);
    assert_eq!(semaphore.acquired_permits().await, Ok(0));
}
