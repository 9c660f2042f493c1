//! Tests what holders see when an operator unlocks by force or restores a backup, and what the keepers clean up.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, HoldState, Lease, LossReason};
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::fixture::{ROUND_TRIP, assert_lost_after, duration_of, hour, hourly, ms, runs, secs, timed};

/// No renewal is due during a test.
const LONG: Duration = secs(3_600);

#[test(paused, model = Flavour::ALL)]
async fn a_forced_unlock_reaches_the_holder_without_a_renewal(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process_for(LONG).await;
    let operator = store.process().await;

    let lease = Lease::renewed(LONG);
    let spared = keeper.mutex("spared").lease(lease).lock().await.unwrap();
    let renewed = keeper.mutex("renewed").lease(lease).lock().await.unwrap();
    let fixed = keeper.mutex("fixed").lease(Lease::fixed(LONG)).lock().await.unwrap();
    let multi = keeper.multi_lock(["m1", "m2"]).lease(lease).lock().await.unwrap();
    let reader = keeper.rwlock("read").lease(lease).read().await.unwrap();
    let permit = keeper.semaphore("permit").permits(2).lease(lease);
    let permit = permit.acquire_many(2).await.unwrap();

    // Each hold starts to watch its entry after a second.
    sleep(secs(2)).await;

    for (name, hold) in [
        ("renewed", renewed.view().into()),
        ("fixed", fixed.view().into()),
        ("m2", multi.view()),
        ("read", reader.view()),
        ("permit", permit.view()),
    ] {
        assert!(operator.force_unlock(name).await.unwrap(), "{name}");

        // The event arrives with the operator's reply. If it does not name the removed entry, the holder needs two
        // reads: an ordinary one, and a durable one that confirms it.
        let event_names_entry = flavour != Postgres && name != "permit";
        let reads = if event_names_entry {
            Duration::ZERO
        } else {
            ROUND_TRIP * 2
        };
        let (reason, took) = timed(hold.lost()).await;
        assert_eq!(reason, LossReason::GoneOnServer, "{name}");
        assert_eq!(took, reads, "{name}");
    }

    // The multi lock has lost "m2", but keeps "m1" until its guard is unlocked.
    assert!(operator.mutex("m1").try_lock().await.unwrap_err().is_busy());
    assert_lost!(multi.unlock().await, LossReason::GoneOnServer);
    assert_eq!(duration_of(operator.mutex("m1").lock()).await, ROUND_TRIP);

    // The remaining hold is untouched. If its own keeper unlocks it by force, it learns that at once, without a watch.
    assert_eq!(spared.state(), HoldState::Held);
    assert!(keeper.force_unlock_holder("spared", spared.owner()).await.unwrap());
    assert_lost_after(spared.lost(), Duration::ZERO, LossReason::GoneOnServer).await;
}

#[test(paused, model = Flavour::ALL)]
async fn a_hold_gets_its_watch_after_a_second_or_with_an_extension(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let operator = store.process().await;

    let young = keeper.mutex("young").lock().await.unwrap();
    let granted = Instant::now();
    let extended = keeper.mutex("extended").lock().await.unwrap();
    extended.extend(LONG).await.unwrap();

    for name in ["young", "extended"] {
        assert!(operator.force_unlock(name).await.unwrap());
    }

    sleep(ROUND_TRIP * 3).await;
    assert_eq!(young.state(), HoldState::Held);
    assert_eq!(extended.state(), HoldState::Lost(LossReason::GoneOnServer));

    assert_eq!(young.lost().await, LossReason::GoneOnServer);
    // The watch starts after a second with a read, and a durable read confirms the loss.
    assert_eq!(granted.elapsed(), secs(1) + ROUND_TRIP * 2);
}

#[test(paused, model = Flavour::ALL)]
async fn a_forced_unlock_needs_the_right_name(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let other = store.process().await;
    let guard = keeper.mutex("a").lock().await.unwrap();

    assert!(!keeper.force_unlock_holder("b", guard.owner()).await.unwrap());
    assert_matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. }));
    assert_eq!(guard.state(), HoldState::Held);
}

/// Asserts the entries that the next test never releases: the mark of the job, and the holder and the waiter of "kept".
#[track_caller]
fn assert_live_entries_remain(store: &SimulatedSessionStore) {
    assert_eq!(store.roles("job:lockkeeper_mark").len(), 1);
    assert_eq!(store.roles("kept").len(), 2);
}

/// A restore brings back entries that their keeper has released since the backup. The keeper must remove only those.
#[test(paused, model = Flavour::ALL)]
async fn a_restored_backup_revives_no_released_entry(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let opened = Instant::now();

    // These stay in use. The waiter uses another kind of mutex, so it waits in the store and not in the process.
    let semaphore = keeper.semaphore("permits").permits(3);
    let kept = keeper.fair_mutex("kept").lock().await.unwrap();
    let kept_permit = semaphore.acquire().await.unwrap();
    let waiter = store.enqueue(&keeper, "kept").await;
    assert!(runs(&hourly(&keeper, "job")).await.unwrap());

    // These are released between the backup and the restore.
    let mutex = keeper.mutex("mutex").lock().await.unwrap();
    let writer = keeper.rwlock("writer").write().await.unwrap();
    let permits = semaphore.acquire_many(2).await.unwrap();

    let backup = store.model.back_up();
    mutex.unlock().await.unwrap();
    writer.unlock().await.unwrap();
    permits.unlock().await.unwrap();
    store.model.restore(backup);

    // The keeper checks its entries after each third of its session timeout of 30 seconds.
    let first_check = opened + secs(10);
    sleep_until(first_check - ROUND_TRIP).await;
    assert_eq!(store.roles("mutex").len(), 1);
    assert_eq!(store.roles("writer").len(), 1);
    assert_eq!(store.roles("permits").len(), 3);
    assert_live_entries_remain(&store);

    sleep(ROUND_TRIP * 3).await;
    assert_eq!(store.roles("mutex").len(), 0);
    assert_eq!(store.roles("writer").len(), 0);
    assert_eq!(store.roles("permits").len(), 1);
    assert_live_entries_remain(&store);

    assert_eq!(keeper.semaphore("permits").available_permits().await.unwrap(), 2);
    kept_permit.unlock().await.unwrap();
    kept.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());
}

/// A *sweep* lists the names and removes what has expired. Only a keeper that has stored a mark or a record sweeps. If
/// its session stays in use, it first does so 30 seconds after it has opened that session.
#[test(paused, model = Flavour::ALL)]
async fn a_later_keeper_sweeps_what_has_ended_and_nothing_else(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let earlier = store.process().await;
    let holder = store.process_for(LONG).await;

    let guard = holder.mutex("held").lock().await.unwrap();
    earlier.semaphore("declared").try_set_permits(1).await.unwrap();
    assert!(runs(&hourly(&earlier, "recent")).await.unwrap());
    assert!(runs(&earlier.job("old").once_per(secs(1)).due(hour(0))).await.unwrap());

    // A mark lasts at least ten minutes, so that of the job "old" expires only now.
    sleep(secs(600)).await;
    for (semaphore, length) in [("lasting", LONG), ("expired", secs(2))] {
        let semaphore = earlier.semaphore(semaphore);
        assert!(semaphore.try_set_permits_for(1, length).await.unwrap());
    }
    earlier.close().await;

    let later = store.process().await;
    // This write makes the keeper sweep. The waiter keeps its session from closing, which would cause an early sweep.
    later.latch("latch").try_set_count(1).await.unwrap();
    let _waiter = store.enqueue(&later, "held").await;

    sleep(ms(29_900)).await;
    assert!(store.model.record("expired").is_some());

    sleep(ms(400)).await;
    let mut names = store.model.names();
    names.retain(|name| !name.starts_with("lockkeeper_"));
    let tries = "recent:lockkeeper_mark:lockkeeper_mark:lockkeeper_mark";
    assert_eq!(
        names,
        ["declared", "held", "lasting", "latch", "recent:lockkeeper_mark", tries]
    );
    assert_eq!(store.roles("recent:lockkeeper_mark"), vec!["mark"]);

    // A keeper that only holds locks never sweeps.
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(holder.link.count(&Matcher::kind(CallKind::List)), 0);
}
