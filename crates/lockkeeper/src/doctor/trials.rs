//! The doctor's trials, which use a real mutex to find problems that the settings do not show.
//!
//! Two keepers act as two processes. The trial `mutex` checks that they exclude each other. The trial `signal` checks
//! that a release by one keeper wakes the other.

use std::time::Duration;

use futures_util::future::{join, join_all, try_join};
use tokio::time;

use super::report::Severity::{Serious, Warning};
use super::report::{Findings, Trial, Verdict};
use crate::base::lease::DEFAULT_LEASE;
use crate::engine::Topic;
use crate::error::{Error, NodeOutcome, Refusal};
use crate::keeper::config::StoreConfig;
use crate::keeper::{Keeper, KeeperBuilder};

/// A verdict, and what was observed.
type TrialResult = Result<(Verdict, String), Error>;

/// Runs the trials under names that no other client uses, and adds a finding for each trial that does not work.
pub(super) async fn run(
    builder: KeeperBuilder,
    mut config: StoreConfig,
    names: &[String],
    out: &mut Findings,
) -> Vec<Trial> {
    let timeout = config.round_trip_timeout();
    let builder = builder.record_process(false).unreachable_after(timeout);
    let connect = || async { builder.clone().build(config.clone())?.connected().await };
    let (first, second) = match try_join(connect(), connect()).await {
        Ok(keepers) => keepers,
        Err(error) => return vec![judge("connecting", Err(error), out)],
    };

    let mut trials = vec![judge("mutex", mutexes(&first, &second, names).await, out)];
    if trials[0].verdict == Verdict::Works {
        trials.push(judge("signal", signal(&first, &second, &names[0], timeout).await, out));
    }

    join(first.close_within(timeout), second.close_within(timeout)).await;
    trials
}

/// The trial `mutex`: checks on all names at once that the two keepers exclude each other.
async fn mutexes(first: &Keeper, second: &Keeper, names: &[String]) -> TrialResult {
    for is_exclusive in join_all(names.iter().map(|name| excludes(first, second, name))).await {
        if !is_exclusive? {
            return Ok((Verdict::Fails, "two clients held it at once".to_owned()));
        }
    }
    Ok((
        Verdict::Works,
        "acquired, found busy by a second client, extended and released".to_owned(),
    ))
}

/// Acquires, extends and releases `name` with the first keeper. Returns whether the second found it busy meanwhile.
async fn excludes(first: &Keeper, second: &Keeper, name: &str) -> Result<bool, Error> {
    let guard = first.mutex(name).try_lock().await?;
    match second.mutex(name).try_lock().await {
        Ok(_) => return Ok(false),
        Err(error) if error.is_busy() => {}
        Err(error) => return Err(error),
    }

    guard.extend(DEFAULT_LEASE).await?;
    guard.unlock().await?;
    Ok(true)
}

/// The trial `signal`: checks that a release by the first keeper reaches a subscription of the second.
///
/// It subscribes directly instead of calling `lock()`. A real waiter also retries on a timer, which would hide a
/// missing signal.
async fn signal(first: &Keeper, second: &Keeper, name: &str, timeout: Duration) -> TrialResult {
    let guard = first.mutex(name).try_lock().await?;
    let mutex = second.mutex(name);

    // The handle's wait queue is needed only for its target.
    let subscription = second.core.engine.subscribe(&mutex.queue.get()?.target, &Topic::CHANGE);
    let channel = subscription.channel();
    if time::timeout(timeout, channel.becomes_live()).await.is_err() {
        return Ok((
            Verdict::Slow,
            format!("the server confirmed no subscription in {timeout:?}"),
        ));
    }

    // A channel counts its signals, and the trial waits for that count to change. But the confirmation of the
    // subscription raises the count too, and must not be mistaken for the release. The `extend` serves only as a delay
    // of one round trip, so that the confirmation is counted first.
    guard.extend(DEFAULT_LEASE).await?;
    let seen = channel.count();
    guard.unlock().await?;

    // The count also changes if the subscription breaks, so check that it is still live.
    if time::timeout(timeout, channel.changed(seen)).await.is_err() || !channel.is_live() {
        return Ok((Verdict::Slow, "the subscription delivered no signal".to_owned()));
    }
    Ok((Verdict::Works, "a release woke a subscriber".to_owned()))
}

/// Converts a result into a [`Trial`], and adds a finding if the trial did not work.
fn judge(what: &'static str, result: TrialResult, out: &mut Findings) -> Trial {
    let (verdict, detail) = match result {
        Ok(observed) => observed,
        Err(error) if is_forbidden(&error) => (Verdict::Forbidden, error.to_string()),
        Err(error) => (Verdict::Fails, error.to_string()),
    };

    match verdict {
        Verdict::Works => {}
        Verdict::Slow => out
            .add(Warning, "no-signals", "signals are missing or unreliable")
            .why("Waiters fall back to a timer, so they get a free lock up to 30 seconds late.")
            .remedy(
                "Allow pub/sub and its channels on Redis, or watches on etcd and ZooKeeper, also in any proxy. If you \
                 cannot, give your handles a Polling with a short pause, and ignore this finding.",
            ),
        Verdict::Forbidden => out
            .add(Serious, "permissions", "this user may not use a mutex")
            .why("A service would get the same error.")
            .remedy("Grant what the security guide lists. If the user may use only some names, pass one (--name)."),
        Verdict::Fails => out
            .add(Serious, "cannot-lock", &format!("this trial failed: {what}"))
            .why("A service would get the same error.")
            .remedy("See the cause above, and the other findings. On Redis, ACL LOG names a missing permission."),
    }

    Trial { what, verdict, detail }
}

/// Whether the server, or a node of the quorum, has denied a permission.
fn is_forbidden(error: &Error) -> bool {
    match error {
        Error::Refused { refusal, .. } => *refusal == Refusal::Permission,
        Error::NoQuorum { nodes, .. } => nodes
            .iter()
            .any(|node| matches!(node.outcome, NodeOutcome::Refused(Refusal::Permission, _))),
        _ => false,
    }
}
