//! Holders and waiters whose connection or session fails.

use std::assert_matches;

use futures_util::future::poll_immediate;
use lockkeeper::simulation::{CallKind, Matcher, SessionOptions};
use lockkeeper::{Error, HoldState, Keeper, Lease};
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixture::{ROUND_TRIP, SteeredClock, locking, ms, secs, soon, succeeding, timed, wait_until};

/// The server gets each heartbeat of the waiter's first session, but the replies are lost. So it keeps that session for
/// longer than the keeper relies on it.
#[test(paused, model = Flavour::ALL)]
async fn a_waiter_does_not_rely_on_its_entry_in_a_lost_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process_for(secs(5)).await;
    let held = holder.mutex("a").lock().await.unwrap();
    let waiter = store.enqueue(&other, "a").await;

    // The keeper gives the session up, and its request to close it is lost too.
    let heartbeats = other.link.on(Matcher::kind(CallKind::Heartbeat)).lose_replies();
    other.link.on(Matcher::kind(CallKind::Close)).black_hole().fired().await;
    heartbeats.remove();

    // The waiter enqueues again in a new session, behind its own old entry.
    let old_session_ends = Instant::now() + store.model.session_time_left(&other.link).unwrap();
    wait_until("a second entry of the waiter", || store.roles("a").len() == 3).await;
    let entries = store.model.entries("a");
    assert_eq!(entries[1], entries[2]);

    let token = held.token();
    held.unlock().await.unwrap();
    let (guard, granted) = soon("the grant", waiter).await.unwrap().unwrap();
    assert!(guard.token() > token);
    // ZooKeeper's event does not say that no entry is left ahead, so the waiter reads.
    let reads = u32::from(flavour == ZooKeeper);
    assert_eq!(granted - old_session_ends, ms(1) + ROUND_TRIP * reads);

    let late = holder.mutex("a").max_wait(secs(7)).lock().await;
    assert_matches!(late, Err(Error::TimedOut { .. }));
    assert_eq!(guard.state(), HoldState::Held);
}

/// After a suspend, one waiter finds the session expired and leaves its entry behind. If the reply to an earlier
/// heartbeat then revived the session, the other waiter would keep it alive, and that entry would block its name for
/// good.
#[test(paused, model = Flavour::ALL)]
async fn a_late_heartbeat_does_not_revive_a_session_that_was_given_up(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let clock = SteeredClock::running();
    let holder = store.process().await;
    let builder = Keeper::builder().clock(clock.clone());
    let options = SessionOptions {
        session_limits: (secs(6), secs(6)),
        ..SessionOptions::default()
    };
    let suspended = store.process_with(builder, options).await;

    let held = holder.mutex("a").lock().await.unwrap();
    let _other_held = holder.mutex("b").lock().await.unwrap();
    let waiter = store.enqueue(&suspended, "a").await;
    let _other_waiter = store.enqueue(&suspended, "b").await;

    let heartbeat = suspended
        .link
        .on(Matcher::kind(CallKind::Heartbeat))
        .nth(1)
        .hold_replies();
    heartbeat.fired().await;

    // The heartbeat was sent after one second, so this jump passes the end of the session of six seconds.
    clock.put_forward(ms(5_500));

    drop(held);
    sleep(ms(100)).await;
    heartbeat.release();

    sleep(secs(120)).await;
    assert!(waiter.is_finished(), "{:?}", store.roles("a"));
}

/// The first release is not sent, and the retry finds the entry gone, because its task has removed it meanwhile.
#[test(paused, model = Flavour::ALL)]
async fn an_unlock_during_an_outage_reports_no_loss(flavour: Flavour) {
    for outage in [1, 20, 200, 700].map(ms) {
        let store = SimulatedSessionStore::on(flavour);
        let process = store.process().await;
        let guard = process.mutex("a").lock().await.unwrap();

        store.model.crash();
        let end_of_outage = async {
            sleep(outage).await;
            store.model.restart();
        };
        let (outcome, ()) = tokio::join!(guard.run(|_| succeeding(async {})), end_of_outage);

        outcome.unwrap_or_else(|error| panic!("{outage:?}: {error}"));
        assert_eq!(store.roles("a").len(), 0, "{outage:?}");
    }
}

#[test(paused, model = Flavour::ALL)]
async fn an_unanswered_request_does_not_shorten_a_later_grant(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process_for(secs(300)).await;
    let held = holder.mutex("a").lock().await.unwrap();

    let lease = Lease::fixed(secs(120));
    let replies = other.link.on(Matcher::any()).hold_replies();
    let waiter = locking(&other.mutex("a").lease(lease));
    sleep(ms(3_500)).await;
    replies.release();
    wait_until("the watch", || other.link.count(&Matcher::kind(CallKind::Watch)) == 1).await;
    sleep(ROUND_TRIP).await;

    held.unlock().await.unwrap();
    let (guard, granted) = waiter.await.unwrap().unwrap();

    let drift = secs(120) / 100 + ms(2);
    let margin = secs(1);
    assert_eq!(guard.remaining() + granted.elapsed(), secs(120) - drift - margin);
}

#[test(paused, model = Flavour::ALL)]
async fn a_broken_watch_is_an_outage_and_no_busy_lock(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    // With this long session, no heartbeat falls into the wait.
    let other = store.process_for(secs(300)).await;
    let _held = holder.mutex("a").lock().await.unwrap();

    let mutex = other.mutex("a").max_wait(secs(14));
    let ((result, took), ()) = tokio::join!(timed(mutex.lock()), async {
        sleep(ms(300)).await;
        other.link.partition();
    });

    assert_matches!(result, Err(Error::Unreachable { .. }));
    assert_eq!(took, secs(14));
}

#[test(paused, model = Flavour::ALL)]
async fn a_waiter_that_is_no_longer_polled_leaves_the_queue_if_its_watch_breaks(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let holder = store.process().await;
    let other = store.process_for(secs(4)).await;
    let _held = holder.mutex("a").lock().await.unwrap();

    let mutex = other.mutex("a");
    let mut stalled = Box::pin(mutex.lock());
    assert!(poll_immediate(&mut stalled).await.is_none());
    sleep(secs(10)).await;
    assert_eq!(store.roles("a").len(), 2);

    store.model.break_watches();
    let broke = store.network.now();
    wait_until("the removal", || store.roles("a").len() == 1).await;
    // The news of the break, the pause after a failed watch, and one session timeout.
    let removal = other.link.calls(&Matcher::kind(CallKind::Remove))[0].at;
    assert_eq!(removal - broke, ms(1) + ms(100) + secs(4));
}
