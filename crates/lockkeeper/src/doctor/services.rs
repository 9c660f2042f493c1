//! Tries what all objects share: renewal, signals, heartbeats and listing. Also cleans up after all trials.

use std::time::Duration;

use futures_util::future::{join, join3, try_join_all};
use tokio::time::timeout;

use super::bench::{Bench, CALL_LIMIT, LEASE, Shortfall, TrialResult, failed, is_forbidden, judged, spread, within};
use super::objects::{LATCH, SEMAPHORE};
use crate::base::lease::Lease;
use crate::engine::diagnosis::{Trial, Verdict};
use crate::engine::{Subscription, Topic};
use crate::error::Error;
use crate::object::MutexGuard;
use crate::service::hold::HoldState;

pub(super) const SIGNAL: &str = "signal";
pub(super) const HEARTBEAT: &str = "heartbeat";
pub(super) const LISTING: &str = "listing";
pub(super) const CLEAN_UP: &str = "clean-up";

/// A listing reads all keys of the server, so the trial gives up early.
const LISTING_LIMIT: Duration = Duration::from_secs(2);

/// Longer than any session, so that only a heartbeat moves the deadline.
const LONG_LEASE: Duration = Duration::from_secs(60 * 60);

pub(super) async fn trials(bench: &Bench) -> Vec<Trial> {
    let (renewal, signals, listing) = join3(renewal(bench), signal_and_heartbeat(bench), listing(bench)).await;
    [
        vec![judged("renewal", renewal)],
        signals,
        vec![judged(LISTING, listing)],
    ]
    .concat()
}

async fn lock(bench: &Bench, name: String, lease: Lease) -> Result<MutexGuard, Error> {
    bench.first.mutex(name).lease(lease).try_lock().await
}

/// Holds that are acquired together are also due together.
async fn renewal(bench: &Bench) -> TrialResult {
    let names = spread(&bench.name("renewal")).into_iter();
    let guards = try_join_all(names.map(|name| lock(bench, name, LEASE))).await?;
    let renewed = try_join_all(guards.into_iter().map(release_once_prolonged)).await?;
    Ok(format!("{} holds were renewed together", renewed.len()))
}

/// Waits until the deadline of a hold rises, and releases it.
async fn release_once_prolonged(guard: MutexGuard) -> Result<(), Shortfall> {
    let mut left = guard.remaining();
    let has_risen = || match (guard.state(), guard.remaining()) {
        (HoldState::Lost(reason), _) => Some(Err(Error::Lost(reason))),
        (_, now) => (std::mem::replace(&mut left, now) < now).then_some(Ok(())),
    };
    let prolonged = within(LONG_LEASE, has_risen).await;
    prolonged.unwrap_or(Err(Error::GONE)).map_err(failed("holding"))?;
    guard.unlock().await.map(drop).map_err(failed("releasing"))
}

fn has_sessions(bench: &Bench) -> bool {
    let mutex = bench.first.mutex(SIGNAL);
    mutex.queue.get().is_ok_and(|queue| queue.target.is_in_session())
}

/// The heartbeat is that of the session, or on Redis that of the signal connection.
async fn signal_and_heartbeat(bench: &Bench) -> Vec<Trial> {
    let (subscription, heartbeat) = if has_sessions(bench) {
        let (subscription, heartbeat) = join(signal(bench), session_heartbeat(bench)).await;
        (subscription, Some(heartbeat))
    } else {
        match signal(bench).await {
            Ok(subscription) => (Ok(subscription), Some(signal_heartbeat(bench).await)),
            failure => (failure, None),
        }
    };
    let signal = subscription.map(|_| "a release woke a subscriber".to_owned());
    let heartbeat = heartbeat.map(|result| judged(HEARTBEAT, result));
    [judged(SIGNAL, signal)].into_iter().chain(heartbeat).collect()
}

/// Listens like a waiter, but without the timer that would hide a missing signal.
async fn signal(bench: &Bench) -> Result<Subscription, Shortfall> {
    let guard = lock(bench, bench.name(SIGNAL), LEASE).await?;
    let mutex = bench.second.mutex(guard.name());
    let subscription = bench
        .second
        .core
        .engine
        .subscribe(&mutex.queue.get()?.target, &Topic::CHANGE);
    let (channel, refusal) = (subscription.channel(), &bench.log.subscription_error);
    within(CALL_LIMIT, || {
        (channel.is_live() || refusal.get().is_some()).then_some(())
    })
    .await;
    // The confirmation counts as a signal too. This request outlasts it.
    guard.extend(LEASE.duration()).await.map_err(failed("extending"))?;
    let (is_live, seen) = (channel.is_live(), channel.count());
    guard.unlock().await.map_err(failed("releasing"))?;
    let cause = match refusal.get() {
        Some(refusal) => format!("the server refused a subscription: {refusal}"),
        None if !is_live => format!("the server confirmed no subscription in {CALL_LIMIT:?}"),
        None if timeout(CALL_LIMIT, channel.changed(seen)).await.is_ok() && channel.is_live() => {
            return Ok(subscription);
        }
        None => "the server confirmed the subscription, but delivered no signal".to_owned(),
    };
    Err(Shortfall(Verdict::Slow, cause))
}

async fn session_heartbeat(bench: &Bench) -> TrialResult {
    release_once_prolonged(lock(bench, bench.name(HEARTBEAT), Lease::fixed(LONG_LEASE)).await?).await?;
    Ok("it prolonged the session".to_owned())
}

async fn signal_heartbeat(bench: &Bench) -> TrialResult {
    match within(CALL_LIMIT * 2, || bench.log.heartbeat.get()).await {
        Some(Ok(())) => Ok("the signal connection answered it".to_owned()),
        Some(Err(error)) => Err(Shortfall(Verdict::Slow, error.to_string())),
        None => Err(Shortfall(
            Verdict::Slow,
            "the signal connection closed before it".to_owned(),
        )),
    }
}

async fn listing(bench: &Bench) -> TrialResult {
    let guard = lock(bench, bench.name(LISTING), LEASE).await?;
    let escaped = |letter: char| "*?[]\\".contains(letter).then_some('\\').into_iter().chain([letter]);
    let mut scan = bench
        .second
        .scan(guard.name().chars().flat_map(escaped).collect::<String>())?;
    let found = timeout(LISTING_LIMIT, scan.next()).await;
    guard.unlock().await.map_err(failed("releasing"))?;
    match found.map_err(|_| Shortfall(Verdict::Slow, format!("it takes longer than {LISTING_LIMIT:?}")))?? {
        Some(found) if found.is_held() => Ok("it found a held lock".to_owned()),
        _ => Err(Shortfall(Verdict::Fails, "it missed a held lock".to_owned())),
    }
}

pub(super) async fn clean_up(bench: &Bench) -> TrialResult {
    let (first, mut errors) = (&bench.first, Vec::new());
    let has_sessions = has_sessions(bench);
    if has_sessions {
        // Only these two outlive a session.
        let (semaphore, latch) = (first.semaphore(bench.name(SEMAPHORE)), first.latch(bench.name(LATCH)));
        let (semaphore, latch) = join(semaphore.remove(), latch.remove()).await;
        errors.extend(
            [semaphore, latch]
                .into_iter()
                .filter_map(Result::err)
                .filter(|error| !is_forbidden(error)),
        );
    }
    let closed = join(first.close_within(CALL_LIMIT), bench.second.close_within(CALL_LIMIT)).await;
    errors.extend(bench.log.delete_keys().await.err());
    match errors.pop() {
        Some(error) => Err(Shortfall(Verdict::Fails, error.to_string())),
        None if has_sessions && (closed.0.timed_out || closed.1.timed_out) => Err(Shortfall(
            Verdict::Slow,
            "the rest expires with the sessions".to_owned(),
        )),
        None => Ok("nothing is left".to_owned()),
    }
}
