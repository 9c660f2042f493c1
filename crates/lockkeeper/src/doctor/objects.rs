//! Tries each object: one keeper acquires it, and a second one is refused, waits, and gets it after the release.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join};
use tokio::time::{Instant, sleep};

use super::bench::{Bench, CALL_LIMIT, LEASE, Shortfall, TrialResult, failed, judged};
use crate::engine::Layout;
use crate::engine::diagnosis::{Trial, Verdict};
use crate::error::{Error, rounded};
use crate::keeper::Keeper;

pub(super) const SEMAPHORE: &str = "semaphore";
pub(super) const LATCH: &str = "latch";

pub(super) const NOT_WOKEN: &str = "no signal woke the waiter, but only its timer";

/// The time in which the second keeper starts to wait.
const QUEUEING_TIME: Duration = Duration::from_millis(200);

/// A waiter without signals needs longer than this, because it retries once a second.
const SLOW: Duration = Duration::from_millis(500);

/// How long a waiter relies on its signal.
const SIGNAL_LIMIT: Duration = Duration::from_millis(2_500);

/// Removes a semaphore even if the trial is killed.
const PERMITS_TTL: Duration = Duration::from_secs(60);

/// One of the calls that compete for an object.
#[derive(Clone, Copy)]
struct Competitor<'a> {
    keeper: &'a Keeper,
    name: &'a str,
    is_first: bool,
    wait: Duration,
}

/// Holds an object, and releases it when it is awaited.
type Releasing = BoxFuture<'static, Result<(), Error>>;
type Acquiring<'a> = BoxFuture<'a, Result<Releasing, Error>>;
type AcquireFn = fn(Competitor<'_>) -> Acquiring<'_>;

/// Makes a guard a [`Releasing`]. That also extends the hold, because the objects differ in how they renew.
macro_rules! releasing {
    ($guard:expr) => {{
        let guard = $guard;
        Ok(Box::pin(async move {
            guard.extend(LEASE.duration()).await?;
            guard.unlock().await.map(drop)
        }) as Releasing)
    }};
}

/// An [`AcquireFn`] that calls a method of a handle.
macro_rules! acquiring {
    ($object:ident $(($layout:expr))?, $method:ident) => {
        |call| Box::pin(async move {
            let handle = call.keeper.$object(call.name)$(.layout($layout))?;
            releasing!(handle.lease(LEASE).wait(call.wait).$method().await?)
        })
    };
}

const OBJECTS: [(&str, AcquireFn); 10] = [
    ("mutex", acquiring!(mutex, lock)),
    ("plain mutex", acquiring!(mutex(Layout::Plain), lock)),
    ("fenced mutex", acquiring!(fenced_mutex, lock)),
    ("fair mutex", acquiring!(fair_mutex, lock)),
    ("job lock", job_lock),
    ("read-write lock", rwlock),
    (SEMAPHORE, semaphore),
    ("counting semaphore", counting_semaphore),
    ("election", acquiring!(election, campaign)),
    (LATCH, latch),
];

pub(super) fn trials(bench: &Bench) -> Vec<BoxFuture<'_, Trial>> {
    let trial = |(what, acquire)| {
        compete(bench, what, acquire)
            .map(move |result| judged(what, result))
            .boxed()
    };
    let mut trials = Vec::from(OBJECTS.map(trial));
    trials.push(barrier(bench).map(|result| judged("barrier", result)).boxed());
    trials
}

async fn compete(bench: &Bench, what: &'static str, acquire: AcquireFn) -> TrialResult {
    let (name, started) = (&*bench.name(what), Instant::now());
    let call = |is_first, wait| {
        let keeper = if is_first { &bench.first } else { &bench.second };
        acquire(Competitor {
            keeper,
            name,
            is_first,
            wait,
        })
    };
    let release = call(true, Duration::ZERO).await?;
    let acquiring = started.elapsed();
    match call(false, Duration::ZERO).await {
        Ok(_) => return Err(Shortfall(Verdict::Fails, "two clients held it at once".to_owned())),
        Err(error) if error.is_contention() => {}
        Err(error) => return Err(failed("competing")(error)),
    }
    let release = async {
        sleep(QUEUEING_TIME).await;
        let started = Instant::now();
        release
            .await
            .map(|()| started)
            .map_err(failed("extending and releasing"))
    };
    let wait = async {
        let acquired = match call(false, SIGNAL_LIMIT).await {
            // If only the signal was missing, a new call finds the object free.
            Err(error) if error.is_contention() => call(false, CALL_LIMIT - SIGNAL_LIMIT).await,
            acquired => acquired,
        };
        let release = acquired.map_err(failed("waiting"))?;
        let woken = Instant::now();
        release.await.map_err(failed("extending and releasing"))?;
        Ok(woken)
    };
    let (released, woken) = try_join(release, wait).await?;
    let passing = woken - released;
    if passing > SIGNAL_LIMIT - SLOW && acquiring < SIGNAL_LIMIT / 2 {
        return Err(Shortfall(Verdict::Slow, NOT_WOKEN.to_owned()));
    }
    let (first, second) = (rounded(acquiring), rounded(passing));
    timed(
        acquiring.max(passing),
        format!("acquired in {first:?}, released to a waiter in {second:?}"),
    )
}

fn timed(longest: Duration, detail: String) -> TrialResult {
    if longest < SLOW {
        Ok(detail)
    } else {
        Err(Shortfall(Verdict::Slow, detail))
    }
}

fn job_lock(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let started = call
            .keeper
            .job_lock(call.name)
            .lease(LEASE)
            .wait(call.wait)
            .try_start()
            .await?;
        let name = call.name.to_owned();
        releasing!(started.ok_or(Error::Busy { name, time_left: None })?)
    })
}

fn rwlock(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let lock = call.keeper.rwlock(call.name).lease(LEASE).wait(call.wait);
        if call.is_first {
            releasing!(lock.read().await?)
        } else {
            releasing!(lock.write().await?)
        }
    })
}

fn semaphore(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let semaphore = call.keeper.semaphore(call.name).lease(LEASE).wait(call.wait);
        if call.is_first {
            semaphore.try_set_permits_for(1, PERMITS_TTL).await?;
        }
        releasing!(semaphore.acquire().await?)
    })
}

fn counting_semaphore(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let semaphore = call.keeper.counting_semaphore(call.name).wait(call.wait);
        if call.is_first {
            semaphore.try_set_permits_for(1, PERMITS_TTL).await?;
        }
        semaphore.acquire(1).await?;
        Ok(async move { semaphore.release(1).await }.boxed())
    })
}

/// The first keeper holds the latch by keeping it closed.
fn latch(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let latch = call.keeper.latch(call.name);
        if call.is_first {
            latch.try_set_count(1).await?;
        } else {
            let _ = latch.clone().limit(call.wait).wait().await?;
        }
        Ok(async move { latch.count_down().await.map(drop) }.boxed())
    })
}

async fn barrier(bench: &Bench) -> TrialResult {
    let started = Instant::now();
    let [first, second] = [&bench.first, &bench.second].map(|keeper| {
        let barrier = keeper.barrier(bench.name("barrier"), 2);
        barrier.lease(LEASE.duration()).limit(CALL_LIMIT)
    });
    try_join(first.wait(), second.wait()).await?;
    let took = started.elapsed();
    timed(took, format!("two participants passed it in {:?}", rounded(took)))
}
