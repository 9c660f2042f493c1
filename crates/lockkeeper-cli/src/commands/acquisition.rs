//! Acquires and releases any kind of lock through one interface, for `run` and `elect`.

use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use lockkeeper::{Effect, Error, HoldHandle, Keeper, Unlocked};

use super::contention::{AcquireError, NO_PERMITS, confirm_server, explain, with_reports};
use super::print_error;
use super::request::{LockRequest, LockType};
use super::timeouts::{Retries, no_reply, with_deadline};
use crate::supervisor::HeldName;

/// The acquired locks.
pub(super) struct Acquired {
    pub(super) handles: Vec<HoldHandle>,
    /// In the order of the request.
    pub(super) names: Vec<HeldName>,
    /// Releases the locks. The argument is whether the command ran: if not, a job lock revokes its period.
    pub(super) release: Release,
}

type Release = Box<dyn FnOnce(bool) -> ReleaseFuture>;
type ReleaseFuture = Pin<Box<dyn Future<Output = Result<Unlocked, Error>>>>;

/// Applies the options that all kinds of handle share.
macro_rules! with_settings {
    ($handle:expr, $request:expr, $wait:expr) => {{
        let mut handle = $handle.lease($request.lease);
        if let Some(wait) = $wait {
            handle = handle.wait(wait);
        }
        if let Some(max_hold) = $request.max_hold {
            handle = handle.max_hold(max_hold);
        }
        handle
    }};
}

/// Converts a guard into a `Acquired`. The optional closure releases the guard.
macro_rules! acquired {
    ($names:expr, $acquired:expr, |$guard:ident, $ran:ident| $end:expr) => {{
        let $guard = $acquired;
        let handle = $guard.handle();
        let held = |name: &String| HeldName {
            name: name.clone(),
            owner: $guard.owner().to_owned(),
            token: Some(handle.token_of(name).unwrap_or(handle.token()).get()).filter(|token| *token > 0),
        };
        Some(Acquired {
            names: $names.iter().map(held).collect(),
            handles: vec![handle],
            release: Box::new(move |$ran| Box::pin(async move { $end })),
        })
    }};
    ($names:expr, $acquired:expr) => {
        acquired!($names, $acquired, |guard, _ran| guard.unlock().await)
    };
}

/// How far a library call may overrun its own timeout, as on a busy machine, before the server counts as unreachable.
const MAX_OVERRUN: Duration = Duration::from_secs(1);

/// Acquires all requested locks or none.
///
/// If one of several locks fails, those already acquired are released in the background.
pub(super) async fn acquire(
    keeper: &Keeper,
    request: &LockRequest,
    deadline: Option<tokio::time::Instant>,
) -> Result<Acquired, AcquireError> {
    // Most calls enforce the wait themselves. This timeout also limits a single attempt to about one reply.
    let acquisition = with_deadline(
        deadline.map(|deadline| deadline + MAX_OVERRUN),
        acquire_all(keeper, request),
    );
    let confirmation = Box::pin(confirm_server(keeper, request, deadline)).shared();
    let acquired = tokio::select! {
        biased;
        acquired = acquisition => acquired.unwrap_or_else(|| Err(no_reply("acquiring the lock", Effect::Possible))),
        Err(error) = confirmation.clone() => Err(error),
    };
    match acquired {
        Ok(Some(acquired)) => Ok(acquired),
        Err(error) if !error.is_contention() => Err(error.into()),
        busy => {
            confirmation.await?;
            Err(explain(keeper, request, busy.err(), deadline).await)
        }
    }
}

/// Whether the semaphore was never initialized. Returns `false` if the inspection fails.
async fn has_no_permits(keeper: &Keeper, name: &str) -> bool {
    matches!(keeper.inspect(name).await, Ok(found) if found.kind.is_none())
}

/// Returns `None` if a job lock is held or in cooldown.
async fn acquire_all(keeper: &Keeper, request: &LockRequest) -> Result<Option<Acquired>, Error> {
    if !request.is_multi_mutex() {
        return acquire_in_order(keeper, request).await;
    }
    let several = with_settings!(keeper.multi_mutex(&request.names), request, request.wait);
    let guard = with_reports(keeper, &request.names, request, several.lock()).await?;
    Ok(acquired!(request.names, guard))
}

/// Acquires the locks in sorted order, to avoid deadlocks. On failure, dropping the earlier ones releases them.
async fn acquire_in_order(keeper: &Keeper, request: &LockRequest) -> Result<Option<Acquired>, Error> {
    let started = Instant::now();
    // One slot per name, in the order of the request.
    let mut slots: Vec<_> = request.names.iter().map(|name| (name, None)).collect();
    while let Some((name, slot)) = slots
        .iter_mut()
        .filter(|(_, slot)| slot.is_none())
        .min_by_key(|(name, _)| *name)
    {
        let left = request.wait.map(|wait| wait.saturating_sub(started.elapsed()));
        let acquisition = Box::pin(acquire_one(keeper, name, request, left));
        *slot = with_reports(keeper, std::slice::from_ref(*name), request, acquisition).await?;
        if slot.is_none() {
            return Ok(None);
        }
    }
    let (mut handles, mut names, mut parts) = (Vec::new(), Vec::new(), Vec::new());
    for one in slots.into_iter().filter_map(|(_, slot)| slot) {
        handles.extend(one.handles);
        names.extend(one.names);
        parts.push(one.release);
    }
    Ok(Some(Acquired {
        handles,
        names,
        release: Box::new(move |ran| Box::pin(release_all(parts, ran))),
    }))
}

/// Releases all locks, even after an error, and returns the first error.
async fn release_all(parts: Vec<Release>, ran: bool) -> Result<Unlocked, Error> {
    let mut outcome = Ok(Unlocked::Freed);
    for release in parts.into_iter().rev() {
        let released = release(ran).await;
        if outcome.is_ok() {
            outcome = released;
        }
    }
    outcome
}

async fn acquire_one(
    keeper: &Keeper,
    name: &str,
    request: &LockRequest,
    wait: Option<Duration>,
) -> Result<Option<Acquired>, Error> {
    let names = [name.to_owned()];
    Ok(match &request.lock_type {
        LockType::Mutex(layout) => {
            let mutex = with_settings!(keeper.mutex(name), request, wait).layout(*layout);
            acquired!(names, mutex.lock().await?)
        }
        LockType::Fair => acquired!(
            names,
            with_settings!(keeper.fair_mutex(name), request, wait).lock().await?
        ),
        LockType::Read => acquired!(names, with_settings!(keeper.rwlock(name), request, wait).read().await?),
        LockType::Write => acquired!(names, with_settings!(keeper.rwlock(name), request, wait).write().await?),
        LockType::Permit(permits) => {
            let mut semaphore = with_settings!(keeper.semaphore(name), request, wait);
            match permits {
                Some(permits) => semaphore = semaphore.permits(*permits),
                None if wait != Some(Duration::ZERO) && has_no_permits(keeper, name).await => {
                    print_error(format_args!("waiting for \"{name}\": {NO_PERMITS}"));
                }
                None => {}
            }
            acquired!(names, semaphore.acquire().await?)
        }
        LockType::JobLock { layout, at_least } => {
            let job_lock = with_settings!(keeper.job_lock(name), request, wait);
            match job_lock.layout(*layout).at_least(*at_least).try_start().await? {
                None => None,
                Some(guard) => acquired!(names, guard, |guard, ran| if ran {
                    guard.unlock().await
                } else {
                    guard.abandon().await
                }),
            }
        }
        LockType::Leadership { candidate } => {
            let mut election = with_settings!(keeper.election(name), request, wait);
            if let Some(candidate) = candidate {
                election = election.candidate(candidate);
            }
            acquired!(names, campaign(&election).await?)
        }
    })
}

/// Campaigns until this process is the leader. Retries after server errors, because a standby must survive an outage.
async fn campaign(election: &lockkeeper::Election) -> Result<lockkeeper::MutexGuard, Error> {
    let mut retries = Retries::default();
    loop {
        match election.campaign().await {
            Err(error) if error.is_retryable() && !error.is_contention() => retries.wait_after(&error, None).await,
            outcome => return outcome,
        }
    }
}
