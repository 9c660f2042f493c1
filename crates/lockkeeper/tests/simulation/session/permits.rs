//! Tests many callers that want permits at the same time.
//!
//! Each held permit has an entry on the server. A process whose callers wait has one more entry, its *applicant*.

use std::assert_matches;
use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use lockkeeper::{Error, LossReason, Semaphore, SemaphorePermit, Unlocked};
use tokio::time::sleep;

use super::*;
use crate::fixture::{RESPONSE_TIMEOUT, ROUND_TRIP, ms, soon, spawn, timed, wait_until};

const NAME: &str = "pool";

/// Long enough for the requests of one step, and shorter than any retry.
const FEW_REQUESTS: Duration = ms(20);

type Acquiring<'a> = BoxFuture<'a, Result<SemaphorePermit, Error>>;

/// The entries that the server has.
#[derive(Debug, PartialEq)]
struct Stored {
    permits: usize,
    applicants: usize,
}

fn stored(store: &SimulatedSessionStore) -> Stored {
    let count = |wanted| store.roles(NAME).into_iter().filter(|role| *role == wanted).count();
    Stored {
        permits: count("permit"),
        applicants: count("applicant"),
    }
}

fn permits(permits: usize) -> Stored {
    Stored { permits, applicants: 0 }
}

impl Stored {
    fn and_applicants(self, applicants: usize) -> Self {
        Self { applicants, ..self }
    }
}

/// Enqueues callers in order.
async fn enqueue(semaphore: &Semaphore, count: usize) -> Vec<Acquiring<'_>> {
    let mut queue: Vec<_> = (0..count).map(|_| semaphore.acquire().boxed()).collect();

    // The first caller joins the wait queue only after its busy reply, so it is polled for a while. The others then
    // join behind it at their first poll.
    tokio::select! {
        biased;
        result = &mut queue[0] => panic!("{result:?}"),
        () = sleep(FEW_REQUESTS) => {}
    }

    assert!(queue.iter_mut().all(|acquiring| acquiring.now_or_never().is_none()));
    queue
}

#[test(paused, model = Flavour::ALL)]
async fn waiters_share_their_requests_and_keep_their_order(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let other = store.process().await;
    let all = other.semaphore(NAME).permits(100).acquire_many(100).await.unwrap();
    let semaphore = keeper.semaphore(NAME);
    let mut queue = enqueue(&semaphore, 150).await;

    let before = keeper.round_trips();
    all.unlock().await.unwrap();
    let granted = soon("the first hundred", join_all(queue.drain(..100))).await;
    assert!(granted.iter().all(Result::is_ok));
    // Each caller alone would need two round trips. This total is a measured one, which shows any loss of sharing.
    assert_eq!(keeper.round_trips() - before, 17);

    sleep(FEW_REQUESTS).await;
    assert!(queue.iter_mut().all(|acquiring| acquiring.now_or_never().is_none()));
    assert_eq!(stored(&store), permits(100).and_applicants(1));
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 100);
}

#[test(paused, model = Flavour::ALL)]
async fn concurrent_tries_take_exactly_the_free_permits(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let semaphores = store.processes::<2>().await.map(|keeper| keeper.semaphore(NAME));
    semaphores[0].set_permits(130).await.unwrap();

    let tries = semaphores.iter().cycle().take(200).map(Semaphore::try_acquire);
    let (granted, busy): (Vec<_>, Vec<_>) = join_all(tries).await.into_iter().partition(Result::is_ok);

    assert!(busy.iter().all(|result| matches!(result, Err(Error::Busy { .. }))));
    assert_eq!(granted.len(), 130);
    assert_eq!(stored(&store), permits(130));
    assert_eq!(semaphores[0].acquired_permits().await.unwrap(), 130);
}

/// All callers find the permits available at the same time.
#[test(paused, model = Flavour::ALL)]
async fn competing_processes_never_exceed_the_total(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keepers = store.processes::<6>().await;

    let inside = Cell::new(0);
    let callers = keepers.iter().zip(0..).map(async |(keeper, number)| {
        let semaphore = keeper.semaphore(NAME).permits(3);
        for round in 0..10 {
            // The callers want one, two and three permits in turn.
            let wanted = 1 + (number + round) % 3;
            let permit = match semaphore.try_acquire_many(wanted).await {
                Err(Error::Busy { .. }) => semaphore.acquire_many(wanted).await,
                tried => tried,
            };

            inside.set(inside.get() + wanted);
            assert!(inside.get() <= 3);
            sleep(ROUND_TRIP * 2).await;
            inside.set(inside.get() - wanted);
            permit.unwrap().unlock().await.unwrap();
        }
    });

    soon("all rounds", join_all(callers)).await;
    assert_eq!(keepers[0].semaphore(NAME).available_permits().await.unwrap(), 3);
}

/// There are two permits, and one is held. Three processes ask for three, two and one, in that order. The first can
/// never be served, and the third must not take the free permit from the second.
#[test(paused, model = Flavour::ALL)]
async fn permits_go_to_processes_in_arrival_order(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keepers = store.processes::<4>().await;
    let held = keepers[3].semaphore(NAME).permits(2).acquire().await.unwrap();

    let mut waits = Vec::new();
    for (keeper, wanted) in keepers.iter().zip([3, 2, 1]) {
        let semaphore = keeper.semaphore(NAME);
        waits.push(spawn(async move { semaphore.acquire_many(wanted).await }));
        sleep(FEW_REQUESTS).await;
        assert_eq!(stored(&store), permits(1).and_applicants(waits.len()));
    }

    // The second waiter gets both permits, and after it the third gets one. The first keeps waiting.
    let third = waits.pop().unwrap();
    let second = waits.pop().unwrap();
    drop(held);

    sleep(FEW_REQUESTS).await;
    assert_eq!(stored(&store), permits(2).and_applicants(2));
    drop(second.now_or_never().unwrap().unwrap().unwrap());

    sleep(FEW_REQUESTS).await;
    assert_eq!(stored(&store), permits(1).and_applicants(1));
    drop(third.now_or_never().unwrap().unwrap().unwrap());

    waits[0].abort();
    sleep(FEW_REQUESTS).await;
    assert_eq!(stored(&store), permits(0));
}

/// One process holds all 20 permits. Another waits for all of them, and then 20 more callers of the first wait for one
/// each. Those must not get the permits that their own process releases.
#[test(paused, model = Flavour::ALL)]
async fn local_waiters_leave_permits_to_an_earlier_process(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let other = store.process().await;
    let semaphore = keeper.semaphore(NAME).permits(20);
    let held = join_all((0..20).map(|_| semaphore.acquire())).await;

    let large = other.semaphore(NAME);
    let large = spawn(async move { large.acquire_many(20).await });
    wait_until("the earlier waiter", || stored(&store) == permits(20).and_applicants(1)).await;

    let mut queue = enqueue(&semaphore, 20).await;

    // The permits come back five at a time. The local waiters get none, because the other process came first.
    let mut held = held.into_iter().map(|permit| permit.unwrap().unlock());
    let releases = async {
        for left in [20, 15, 10, 5] {
            sleep(FEW_REQUESTS).await;
            assert_eq!(stored(&store), permits(left).and_applicants(2));
            assert!(join_all(held.by_ref().take(5)).await.iter().all(Result::is_ok));
        }
        soon("the earlier waiter", large).await.unwrap().unwrap()
    };

    tokio::select! {
        biased;
        result = &mut queue[0] => panic!("a later waiter got {result:?}"),
        _all = releases => {}
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_shared_request_whose_reply_is_lost_leaks_no_permit(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let semaphore = keeper.semaphore(NAME);
    semaphore.set_permits(30).await.unwrap();

    // Thirty callers share one transaction. It runs, but its reply is lost.
    keeper.link.on(commits(NAME)).nth(1).lose_replies();
    let mut callers: Vec<_> = (0..30).map(|_| semaphore.acquire().boxed()).collect();
    tokio::select! {
        biased;
        results = join_all(&mut callers) => panic!("{results:?}"),
        () = sleep(FEW_REQUESTS) => assert_eq!(stored(&store), permits(30)),
    }

    // The first half of the callers cancel, and the others retry.
    drop(callers.drain(..15));
    let granted = soon("the retries", join_all(callers)).await;
    sleep(FEW_REQUESTS).await;
    assert_eq!(stored(&store), permits(15));

    for permit in granted {
        permit.unwrap().unlock().await.unwrap();
    }
    assert_eq!(stored(&store), permits(0));
}

#[test(paused, model = Flavour::ALL)]
async fn a_cancelled_acquire_whose_reply_is_lost_leaves_no_permit(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let other = store.process().await;
    let semaphore = keeper.semaphore(NAME).permits(3);

    // The server stores two permits, but the reply is lost. The end of `select!` cancels the call.
    keeper.link.on(commits(NAME)).nth(1).lose_replies();
    tokio::select! {
        biased;
        permit = semaphore.acquire_many(2) => panic!("{permit:?}"),
        () = sleep(FEW_REQUESTS) => assert_eq!(stored(&store), permits(2)),
    }

    let (all, took) = timed(other.semaphore(NAME).acquire_many(3)).await;
    assert_eq!(all.unwrap().num_permits(), 3);
    // The first process reads, waits out the response timeout, settles its transaction, reads, and removes the permits.
    // The other then reads, and adds its own.
    assert_eq!(FEW_REQUESTS + took, RESPONSE_TIMEOUT + ROUND_TRIP * 6);
}

#[test(paused, model = Flavour::ALL)]
async fn a_permit_that_is_gone_fails_no_other_release(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let operator = store.process().await;
    let semaphore = keeper.semaphore(NAME).permits(20);
    let held = join_all((0..20).map(|_| semaphore.acquire().map(Result::unwrap))).await;

    let id = held[10].ids().next().unwrap();
    assert!(operator.force_unlock_holder(NAME, id).await.unwrap());

    let mut results = join_all(held.into_iter().map(SemaphorePermit::unlock)).await;
    assert_lost!(results.remove(10), LossReason::GoneOnServer);
    let others: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert_eq!(others, [Unlocked::Freed; 19]);
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 0);
}

/// Both read that a permit is free, and both add one. Only their order decides.
#[test(paused, model = Flavour::ALL)]
async fn of_two_permits_beyond_the_total_only_the_first_is_held(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [first, second] = store.processes::<2>().await.map(|keeper| keeper.semaphore(NAME));
    first.set_permits(1).await.unwrap();

    let both = tokio::join!(first.try_acquire(), second.try_acquire());
    assert_matches!(
        both,
        (Ok(_), Err(Error::Busy { .. })) | (Err(Error::Busy { .. }), Ok(_))
    );

    assert_eq!(store.network.count(&commits(NAME).containing("add permit")), 2);
    assert_eq!(stored(&store), permits(1));
}
