//! A keeper opens one session for each length of lease, so that a crash frees a lock after its lease.
//!
//! Once six sessions are open, further leases are rounded up to coarse timeouts, each four times the previous one.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, HoldState, Lease, LossReason};
use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, duration_of, ms, secs, spawn, timed};

#[test(paused, model = Flavour::ALL)]
async fn a_crash_frees_each_kind_of_hold_after_its_own_lease(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, other] = store.processes().await;
    let lease = |seconds| Lease::renewed(secs(seconds));

    let _long = holder.mutex("long").lease(lease(90)).lock().await.unwrap();
    let _leader = holder.election("leader").lease(lease(3)).campaign().await.unwrap();
    let _permit = holder
        .semaphore("permit")
        .permits(1)
        .lease(lease(6))
        .acquire()
        .await
        .unwrap();
    let _reader = holder.rwlock("read").lease(lease(12)).read().await.unwrap();
    sleep(secs(100)).await;

    holder.link.crash();
    let (long, leader, permit, read) = tokio::join!(
        duration_of(async { drop(other.mutex("long").lock().await.unwrap()) }),
        duration_of(async { drop(other.election("leader").campaign().await.unwrap()) }),
        duration_of(async { drop(other.semaphore("permit").acquire().await.unwrap()) }),
        duration_of(async { drop(other.rwlock("read").write().await.unwrap()) }),
    );

    // The last heartbeat came shortly before the crash, so a little less than the whole lease may be left.
    for (took, lease) in [(long, secs(90)), (leader, secs(3)), (permit, secs(6)), (read, secs(12))] {
        assert!(
            lease * 2 / 3 <= took && took <= lease + ROUND_TRIP * 3,
            "{took:?} of {lease:?}"
        );
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_crashed_participant_breaks_the_barrier_after_its_own_lease(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [crashing, other] = store.processes().await;
    for lease in [60, 3] {
        let barrier = crashing.barrier("a", 4).lease(Lease::renewed(secs(lease)));
        spawn(async move { drop(barrier.wait().await) });
    }

    sleep(secs(25)).await;
    crashing.link.crash();

    // The shorter of the two leases decides.
    let (result, took) = timed(other.barrier("a", 4).wait()).await;
    assert_matches!(result, Err(Error::BarrierBroken { .. }));
    assert!(secs(2) <= took && took < ms(3_050), "{took:?}");
}

#[test(paused, model = Flavour::ALL)]
async fn the_loss_of_a_short_lease_does_not_touch_a_long_one(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let lock = async |name, lease| holder.mutex(name).lease(Lease::renewed(lease)).lock().await.unwrap();
    let short = lock("short", secs(3)).await;
    let long = lock("long", secs(120)).await;

    holder.link.partition_for(secs(35));
    for _ in 0..1_500 {
        sleep(ms(100)).await;
        assert_eq!(long.state(), HoldState::Held);
    }

    assert_matches!(short.state(), HoldState::Lost(_));
}

#[test(paused, model = Flavour::ALL)]
async fn many_leases_share_few_sessions_and_none_gets_a_shorter_one(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, other] = store.processes().await;

    let leases: Vec<_> = (1..60).map(|number| secs(number * number)).collect();
    let mut guards = Vec::new();
    for lease in &leases {
        let mutex = holder.mutex(format!("{lease:?}")).lease(Lease::renewed(*lease));
        guards.push(mutex.lock().await.unwrap());
    }

    // Six sessions have exact timeouts, and the coarse ones are those of 128, 512, 2,048 and 8,192 seconds.
    assert_eq!(holder.link.count(&Matcher::kind(CallKind::Open)), 10);

    holder.link.crash();
    join_all(leases[..20].iter().map(async |&lease| {
        let (guard, took) = timed(other.mutex(format!("{lease:?}")).lock()).await;
        assert!(guard.is_ok(), "{took:?} of {lease:?}");
        assert!(lease - ms(250) <= took && took <= lease * 4, "{took:?} of {lease:?}");
    }))
    .await;
}

#[test(paused, model = Flavour::ALL)]
async fn an_extended_hold_outlasts_the_timeout_of_its_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, other] = store.processes().await;
    let guard = holder.mutex("a").lease(Lease::fixed(secs(3))).lock().await.unwrap();
    guard.extend(secs(100)).await.unwrap();
    assert!(guard.remaining() < secs(3), "the session still limits the deadline");

    let rival = other.mutex("a");
    let ((reason, held), (next, waited)) = tokio::join!(timed(guard.lost()), timed(rival.lock()));

    assert_eq!(reason, LossReason::DeadlinePassed);
    assert_eq!(
        held.as_secs(),
        97,
        "100 seconds, less just over two for drift and margin"
    );
    assert!(next.is_ok(), "two holders");
    assert!(held < waited, "two holders");
}

#[test(paused, model = Flavour::ALL)]
async fn permits_of_alternating_leases_still_share_transactions(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let handles = [30, 60].map(|lease| keeper.semaphore("s").permits(100).lease(Lease::renewed(secs(lease))));

    let mut permits = Vec::new();
    for handle in handles.iter().cycle().take(100) {
        permits.push(handle.acquire().await.unwrap());
    }

    // A hundred releases in two sessions take only a few round trips.
    let (released, took) = timed(join_all(permits.into_iter().map(lockkeeper::SemaphorePermit::unlock))).await;
    assert!(released.iter().all(Result::is_ok), "{took:?}");
    assert!(took <= ROUND_TRIP * 3, "{took:?}");
}
