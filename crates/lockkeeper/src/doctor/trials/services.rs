//! Tries what all objects share: renewal, signals, heartbeats and listing. Also cleans up after all trials.

use std::time::Duration;

use futures_util::future::{BoxFuture, join, join4, try_join_all};
use tokio::time::sleep;

use super::bench::{Bench, POLL_INTERVAL, SIGNAL_LIMIT, Shortfall, TrialResult, failed, spread, within};
use super::objects::{EXTENSION, LATCH, SEMAPHORE};
use crate::base::lease::Lease;
use crate::doctor::report::{Trial, Verdict};
use crate::engine::Topic;
use crate::error::{Error, Refusal};
use crate::object::MutexGuard;
use crate::service::hold::HoldState;

pub(super) const SIGNAL: &str = "signal";
pub(super) const HEARTBEAT: &str = "heartbeat";
pub(super) const LISTING: &str = "listing";
pub(super) const CLEAN_UP: &str = "clean-up";

/// A listing reads all keys of the server, so the trial gives up early.
const LISTING_LIMIT: Duration = Duration::from_secs(2);

/// The lease whose renewal a trial awaits.
///
/// The first is short, so that the renewal is soon. If a stall of this machine ends it, the trial uses the second.
const LIFETIMES: [Duration; 2] = [Duration::from_secs(6), Duration::from_secs(18)];

/// Longer than any session, so that only a heartbeat moves the deadline.
const LONG_LEASE: Duration = Duration::from_secs(60 * 60);

pub(super) async fn trials(bench: &Bench<'_>) -> Vec<Trial> {
    let renewal = unless_lost_twice(|lease| renewal(bench, lease));
    let (renewal, signal, heartbeat, listing) = join4(renewal, signal(bench), heartbeat(bench), listing(bench)).await;
    let results = [
        ("renewal", Some(renewal)),
        (SIGNAL, Some(signal)),
        (HEARTBEAT, heartbeat),
        (LISTING, Some(listing)),
    ];
    let judged = |(what, result): (_, Option<_>)| Some(bench.access.judged(what, result?));
    results.into_iter().filter_map(judged).collect()
}

async fn unless_lost_twice<F: Future<Output = TrialResult>>(trial: impl Fn(Duration) -> F) -> TrialResult {
    match trial(LIFETIMES[0]).await {
        Err(shortfall) if shortfall.is_loss => trial(LIFETIMES[1]).await,
        result => result,
    }
}

/// Holds that are acquired together are also due together.
async fn renewal(bench: &Bench<'_>, lease: Duration) -> TrialResult {
    let names = spread(&bench.plan.name(&format!("renewal-{}", lease.as_secs())));
    let mutexes = Vec::from_iter(
        names
            .iter()
            .map(|name| bench.first.mutex(name).lease(Lease::renewed(lease))),
    );
    let guards = try_join_all(mutexes.iter().map(|mutex| mutex.try_lock())).await?;
    let renewed = try_join_all(guards.into_iter().map(release_once_prolonged)).await?;
    Ok(format!("{} holds were renewed together", renewed.len()))
}

/// Waits until the deadline of a hold rises, and releases it. Otherwise the deadline ends the wait.
async fn release_once_prolonged(guard: MutexGuard) -> Result<(), Shortfall> {
    let mut left = guard.remaining();
    while std::mem::replace(&mut left, guard.remaining()) >= left {
        if let HoldState::Lost(reason) = guard.state() {
            return Err(failed("holding")(Error::Lost(reason)));
        }
        sleep(POLL_INTERVAL).await;
    }
    guard.unlock().await.map(drop).map_err(failed("releasing"))
}

/// Listens like a waiter, but without the timer that would hide a missing signal.
async fn signal(bench: &Bench<'_>) -> TrialResult {
    let guard = bench.first.mutex(bench.plan.name(SIGNAL)).try_lock().await?;
    if let Some(error) = &bench.access.subscription_error {
        guard.unlock().await.map_err(failed("releasing"))?;
        return Err(Shortfall::of(
            Verdict::Slow,
            "the server refused a subscription: ",
            error,
        ));
    }
    let (mutex, limit) = (bench.second.mutex(guard.name()), bench.plan.call_limit());
    let subscription = bench
        .second
        .core
        .engine
        .subscribe(&mutex.queue.get()?.target, &Topic::CHANGE);
    let channel = subscription.channel();
    within(limit, channel.becomes_live()).await;
    // The confirmation counts as a signal too. This request outlasts it.
    guard.extend(EXTENSION).await.map_err(failed("extending"))?;
    let (is_live, seen) = (channel.is_live(), channel.count());
    guard.unlock().await.map_err(failed("releasing"))?;
    // Redis publishes before it replies. The other stores may need a poll.
    let signal_limit = if bench.plan.url.has_sessions() {
        limit
    } else {
        SIGNAL_LIMIT
    };
    let cause = if !is_live {
        format!("the server confirmed no subscription in {limit:?}")
    } else if within(signal_limit, channel.changed(seen)).await.is_some() && channel.is_live() {
        return Ok("a release woke a subscriber".to_owned());
    } else {
        "the server confirmed the subscription, but delivered no signal".to_owned()
    };
    Err(Shortfall::new(Verdict::Slow, cause))
}

/// The heartbeat is that of the session, or on Redis that of the signal connection.
async fn heartbeat(bench: &Bench<'_>) -> Option<TrialResult> {
    if bench.plan.url.has_sessions() {
        return Some(unless_lost_twice(|timeout| session_heartbeat(bench, timeout)).await);
    }
    Some(match bench.access.heartbeat.as_ref()? {
        Ok(()) => Ok("the server answered a subscriber's ping".to_owned()),
        Err(error) => Err(Shortfall::of(Verdict::Slow, "", error)),
    })
}

async fn session_heartbeat(bench: &Bench<'_>, timeout: Duration) -> TrialResult {
    let plan = &bench.plan;
    let mutex = bench
        .first
        .mutex(plan.name(&format!("{HEARTBEAT}-{}", timeout.as_secs())));
    let guard = mutex.lease(Lease::fixed(timeout)).try_lock().await?;
    guard.extend(LONG_LEASE).await.map_err(failed("extending"))?;
    release_once_prolonged(guard).await?;
    Ok("it prolonged the session".to_owned())
}

async fn listing(bench: &Bench<'_>) -> TrialResult {
    let guard = bench.first.mutex(bench.plan.name(LISTING)).try_lock().await?;
    let escaped = |letter: char| "*?[]\\".contains(letter).then_some('\\').into_iter().chain([letter]);
    let mut scan = bench
        .second
        .scan(guard.name().chars().flat_map(escaped).collect::<String>())?;
    let found = within(LISTING_LIMIT, scan.next()).await;
    guard.unlock().await.map_err(failed("releasing"))?;
    match found.ok_or_else(|| Shortfall::new(Verdict::Slow, format!("it takes longer than {LISTING_LIMIT:?}")))?? {
        Some(found) if found.is_held() => Ok("it found a held lock".to_owned()),
        _ => Err(Shortfall::new(Verdict::Fails, "it missed a held lock")),
    }
}

/// Removes what the trials of the `objects` have stored without an expiry.
pub(super) async fn clean_up(
    bench: &Bench<'_>,
    objects: &[Trial],
    sweep: BoxFuture<'_, Result<(), Error>>,
) -> TrialResult {
    let Bench {
        first, second, plan, ..
    } = bench;
    let has_stored = |what| {
        let was_refused = |trial: &Trial| matches!(trial.verdict, Verdict::Forbidden | Verdict::Unsupported);
        objects.iter().any(|trial| trial.what == what && !was_refused(trial))
    };
    let mut errors = Vec::new();
    if has_stored(SEMAPHORE) {
        errors.extend(first.semaphore(plan.name(SEMAPHORE)).remove().await.err());
    }
    if has_stored(LATCH) {
        match first.latch(plan.name(LATCH)).remove().await {
            // A cluster refuses a latch whose name has a hash tag, so the trial has stored nothing.
            Err(Error::Refused {
                refusal: Refusal::CrossSlot,
                ..
            }) => {}
            removed => errors.extend(removed.err()),
        }
    }
    let closed = join(
        first.close_within(plan.call_limit()),
        second.close_within(plan.call_limit()),
    )
    .await;
    errors.extend(sweep.await.err());
    match errors.pop() {
        Some(error) => Err(Shortfall::of(Verdict::Fails, "", &error)),
        None if !plan.url.has_sessions() => Ok("what is left expires by itself".to_owned()),
        None if closed.0.timed_out || closed.1.timed_out => {
            Err(Shortfall::new(Verdict::Slow, "the rest expires with the sessions"))
        }
        None => Ok("nothing is left".to_owned()),
    }
}
