//! Tests writes to an object's record, such as a barrier's, whose outcome is unknown: the write is lost together with
//! its session, or is undone. The randomized simulation found these cases.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Fault, Flavour, Matcher};
use lockkeeper::{Effect, Error, LatchEnd};
use tokio::time::{sleep, timeout};

use super::simulated_store::Process;
use super::{SimulatedSessionStore, commits};
use crate::fixture::{ROUND_TRIP, ms, spawn, timed};

const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const PARTITION: Duration = Duration::from_secs(5);

/// The time for one unanswered request and one pause before a retry.
const RECOVERY: Duration = Duration::from_millis(2_500);

/// A process whose next write to `name` is lost, and its session with it.
async fn cut_off_at_its_write(store: &SimulatedSessionStore, name: &str) -> Process {
    let process = store.process_for(SESSION_TIMEOUT).await;
    process
        .link
        .on(commits(name))
        .nth(1)
        .inject(Fault::Partition(PARTITION));
    process
}

#[test(paused, model = Flavour::ALL)]
async fn an_outcome_that_no_retry_can_learn_is_reported_at_once(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    store.process().await.latch("gate").try_set_count(2).await.unwrap();
    let latch = cut_off_at_its_write(&store, "gate").await.latch("gate");

    let (result, took) = timed(latch.count_down()).await;
    let error = result.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert_eq!(error.effect(), Effect::Possible, "{error:?}");
    assert!(took < PARTITION + RECOVERY, "{took:?}");
}

/// One participant waits. The arrival of a second is lost with its session, so that one reports a broken barrier. The
/// first must then get the same error, instead of waiting on.
#[test(paused, model = Flavour::ALL)]
async fn a_participant_that_is_told_of_a_break_has_broken_its_round(flavour: Flavour) {
    for parties in [2, 3] {
        let store = SimulatedSessionStore::on(flavour);
        let early = store.process().await.barrier("start", parties);
        let early = tokio::spawn(async move { early.wait().await });
        sleep(Duration::from_secs(1)).await;

        let late = cut_off_at_its_write(&store, "start").await.barrier("start", parties);
        let result = late.wait().await;
        assert_matches!(result, Err(Error::BarrierBroken { .. }));

        let result = timeout(Duration::from_secs(1), early).await;
        assert_matches!(result, Ok(Ok(Err(Error::BarrierBroken { .. }))));
    }
}

#[test(paused, model = Flavour::ALL)]
async fn an_arrival_is_retried_if_its_lost_write_only_created_the_barrier(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let barrier = cut_off_at_its_write(&store, "start").await.barrier("start", 1);
    assert!(barrier.wait().await.unwrap().is_leader());
}

/// The first participant loses its arrival and its session. The barrier's record ends with that session, because no
/// other process uses it. The participant reports a broken barrier, so another one must find it broken too, whether it
/// arrives before or after the end of the partition.
#[test(paused, model = Flavour::ALL)]
async fn a_first_participant_that_is_told_of_a_break_has_broken_the_barrier(flavour: Flavour) {
    for other_is_later_by in [Duration::ZERO, RECOVERY * 2] {
        let store = SimulatedSessionStore::on(flavour);
        let first = store.process_for(SESSION_TIMEOUT).await;
        let other = store.process().await;

        // The first write creates the barrier, and the second is the arrival.
        let arrival = first.link.on(commits("start")).nth(2);
        arrival.inject(Fault::Partition(PARTITION));
        let first = spawn(async move { first.barrier("start", 2).wait().await });
        sleep(PARTITION - ms(500)).await;
        assert_eq!(store.model.record("start"), None);

        sleep(other_is_later_by).await;
        let other = timeout(RECOVERY * 2, other.barrier("start", 2).wait()).await;
        let first = first.await.unwrap();

        assert_matches!(first, Err(Error::BarrierBroken { .. }));
        assert_matches!(other, Ok(Err(Error::BarrierBroken { .. })));
    }
}

/// The last participant opens a round, but loses its session before it learns that. The record does not say who opened
/// the round, so it reports a broken barrier and breaks the next round. If its call was cancelled, the next round
/// is left alone.
#[test(paused, model = Flavour::ALL)]
async fn a_participant_that_misses_the_opening_breaks_the_next_round_unless_it_has_left(flavour: Flavour) {
    for has_left in [false, true] {
        let store = SimulatedSessionStore::on(flavour);
        let early = store.process().await;
        let last = store.process_for(SESSION_TIMEOUT).await;
        let early = early.barrier("start", 2);
        let barrier = last.barrier("start", 2);

        // The early participant passes the first round, and then waits in the next one for a while.
        let early = spawn(async move {
            early.wait().await.unwrap();
            timeout(PARTITION + RECOVERY, early.wait()).await
        });
        sleep(Duration::from_secs(1)).await;

        // The last arrival opens the round, but its participant gets no reply and is then cut off.
        let arrival = last.link.on(commits("start")).nth(1).lose_replies();
        let waiting = spawn(async move { barrier.wait().await });
        arrival.fired().await;
        sleep(ROUND_TRIP).await;
        last.link.partition_for(PARTITION);

        if has_left {
            waiting.abort();
            let next_round = early.await.unwrap();
            assert!(next_round.is_err(), "the early participant should still be waiting");
        } else {
            let last = waiting.await.unwrap();
            let early = early.await.unwrap();
            assert_matches!(last, Err(Error::BarrierBroken { .. }));
            assert_matches!(early, Ok(Err(Error::BarrierBroken { .. })));
        }
    }
}

#[test(paused, model = Flavour::ALL)]
async fn an_arrival_in_doubt_does_not_break_a_barrier_that_was_reset_since(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let barrier = store.process().await.barrier("start", 3);
    let late = cut_off_at_its_write(&store, "start").await.barrier("start", 3);

    // The late participant is cut off after one second, and the barrier is reset after two.
    let arriving_late = async {
        sleep(Duration::from_secs(1)).await;
        late.wait().await
    };
    let resetting = async {
        sleep(Duration::from_secs(2)).await;
        barrier.reset().await.unwrap();
    };
    let (_, late, ()) = tokio::join!(barrier.wait(), arriving_late, resetting);

    assert_matches!(late, Err(Error::BarrierBroken { .. }));
    assert!(!barrier.is_broken().await.unwrap());
}

#[test(paused, model = Flavour::ALL)]
async fn the_entry_of_a_waiter_is_removed_again_after_a_restore(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = store.process_for(SESSION_TIMEOUT).await;
    let latch = process.latch("gate");
    latch.try_set_count(1).await.unwrap();

    // The backup is taken after the latch has opened, just before the waiter's entry is removed.
    let removal = process
        .link
        .on(Matcher::kind(CallKind::Remove).named("gate"))
        .hold_requests();
    let opening = async {
        sleep(Duration::from_secs(1)).await;
        latch.count_down().await
    };
    let backing_up = async {
        removal.fired().await;
        let backup = store.model.back_up();
        removal.release();
        backup
    };

    let (end, count, backup) = tokio::join!(latch.wait(), opening, backing_up);
    assert_eq!(end.unwrap(), LatchEnd::Open);
    assert_eq!(count.unwrap(), 0);

    store.model.restore(backup);
    assert_eq!(store.roles("gate"), ["participant"]);

    // The restored entry keeps the opened latch's record from being deleted. Both must still go away, even after the
    // process has read that record again.
    assert_eq!(latch.count().await.unwrap(), 0);
    sleep(SESSION_TIMEOUT * 2).await;
    assert!(store.roles("gate").is_empty());
    store.wait_for_cleanup("gate").await;
}
