//! What is held while a command runs: one way to take it, whatever kind of object it is.

use std::fmt;
use std::pin::Pin;
use std::time::{Duration, Instant};

use lockkeeper::{Effect, Error, HoldHandle, Keeper, Lease, Unlocked};
use tokio::time::timeout;

use super::complain;
use super::patience::{CLEAN_UP, Trouble, by, no_answer};
use crate::supervisor::HeldName;

/// What is to be held.
#[derive(Clone, Debug)]
pub(super) struct Wish {
    /// Each once.
    pub(super) names: Vec<String>,
    pub(super) what: What,
    pub(super) lease: Lease,
    pub(super) wait: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
}

/// The kind of object, with what only it knows.
#[derive(Clone, Debug)]
pub(super) enum What {
    Mutex(lockkeeper::Layout),
    Fair,
    Read,
    Write,
    /// One permit; how many there are, if nobody has set that.
    Permit(Option<u32>),
    JobLock {
        layout: lockkeeper::Layout,
        at_least: Duration,
    },
    Leadership {
        candidate: String,
    },
}

impl What {
    /// Why it is not to be had, where others are in the way.
    const fn in_the_way(&self) -> &'static str {
        match self {
            Self::Mutex(_) | Self::Fair => "somebody else holds it",
            Self::Read => "a writer holds it, or waits for it",
            Self::Write => "readers or another writer hold it",
            Self::Permit(_) => "all its permits are taken",
            Self::JobLock { .. } => "somebody else does it in this period",
            Self::Leadership { .. } => "somebody else leads",
        }
    }
}

/// Why nothing was taken.
#[derive(Debug)]
pub(super) struct NotTaken {
    pub(super) error: Error,
    in_the_way: &'static str,
}

impl NotTaken {
    pub(super) const fn new(wish: &Wish, error: Error) -> Self {
        let in_the_way = wish.what.in_the_way();
        Self { error, in_the_way }
    }
}

impl fmt::Display for NotTaken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            Error::Busy { name, .. } => write!(f, "\"{name}\" is not to be had: {}", self.in_the_way),
            error @ (Error::TimedOut { .. } | Error::AttemptsExhausted { .. }) => {
                write!(f, "{error}: {}", self.in_the_way)
            }
            error => error.fmt(f),
        }
    }
}

/// What was taken.
pub(super) struct Taken {
    pub(super) handles: Vec<HoldHandle>,
    /// In the order of the wish.
    pub(super) names: Vec<HeldName>,
    /// Gives it up. It is told whether the command ran: a run that did not take place leaves the period to others.
    pub(super) give_up: GiveUp,
}

/// What stands in the way where the number of permits was never set.
const NO_PERMITS: &str = "no permits are set; --permits N sets them";

type GiveUp = Box<dyn FnOnce(bool) -> GivingUp>;
type GivingUp = Pin<Box<dyn Future<Output = Result<Unlocked, Error>>>>;

/// Puts the settings that all have on a handle.
macro_rules! with_settings {
    ($handle:expr, $wish:expr, $wait:expr) => {{
        let mut handle = $handle.lease($wish.lease);
        if let Some(wait) = $wait {
            handle = handle.wait(wait);
        }
        if let Some(longest) = $wish.max_hold {
            handle = handle.max_hold(longest);
        }
        handle
    }};
}

/// A guard as something taken; how it is given up may depend on whether the command ran.
macro_rules! taken {
    ($names:expr, $taken:expr, |$guard:ident, $ran:ident| $end:expr) => {{
        let $guard = $taken;
        let handle = $guard.handle();
        let held = |name: &String| HeldName {
            name: name.clone(),
            owner: $guard.owner().to_owned(),
            token: Some(handle.token_of(name).unwrap_or(handle.token()).get()).filter(|token| *token > 0),
        };
        Some(Taken {
            names: $names.iter().map(held).collect(),
            handles: vec![handle],
            give_up: Box::new(move |$ran| Box::pin(async move { $end })),
        })
    }};
    ($names:expr, $taken:expr) => {
        taken!($names, $taken, |guard, _ran| guard.unlock().await)
    };
}

/// How late a call may be that has a wait of its own, as on a busy machine. Beyond it the server counts as silent.
const LATEST: Duration = Duration::from_secs(1);

/// Takes it, waiting as long as was wished, and of several names all or none; `None` if somebody else has done this period's
/// run. What was taken of several when another is refused is given back in the background.
pub(super) async fn take(
    keeper: &Keeper,
    wish: &Wish,
    deadline: Option<tokio::time::Instant>,
) -> Result<Option<Taken>, NotTaken> {
    // Most calls keep to the wait by themselves; one that tries once takes as long as one answer may.
    let taken = by(deadline.map(|deadline| deadline + LATEST), take_all(keeper, wish)).await;
    let mut refused = match taken.unwrap_or_else(|| Err(no_answer("taking the lock", Effect::Possible))) {
        Ok(taken) => return Ok(taken),
        Err(error) => NotTaken::new(wish, error),
    };
    if let (What::Permit(None), Error::Busy { name, .. } | Error::TimedOut { name, .. }) = (&wish.what, &refused.error)
        && timeout(CLEAN_UP / 2, has_no_permits(keeper, name)).await == Ok(true)
    {
        refused.in_the_way = NO_PERMITS;
    }
    Err(refused)
}

/// Whether nobody has set how many permits there are. Where that cannot be told, it is not said.
async fn has_no_permits(keeper: &Keeper, name: &str) -> bool {
    matches!(keeper.inspect(name).await, Ok(found) if found.kind.is_none())
}

async fn take_all(keeper: &Keeper, wish: &Wish) -> Result<Option<Taken>, Error> {
    match (&*wish.names, &wish.what) {
        ([name], _) => take_one(keeper, name, wish, wish.wait).await,
        (_, What::Mutex(lockkeeper::Layout::Redisson)) => {
            let several = with_settings!(keeper.multi_mutex(&wish.names), wish, wish.wait);
            Ok(taken!(wish.names, several.lock().await?))
        }
        _ => take_in_order(keeper, wish).await,
    }
}

/// Takes several names in their order, which is the same for all callers. Dropping those that were taken gives them back.
async fn take_in_order(keeper: &Keeper, wish: &Wish) -> Result<Option<Taken>, Error> {
    let started = Instant::now();
    let mut places: Vec<usize> = (0..wish.names.len()).collect();
    places.sort_by_key(|place| &wish.names[*place]);
    let mut taken: Vec<(usize, Taken)> = Vec::new();
    for place in places {
        let left = wish.wait.map(|wait| wait.saturating_sub(started.elapsed()));
        match take_one(keeper, &wish.names[place], wish, left).await {
            Ok(Some(one)) => taken.push((place, one)),
            refused => return refused,
        }
    }
    taken.sort_by_key(|(place, _)| *place);
    let (mut handles, mut names, mut parts) = (Vec::new(), Vec::new(), Vec::new());
    for (_, one) in taken {
        handles.extend(one.handles);
        names.extend(one.names);
        parts.push(one.give_up);
    }
    Ok(Some(Taken {
        handles,
        names,
        give_up: Box::new(move |ran| Box::pin(give_up_all(parts, ran))),
    }))
}

/// Gives all of them up; the first error of some is told.
async fn give_up_all(parts: Vec<GiveUp>, ran: bool) -> Result<Unlocked, Error> {
    let mut outcome = Ok(Unlocked::Freed);
    for give_up in parts.into_iter().rev() {
        let given_up = give_up(ran).await;
        if outcome.is_ok() {
            outcome = given_up;
        }
    }
    outcome
}

async fn take_one(keeper: &Keeper, name: &str, wish: &Wish, wait: Option<Duration>) -> Result<Option<Taken>, Error> {
    let names = [name.to_owned()];
    Ok(match &wish.what {
        What::Mutex(layout) => {
            let mutex = with_settings!(keeper.mutex(name), wish, wait).layout(*layout);
            taken!(names, mutex.lock().await?)
        }
        What::Fair => taken!(names, with_settings!(keeper.fair_mutex(name), wish, wait).lock().await?),
        What::Read => taken!(names, with_settings!(keeper.rwlock(name), wish, wait).read().await?),
        What::Write => taken!(names, with_settings!(keeper.rwlock(name), wish, wait).write().await?),
        What::Permit(permits) => {
            let semaphore = with_settings!(keeper.semaphore(name), wish, wait);
            match permits {
                // Whoever comes first sets it; the others find it set.
                Some(permits) => drop(semaphore.try_set_permits(*permits).await?),
                None if wait != Some(Duration::ZERO) && has_no_permits(keeper, name).await => {
                    complain(format_args!("waiting for \"{name}\": {NO_PERMITS}"));
                }
                None => {}
            }
            taken!(names, semaphore.acquire().await?)
        }
        What::JobLock { layout, at_least } => {
            let job_lock = with_settings!(keeper.job_lock(name), wish, wait);
            match job_lock.layout(*layout).at_least(*at_least).try_start().await? {
                None => None,
                Some(guard) => taken!(names, guard, |guard, ran| if ran {
                    guard.unlock().await
                } else {
                    guard.abandon().await
                }),
            }
        }
        What::Leadership { candidate } => {
            let election = with_settings!(keeper.election(name), wish, wait).candidate(candidate);
            taken!(names, campaign(&election).await?)
        }
    })
}

/// Campaigns until it leads. A standby outlives its server's troubles: it is there for the time after them.
async fn campaign(election: &lockkeeper::Election) -> Result<lockkeeper::Leadership, Error> {
    let mut trouble = Trouble::default();
    loop {
        match election.campaign().await {
            Err(error) if error.is_retryable() && !error.is_contention() => trouble.wait_after(&error, None).await,
            outcome => return outcome,
        }
    }
}
