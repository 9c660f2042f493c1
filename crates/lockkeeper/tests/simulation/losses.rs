//! Tests that each lost hold is counted and logged once, whoever finds the loss, and that nothing else is.

use futures_util::FutureExt;
use lockkeeper::simulation::{Fault, Matcher};
use lockkeeper::{Keeper, Lease};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{Warnings, hourly, ms, secs, succeeding};

/// The ways to hold the name `lock` and to end that hold.
#[derive(Clone, Copy, Debug)]
enum Use {
    Unlock,
    Drop,
    Fixed,
    Fair,
    Read,
    Upgrade,
    Downgrade,
    Permit,
    Leader,
    Job,
}

const USES: [Use; 10] = [
    Use::Unlock,
    Use::Drop,
    Use::Fixed,
    Use::Fair,
    Use::Read,
    Use::Upgrade,
    Use::Downgrade,
    Use::Permit,
    Use::Leader,
    Use::Job,
];

impl Use {
    /// Holds the lock while `meanwhile` runs. The result of ending the hold does not matter.
    async fn play(self, keeper: &Keeper, meanwhile: impl Future<Output = ()>) {
        macro_rules! holding {
            ($acquire:expr) => {{
                let guard = $acquire.await.unwrap();
                meanwhile.await;
                guard
            }};
        }

        let (mutex, rwlock) = (keeper.mutex("lock"), keeper.rwlock("lock"));
        match self {
            Self::Unlock => drop(holding!(mutex.lock()).unlock().await),
            Self::Drop => drop(holding!(mutex.lock())),
            Self::Fixed => drop(holding!(mutex.lease(Lease::fixed(secs(30))).lock()).unlock().await),
            Self::Fair => drop(holding!(keeper.fair_mutex("lock").lock()).unlock().await),
            Self::Read => drop(holding!(rwlock.read())),
            Self::Upgrade => drop(holding!(rwlock.read()).try_upgrade().await),
            Self::Downgrade => drop(holding!(rwlock.write()).downgrade().await),
            Self::Permit => drop(holding!(keeper.semaphore("lock").permits(2).acquire())),
            Self::Leader => drop(holding!(keeper.election("lock").campaign()).unlock().await),
            Self::Job => drop(hourly(keeper, "lock").run(|_| succeeding(meanwhile)).await),
        }
        sleep(secs(60)).await;
    }
}

#[test(paused, model = STORES)]
async fn a_forced_unlock_counts_once_whoever_finds_it(store: Store) {
    // After the longer time, a renewal or a watch has found the loss before the release.
    for (how, remaining) in USES.into_iter().flat_map(|how| [(how, ms(0)), (how, secs(12))]) {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let [holder, operator] = [(); 2].map(|()| fleet.keeper());

        let forcing = async {
            assert!(operator.force_unlock("lock").await.unwrap());
            sleep(remaining).await;
        };
        how.play(&holder, forcing).boxed_local().await;

        let counted = (holder.stats().lost, warnings.count("lock lost"));
        assert_eq!(counted, (1, 1), "{how:?} after {remaining:?}");
        assert_eq!(warnings.count("reason=\"gone\""), 1);
    }
}

#[test(paused, model = STORES)]
async fn a_fault_at_the_end_of_a_hold_counts_no_loss(store: Store) {
    let faults = [
        Fault::Lose,
        Fault::LoseReply,
        Fault::Repeat(ms(1)),
        Fault::ResetAfterRequest,
        Fault::ResetInsteadOfReply,
        Fault::DelayReply(secs(5)),
        Fault::DelayRequest(secs(5)),
        Fault::Partition(secs(15)),
    ];
    for (how, fault) in USES.into_iter().flat_map(|how| faults.map(|fault| (how, fault))) {
        let fleet = Fleet::on(store);
        let warnings = Warnings::collect();
        let injecting = async {
            fleet.network.on(Matcher::requests()).times(1).inject(fault);
        };

        how.play(&fleet.keeper(), injecting).boxed_local().await;
        assert_eq!(warnings.count("reason=\"gone\""), 0, "{how:?} with {fault:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_release_that_is_cancelled_or_outlasts_the_deadline_counts_no_loss(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());

    let guard = keeper.mutex("cancelled").lock().await.unwrap();
    drop(guard.unlock().now_or_never());
    sleep(secs(5)).await;

    let guard = keeper.mutex("late").lease(Lease::fixed(secs(10))).lock().await.unwrap();
    link.partition_for(ms(10_100));
    drop(guard);
    sleep(secs(60)).await;

    assert_eq!(keeper.stats().lost, 0);
}

#[test(paused, model = STORES)]
async fn a_grant_that_its_caller_never_received_is_no_loss(store: Store) {
    for pause in [secs(2), secs(120)] {
        let fleet = Fleet::on(store);
        let (holder, waiter) = (fleet.keeper(), fleet.keeper());
        let held = holder.mutex("lock").lock().await.unwrap();
        let mutex = waiter.mutex("lock");
        let mut waiting = mutex.lock().boxed_local();
        assert!(tokio::time::timeout(secs(1), &mut waiting).await.is_err());

        held.unlock().await.unwrap();
        sleep(ms(100)).await;
        assert!(holder.force_unlock("lock").await.unwrap());
        sleep(pause).await;
        drop(waiting);
        sleep(secs(5)).await;

        assert_eq!(waiter.stats().lost, 0);
    }
}

#[test(paused, model = STORES)]
async fn terms_runs_and_a_close_that_gives_up_are_logged(store: Store) {
    let fleet = Fleet::on(store);
    let log = Warnings::collect();
    let (link, keeper) = fleet.process(Keeper::builder());

    let term = keeper.election("chief").campaign().await.unwrap();
    assert_eq!(
        (
            log.count_info("became the leader"),
            log.count_info("no longer the leader")
        ),
        (1, 0)
    );
    term.unlock().await.unwrap();
    assert_eq!(log.count_info("no longer the leader"), 1);

    for _ in 0..2 {
        hourly(&keeper, "job").run(|_| succeeding(async {})).await.unwrap();
    }
    assert_eq!(log.count_info("a run of a job is starting"), 1);

    let guard = keeper.mutex("stuck").lock().await.unwrap();
    link.partition_for(secs(60));
    drop(guard);
    for _ in 0..2 {
        keeper.close_within(secs(1)).await;
    }
    assert_eq!(log.count("closing has timed out"), 1);
    assert_eq!(log.count("count=1 names=[\"stuck\"]"), 1);
}
