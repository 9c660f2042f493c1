//! Tries each object: one keeper acquires it, and a second one is refused, waits, and gets it after the release.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select, try_join};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::bench::{Bench, SIGNAL_LIMIT, Shortfall, TrialResult, failed, pass};
use crate::doctor::report::{Trial, Verdict};
use crate::engine::Layout;
use crate::error::{Error, rounded};
use crate::keeper::Keeper;

pub(super) const MUTEX: &str = "mutex";
const FENCED_MUTEX: &str = "fenced mutex";
pub(super) const SEMAPHORE: &str = "semaphore";
pub(super) const LATCH: &str = "latch";
const COUNTING_SEMAPHORE: &str = "counting semaphore";
const BARRIER: &str = "barrier";

/// The trials that leave keys on Redis which their keepers do not remove.
pub(in crate::doctor) const LEAVING_KEYS: [&str; 3] = [FENCED_MUTEX, COUNTING_SEMAPHORE, BARRIER];

pub(super) const NOT_WOKEN: &str = "no signal woke the waiter";

/// The time in which the second keeper starts to wait.
const QUEUEING_TIME: Duration = Duration::from_millis(200);

/// A waiter without signals needs longer than this, because it retries once a second.
const SLOW: Duration = Duration::from_millis(500);

/// By how much each hold is extended.
pub(super) const EXTENSION: Duration = Duration::from_secs(30);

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
            guard.extend(EXTENSION).await?;
            guard.unlock().await.map(drop)
        }) as Releasing)
    }};
}

/// An [`AcquireFn`] that calls a method of a handle.
macro_rules! acquiring {
    ($object:ident $(($layout:expr))?, $method:ident) => {
        |call| Box::pin(async move {
            let handle = call.keeper.$object(call.name)$(.layout($layout))?;
            releasing!(handle.max_wait(call.wait).$method().await?)
        })
    };
}

const OBJECTS: [(&str, AcquireFn); 10] = [
    (MUTEX, acquiring!(mutex(Layout::Redisson), lock)),
    ("plain mutex", acquiring!(mutex(Layout::Plain), lock)),
    (FENCED_MUTEX, acquiring!(fenced_mutex, lock)),
    ("fair mutex", acquiring!(fair_mutex, lock)),
    ("job lock", job_lock),
    ("read-write lock", rwlock),
    (SEMAPHORE, semaphore),
    (COUNTING_SEMAPHORE, counting_semaphore),
    ("election", acquiring!(election, campaign)),
    (LATCH, latch),
];

pub(super) fn trials<'a>(bench: &'a Bench<'_>) -> Vec<BoxFuture<'a, Trial>> {
    let trial = |(what, acquire)| {
        compete(bench, what, acquire)
            .map(move |result| bench.access.judged(what, result))
            .boxed()
    };
    let mut trials = Vec::from(OBJECTS.map(trial));
    trials.push(
        barrier(bench)
            .map(|result| bench.access.judged(BARRIER, result))
            .boxed(),
    );
    trials
}

async fn compete(bench: &Bench<'_>, what: &'static str, acquire: AcquireFn) -> TrialResult {
    let (name, started) = (&*bench.plan.name(what), Instant::now());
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
        Ok(_) => return Err(Shortfall::new(Verdict::Fails, "two clients held it at once")),
        Err(error) if error.is_contention() => {}
        Err(error) => return Err(failed("competing")(error)),
    }
    let (on_release, was_released) = oneshot::channel::<()>();
    let release = async {
        sleep(QUEUEING_TIME).await;
        let started = Instant::now();
        release.await.map_err(failed("extending and releasing"))?;
        drop(on_release);
        Ok(started)
    };
    let wait = async {
        let limit = bench.plan.call_limit();
        let overdue = pin!(was_released.then(|_| pass(SIGNAL_LIMIT)));
        let (acquired, was_woken) = match select(call(false, limit + SIGNAL_LIMIT), overdue).await {
            Either::Left((acquired, _)) => (acquired, true),
            // The waiter's timer takes up to 30 seconds, but a new call asks at once.
            Either::Right(((), waiting)) => {
                drop(waiting);
                (call(false, limit).await, false)
            }
        };
        let (release, woken) = (acquired.map_err(failed("waiting"))?, Instant::now());
        release.await.map_err(failed("extending and releasing"))?;
        Ok::<_, Shortfall>((woken, was_woken))
    };
    let (released, (woken, was_woken)) = try_join(release, wait).await?;
    let passing = woken - released;
    if !was_woken && acquiring < SIGNAL_LIMIT / 2 {
        return Err(Shortfall::new(Verdict::Slow, NOT_WOKEN));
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
        Err(Shortfall::new(Verdict::Slow, detail))
    }
}

fn job_lock(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let run = call.keeper.job_lock(call.name).max_wait(call.wait).try_start().await?;
        let crate::JobRun::Started(guard) = run else {
            let name = call.name.to_owned();
            return Err(Error::Busy { name, time_left: None });
        };
        releasing!(guard)
    })
}

fn rwlock(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let lock = call.keeper.rwlock(call.name).max_wait(call.wait);
        if call.is_first {
            releasing!(lock.read().await?)
        } else {
            releasing!(lock.write().await?)
        }
    })
}

fn semaphore(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let semaphore = call.keeper.semaphore(call.name).max_wait(call.wait);
        if call.is_first {
            semaphore.try_set_permits_for(1, PERMITS_TTL).await?;
        }
        releasing!(semaphore.acquire().await?)
    })
}

fn counting_semaphore(call: Competitor<'_>) -> Acquiring<'_> {
    Box::pin(async move {
        let semaphore = call.keeper.counting_semaphore(call.name).max_wait(call.wait);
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
            let _ = latch.clone().max_wait(call.wait).wait().await?;
        }
        Ok(async move { latch.count_down().await.map(drop) }.boxed())
    })
}

async fn barrier(bench: &Bench<'_>) -> TrialResult {
    let started = Instant::now();
    let [first, second] = [&bench.first, &bench.second].map(|keeper| {
        let barrier = keeper.barrier(bench.plan.name(BARRIER), 2);
        barrier.max_wait(bench.plan.call_limit())
    });
    try_join(first.wait(), second.wait()).await?;
    let took = started.elapsed();
    timed(took, format!("two participants passed it in {:?}", rounded(took)))
}
