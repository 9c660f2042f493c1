//! Semaphores, latches and barriers with lost replies, competing processes and dead ones.
//!
//! Each of these objects has a *record* with its state. A change of it also stores a *receipt*, from which a retry
//! learns that the first request has run.

use std::assert_matches;

use futures_util::future::{join_all, poll_immediate};
use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{Barrier, Effect, Error, LatchEnd};
use tokio::time::sleep;

use super::*;
use crate::fixture::{ROUND_TRIP, ms, secs, soon, timed, wait_until};

/// The start of the names under which a keeper stores the receipts for its writes.
const RECEIPTS: &str = "lockkeeper_result";

/// The record is deleted and created again before the retry, so it cannot say what happened.
#[test(paused, model = Flavour::ALL)]
async fn a_count_down_whose_reply_is_lost_counts_once(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let latch = keeper.latch("l");
    let other = store.process().await.latch("l");
    other.try_set_count(2).await.unwrap();

    keeper.link.on(commits("l")).nth(1).inject(Fault::DelayReply(secs(5)));
    let (left, ()) = tokio::join!(latch.count_down(), async {
        sleep(ROUND_TRIP * 2).await;
        assert_eq!(other.count_down().await.unwrap(), 0);
        assert!(other.try_set_count(2).await.unwrap());
    });

    assert_eq!(left.unwrap(), 1);
    assert_eq!(other.count().await.unwrap(), 2);
    assert_eq!(keeper.link.count(&commits("l")), 1);
    store.wait_for_cleanup(RECEIPTS).await;
}

#[test(paused, model = Flavour::ALL)]
async fn a_count_down_is_not_retried_in_a_new_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process_for(secs(3)).await;
    let latch = keeper.latch("l");
    let other = store.process().await.latch("l");
    other.try_set_count(5).await.unwrap();

    let write = keeper.link.on(commits("l")).nth(1).lose_replies();
    let (left, ()) = tokio::join!(latch.count_down(), async {
        write.fired().await;
        sleep(ROUND_TRIP).await;
        keeper.link.partition();
        // The receipt ends with the session.
        store.wait_for_cleanup(RECEIPTS).await;
        keeper.link.heal();
    });

    assert_eq!(left.unwrap_err().effect(), Effect::Possible);
    assert_eq!(latch.count().await.unwrap(), 4);
    assert_eq!(keeper.link.count(&commits("l")), 1);
    assert_eq!(keeper.link.count(&Matcher::kind(CallKind::Open)), 2);
}

/// The late request expects no record, and finds none again.
#[test(paused, model = Flavour::ALL)]
async fn a_change_that_arrives_after_its_retry_has_no_effect(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let semaphore = keeper.semaphore("s");

    let late = keeper.link.on(commits("s")).nth(1).hold_requests();
    semaphore.add_permits(3).await.unwrap();
    assert_eq!(semaphore.total_permits().await.unwrap(), 3);
    assert_eq!(keeper.link.count(&commits("s")), 2);

    assert!(semaphore.remove().await.unwrap());
    late.release();
    store.network.wait_until_idle().await;
    assert_eq!(store.model.record("s"), None);
    assert_eq!(semaphore.total_permits().await.unwrap(), 0);
}

#[test(paused, model = Flavour::ALL)]
async fn an_arrival_whose_reply_is_lost_takes_one_seat(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let barrier = keeper.barrier("b", 2);
    let other = store.process().await.barrier("b", 2);

    // This creates the record. Otherwise the first write, whose reply is lost, would not be the arrival.
    other.reset().await.unwrap();

    // The participant whose reply is lost arrives first, and in the second round last.
    for index in [0, 1] {
        let arrival = keeper.link.on(commits("b")).nth(1).lose_replies();
        let arrive = async |barrier: &Barrier, index| {
            sleep(ms(20) * index).await;
            soon("the round", barrier.wait()).await.unwrap()
        };
        let (unanswered, answered) = tokio::join!(arrive(&barrier, index), arrive(&other, 1 - index));

        assert_eq!(unanswered.round, answered.round);
        assert_eq!(unanswered.index, index);
        assert_eq!(other.waiting().await.unwrap(), 0);
        assert!(!other.is_broken().await.unwrap());
        assert_eq!(arrival.times_fired(), 1);
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_participant_that_times_out_before_its_arrival_breaks_the_barrier(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let barrier = keeper.barrier("b", 2);

    let requests = keeper.link.on(Matcher::any()).hold_requests();
    let waited = barrier.clone().max_wait(ms(200)).wait().await;
    assert_matches!(waited, Err(Error::Unreachable { .. }));
    assert_eq!(store.model.record("b"), None);

    requests.release();
    sleep(ms(20)).await;
    assert!(store.process().await.barrier("b", 2).is_broken().await.unwrap());
}

#[test(paused, model = Flavour::ALL)]
async fn competing_count_downs_all_succeed_and_leave_nothing(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keepers = store.processes::<8>().await;
    let latch = keepers[0].latch("done");
    latch.try_set_count(1_200).await.unwrap();

    let callers = keepers.iter().cycle().take(400).map(async |keeper| {
        let count_down = async || keeper.latch("done").count_down().await.unwrap();
        [count_down().await, count_down().await, count_down().await]
    });
    let (end, counts) = tokio::join!(soon("the latch", latch.wait()), join_all(callers));

    let mut counts = counts.concat();
    counts.sort_unstable();
    assert_eq!(end.unwrap(), LatchEnd::Open);
    assert_eq!(counts, (0..1_200).collect::<Vec<_>>());
    store.wait_for_cleanup("done").await;
    store.wait_for_cleanup(RECEIPTS).await;
}

#[test(paused, model = Flavour::ALL)]
async fn a_permit_is_either_drained_or_granted(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let semaphore = keeper.semaphore("s");
    let other = store.process().await.semaphore("s");
    other.set_permits(5).await.unwrap();

    // The drain has read five free permits. Another process takes two before its write arrives.
    let drain = keeper.link.on(commits("s").containing("total=0")).hold_requests();
    let (drained, _permit) = tokio::join!(semaphore.drain_permits(), async {
        soon("the request", drain.fired()).await;
        let permit = other.try_acquire_many(2).await.unwrap();
        drain.release();
        permit
    });

    assert_eq!(drained.unwrap(), 3);
    assert_eq!(other.total_permits().await.unwrap(), 2);
}

#[test(paused, model = Flavour::ALL)]
async fn a_cancelled_wait_leaves_the_latch_at_the_next_clean_up(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let keeper = store.process().await;
    let latch = keeper.latch("l");
    latch.try_set_count(1).await.unwrap();

    tokio::select! {
        biased;
        end = latch.wait() => panic!("{end:?}"),
        () = sleep(ms(20)) => assert_eq!(store.roles("l").len(), 1),
    }

    let requests = keeper.link.calls(&Matcher::kinds([CallKind::Read, CallKind::Commit]));
    let answered = requests.last().unwrap().at + ROUND_TRIP;
    wait_until("the removal", || store.roles("l").is_empty()).await;
    let removal = keeper.link.calls(&Matcher::kind(CallKind::Remove).named("l"))[0].at;
    // The clean-up runs every 500 ms, and reads first.
    assert_eq!(removal - answered, ms(500) + ROUND_TRIP);
}

#[test(paused, model = Flavour::ALL)]
async fn a_dead_process_breaks_its_round_and_returns_its_permits(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let dying = store.process_for(secs(3)).await;
    let keeper = store.process().await;
    let _permit = dying.semaphore("s").permits(1).acquire().await.unwrap();

    let barrier = dying.barrier("b", 3);
    let other = keeper.barrier("b", 3).max_wait(secs(60));
    let mut wait = Box::pin(barrier.wait());
    assert!(poll_immediate(&mut wait).await.is_none());
    sleep(ms(20)).await;
    assert_eq!(store.roles("b"), ["participant"]);

    dying.link.crash();
    let left = store.model.session_time_left(&dying.link).unwrap();
    let semaphore = keeper.semaphore("s");
    let ((met, broke), (permit, granted)) = tokio::join!(timed(other.wait()), timed(semaphore.acquire()));

    assert_matches!(met, Err(Error::BarrierBroken { .. }));
    assert_eq!(permit.unwrap().num_permits(), 1);
    // Each gets the event, reads and writes. The participant also tidies up before it returns.
    assert_eq!(broke - left, ms(1) + ROUND_TRIP * 5);
    assert_eq!(granted - left, ms(1) + ROUND_TRIP * 2);
}

#[test(paused, model = Flavour::ALL)]
async fn an_expired_semaphore_frees_its_name_without_its_creator(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let creator = store.process().await;
    let keeper = store.process().await;
    for name in ["listed", "reused"] {
        assert!(creator.semaphore(name).try_set_permits_for(1, ms(500)).await.unwrap());
    }

    creator.link.crash();
    sleep(ms(490)).await;
    let early = keeper.mutex("reused").try_lock().await;
    assert_matches!(early, Err(Error::WrongKind { .. }));

    sleep(ms(10)).await;
    drop(keeper.mutex("reused").try_lock().await.unwrap());
    assert_eq!(keeper.scan("listed").unwrap().next().await.unwrap(), None);
    assert!(store.model.record("listed").is_some(), "a listing writes nothing");
}

/// A deposed primary lacks the receipt, and would have the permits added twice.
#[test(paused)]
async fn a_receipt_is_not_looked_for_on_a_deposed_primary() {
    let store = SimulatedSessionStore::on(Postgres);
    let keeper = store.process().await;
    let semaphore = keeper.semaphore("s");
    semaphore.set_permits(1).await.unwrap();
    sleep(ROUND_TRIP * 3).await;

    store.model.depose();
    store.network.clear_log();
    keeper.link.on(commits("s")).swallow_reply_then_reset();
    soon("the result", semaphore.add_permits(1)).await.unwrap();

    assert_eq!(keeper.link.count(&commits("s")), 1);
    store.model.restart();
    assert_eq!(semaphore.available_permits().await.unwrap(), 2);
}

/// The deposed primary shows the total that the caller wants, but the new one has another.
#[test(paused)]
async fn a_total_on_a_deposed_primary_does_not_count_as_set() {
    let store = SimulatedSessionStore::on(Postgres);
    let semaphore = store.process().await.semaphore("s");
    semaphore.set_permits(1).await.unwrap();
    store.model.depose();
    semaphore.set_permits(3).await.unwrap();

    let fail_over = async {
        sleep(ms(100)).await;
        store.model.restart();
    };
    let (lowered, ()) = tokio::join!(semaphore.set_permits(1), fail_over);

    lowered.unwrap();
    assert_eq!(semaphore.total_permits().await.unwrap(), 1);
}
