//! Acquires and releases any kind of lock through one interface, for `run` and `elect`.

use std::pin::Pin;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{
    Candidacy, Effect, Error, HoldHandle, JobGuard, JobRun, Keeper, MultiLock, MultiLockGuard, MutexGuard, Token,
    Unlocked,
};
use tokio::time::Instant;

use super::contention::{AcquireError, NO_PERMITS, confirm_server, explain, with_reports};
use super::login::Refusals;
use super::print_error;
use super::request::{LockRequest, LockType};
use super::timeouts::{Retries, no_reply, with_deadline};
use crate::arguments::Server;
use crate::supervisor::HeldName;

/// The acquired locks.
pub(super) struct Acquired {
    pub(super) handle: HoldHandle<()>,
    /// In the order of the request.
    pub(super) names: Vec<HeldName>,
    /// Releases the locks. The argument is whether the command ran: if not, a job lock revokes its period.
    pub(super) release: Release,
}

type Release = Box<dyn FnOnce(bool) -> ReleaseFuture>;
type ReleaseFuture = Pin<Box<dyn Future<Output = Result<Unlocked, Error>>>>;

impl Acquired {
    fn of_one(guard: MutexGuard) -> Self {
        Self {
            handle: guard.handle().into(),
            names: vec![held_name((guard.name(), Some(guard.token())), guard.owner())],
            release: Box::new(move |_| Box::pin(guard.unlock())),
        }
    }

    fn of_job(guard: JobGuard) -> Self {
        Self {
            handle: guard.handle().into(),
            names: vec![held_name((guard.name(), Some(guard.token())), guard.owner())],
            release: Box::new(move |ran| {
                if ran {
                    Box::pin(guard.unlock())
                } else {
                    Box::pin(guard.abandon())
                }
            }),
        }
    }

    /// Returns `None` unless the candidate leads.
    fn of_term(candidacy: Candidacy) -> Option<Self> {
        let handle = candidacy.hold()?;
        let owner = candidacy.owner(handle.token())?;
        // The command runs for this term only, so the candidacy must not win another.
        let (lost, deposed) = (handle.lost(), candidacy.clone());
        tokio::spawn(lost.then(|_| async move { drop(deposed.resign().await) }));
        Some(Self {
            names: vec![held_name((handle.name(), Some(handle.token())), &owner)],
            handle: handle.into(),
            release: Box::new(move |_| Box::pin(async move { candidacy.resign().await.map(|()| Unlocked::Ended) })),
        })
    }

    fn of_all(guard: MultiLockGuard) -> Self {
        let names = guard.tokens().zip(guard.owners());
        Self {
            handle: guard.handle(),
            names: names.map(|(name, owner)| held_name(name, owner)).collect(),
            release: Box::new(move |_| Box::pin(guard.unlock())),
        }
    }
}

fn held_name((name, token): (&str, Option<Token>), owner: &str) -> HeldName {
    HeldName {
        name: name.to_owned(),
        owner: owner.to_owned(),
        token: token.map(Token::get),
    }
}

/// Applies the options that all kinds of handle share.
macro_rules! with_settings {
    ($handle:expr, $request:expr) => {{
        let mut handle = $handle.lease($request.lease);
        if let Some(wait) = $request.wait {
            handle = handle.max_wait(wait);
        }
        if let Some(max_hold) = $request.max_hold {
            handle = handle.max_hold(max_hold);
        }
        handle
    }};
}

/// How far a library call may overrun its own timeout, as on a busy machine, before the server counts as unreachable.
const MAX_OVERRUN: Duration = Duration::from_secs(1);

/// Acquires what the request asks for, or explains why that failed.
pub(super) async fn acquire(
    keeper: &Keeper,
    server: &Server,
    request: &LockRequest,
    deadline: Option<Instant>,
) -> Result<Acquired, AcquireError> {
    // Most calls enforce the wait themselves. This timeout also limits a single attempt.
    let acquisition = with_deadline(
        deadline.map(|deadline| deadline + MAX_OVERRUN),
        with_reports(
            keeper,
            request,
            Box::pin(acquire_with_retries(keeper, server, request, deadline)),
        ),
    );
    let confirmation = Box::pin(confirm_server(keeper, request, deadline)).shared();
    let acquired = tokio::select! {
        biased;
        acquired = acquisition => acquired.unwrap_or_else(|| Err(no_reply("acquiring the lock", Effect::Possible))),
        Err(error) = confirmation.clone() => Err(error),
    };
    match acquired {
        Ok(Some(acquired)) => Ok(acquired),
        Err(error) if !error.is_contention() && !matches!(error, Error::TimedOut { .. }) => Err(error.into()),
        busy => {
            confirmation.await?;
            Err(explain(keeper, request, busy.err(), deadline).await)
        }
    }
}

/// Acquires the locks, and starts again for as long as the server refuses a login that it has accepted before.
async fn acquire_with_retries(
    keeper: &Keeper,
    server: &Server,
    request: &LockRequest,
    deadline: Option<Instant>,
) -> Result<Option<Acquired>, Error> {
    let (mut rest, mut refusals) = (request.clone(), Refusals::default());
    loop {
        let error = match acquire_locks(keeper, &rest).await {
            Err(error) if !request.is_single_attempt() => error,
            outcome => return outcome,
        };
        if with_deadline(deadline, refusals.pause_for_retry(server, &error)).await != Some(true) {
            return Err(error);
        }
        rest.wait = deadline.map(|deadline| deadline - Instant::now());
    }
}

/// Whether the semaphore was never initialized. Returns `false` if the inspection fails.
async fn has_no_permits(keeper: &Keeper, name: &str) -> bool {
    matches!(keeper.inspect(name).await, Ok(found) if found.kind.is_none())
}

/// Returns `None` if a job lock is held or in cooldown.
async fn acquire_locks(keeper: &Keeper, request: &LockRequest) -> Result<Option<Acquired>, Error> {
    let (names, first) = (&request.names, &request.names[0]);
    let all = |add: &dyn Fn(MultiLock, &String) -> MultiLock| names.iter().fold(MultiLock::new(), add);
    let all = match &request.lock_type {
        LockType::Mutex(layout) => all(&|set, name| set.mutex(keeper.mutex(name).layout(*layout))),
        LockType::Fair => all(&|set, name| set.mutex(keeper.fair_mutex(name))),
        LockType::Read => all(&|set, name| set.read(keeper.rwlock(name))),
        LockType::Write => all(&|set, name| set.write(keeper.rwlock(name))),
        LockType::Permit(Some(total)) => all(&|set, name| set.permit(keeper.semaphore(name).permits(*total))),
        LockType::Permit(None) => {
            for name in names {
                if !request.is_single_attempt() && has_no_permits(keeper, name).await {
                    print_error(format_args!("waiting for \"{name}\": {NO_PERMITS}"));
                }
            }
            all(&|set, name| set.permit(keeper.semaphore(name)))
        }
        LockType::AnyMutex(layout) => {
            let guard = with_settings!(keeper.any_mutex(names).layout(*layout), request)
                .lock()
                .await?;
            return Ok(Some(Acquired::of_one(guard)));
        }
        LockType::JobLock { layout, at_least } => {
            let job_lock = with_settings!(keeper.job_lock(first), request);
            return Ok(match job_lock.layout(*layout).at_least(*at_least).try_start().await? {
                JobRun::Started(guard) => Some(Acquired::of_job(guard)),
                JobRun::Skipped => None,
            });
        }
        LockType::Leadership { candidate, .. } => {
            let mut election = with_settings!(keeper.election(first), request);
            if let Some(candidate) = candidate {
                election = election.candidate(candidate);
            }
            return first_term(election.stand()?).await.map(Some);
        }
    };
    Ok(Some(Acquired::of_all(with_settings!(all, request).lock().await?)))
}

/// Waits until this process is the leader. It reports an outage, and fails on any other error.
async fn first_term(candidacy: Candidacy) -> Result<Acquired, Error> {
    let (mut changes, mut retries) = (candidacy.clone(), Retries::default());
    loop {
        let changed = tokio::select! {
            changed = changes.changed() => changed,
            error = candidacy.next_error() => Err(error),
        };
        match changed.map(|_| Acquired::of_term(candidacy.clone())) {
            Ok(Some(acquired)) => return Ok(acquired),
            Ok(None) => {}
            Err(error) if error.is_retryable() => retries.report(&error),
            Err(error) => return Err(error),
        }
    }
}
