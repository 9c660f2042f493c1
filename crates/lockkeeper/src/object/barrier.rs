use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::base::lease::Lease;
use crate::base::name::Name;
use crate::engine::{Action, BARRIER, BarrierAction, BarrierSeat, BarrierState, Outcome, Target};
use crate::error::{Error, PartiesError};
use crate::keeper::Keeper;
use crate::service::barrier::{BarrierEvent, Participant};
use crate::service::core::Core;
use crate::service::operation::operate;

/// The most parties of one barrier.
const MAX_PARTIES: u32 = 10_000;

/// A barrier by name, at which a number of parties meet, any number of times: nobody goes on before all have come. As Java's
/// `CyclicBarrier`, across processes. Redisson has none, so this one is shared by Lockkeeper's own processes alone.
///
/// # What it promises
/// A round opens when so many parties have come, and for all of them. If one of them does not wait to the end (its
/// [limit](Self::limit) is over, its future is dropped, its action fails, or its process dies and its [lease](Self::lease) ends),
/// the round can never open, and the barrier is **broken**: all others are told [`Error::BarrierBroken`] at once, those who come
/// later too, until somebody calls [`reset`](Self::reset). A caller that is paused may ask late: it is told how *its* round
/// ended, for as long as that is known, and [`Error::BarrierBroken`] if it is not known any more.
///
/// Waiting parties are alive as long as their process is, whether or not their futures are polled. On a **failover** to a replica
/// that had not heard of an arrival, the round is broken.
///
/// A barrier that nobody uses for an hour is forgotten.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let barrier = Keeper::embedded().barrier("night:step", 3);
/// let mut parties = tokio::task::JoinSet::new();
/// for _ in 0..3 {
///     let barrier = barrier.clone();
///     parties.spawn(async move {
///         // ... a part of the work ...
///         barrier.wait().await
///     });
/// }
/// let met: Result<Vec<_>, _> = parties.join_all().await.into_iter().collect();
/// assert_eq!(met?.iter().filter(|round| round.is_leader()).count(), 1);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "a handle does nothing until it is waited on"]
pub struct Barrier {
    core: Arc<Core>,
    target: Result<Arc<Target>, Error>,
    parties: u32,
    lease: Duration,
    limit: Option<Duration>,
}

/// A round in which all parties met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierRound {
    /// The number of the round: the same for all who met in it, and higher than that of every round before.
    pub round: u64,
    /// How many parties had come before this one: 0 for the first. (Java counts the other way round.)
    pub index: u32,
    parties: u32,
}

impl Keeper {
    /// The barrier of this name, at which so many parties meet, any number of times.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let barrier = lockkeeper::Keeper::embedded().barrier("step", 2);
    /// let (one, other) = tokio::join!(barrier.wait(), barrier.wait());
    /// assert_eq!(one?.round, other?.round);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn barrier(&self, name: impl AsRef<str>, parties: u32) -> Barrier {
        Barrier {
            core: Arc::clone(&self.core),
            target: target(name.as_ref(), parties),
            parties,
            lease: Lease::default().duration(),
            limit: None,
        }
    }
}

impl BarrierRound {
    /// Whether this party came last; of each round it is one.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        self.index + 1 == self.parties
    }
}

impl Barrier {
    /// Sets for how long a party counts as alive after the last that was heard of it; by default 30 seconds. So long, at most,
    /// the others wait for one whose process died. Living ones are heard of three times in it.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets how long [`wait`](Self::wait) and [`wait_with`](Self::wait_with) take at most; by default there is no limit. Zero is one
    /// full attempt: it succeeds for the party that comes last.
    ///
    /// A party whose time is over breaks the barrier for the others.
    pub const fn limit(mut self, limit: Duration) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Waits until all parties have come.
    ///
    /// # Errors
    /// [`Error::BarrierBroken`] if the round was broken, or was already; [`Error::TimedOut`] if the [limit](Self::limit) ended
    /// first, which breaks it; [`Error::Parties`] for a number of parties that is none, or that is not the one of those who wait;
    /// [`Error::Unreachable`] if the server did not answer within the limit, or, without one, for ten seconds
    /// ([`KeeperBuilder::unreachable_after`](crate::KeeperBuilder::unreachable_after)), which breaks it too; [`Error::WrongKind`];
    /// [`Error::Refused`]; [`Error::Name`] and [`Error::Lease`], before anything is sent; [`Error::Closed`].
    ///
    /// # Cancelling
    /// The party leaves, which breaks the barrier for the others unless all had come.
    pub async fn wait(&self) -> Result<BarrierRound, Error> {
        self.wait_without_action().await
    }

    fn wait_without_action(&self) -> BoxFuture<'_, Result<BarrierRound, Error>> {
        Box::pin(async move {
            let seat = match self.arrive(false)?.turn(self.limit).await? {
                BarrierEvent::Over(seat) | BarrierEvent::Acting(seat) => seat,
            };
            Ok(self.round(seat))
        })
    }

    /// As [`wait`](Self::wait), for no longer than `limit`.
    ///
    /// # Errors
    /// Those of [`wait`](Self::wait).
    ///
    /// # Cancelling
    /// As [`wait`](Self::wait).
    pub async fn wait_timeout(&self, limit: Duration) -> Result<BarrierRound, Error> {
        self.clone().limit(limit).wait().await
    }

    /// As [`wait`](Self::wait); the party that comes last runs `action` before anybody is let go. Let all parties bring the same. Who
    /// comes while it runs is of the next round.
    ///
    /// If the action fails or panics, or its process dies, the barrier is broken, and the others are told so; its own caller gets the
    /// action's error inside. If the round is broken while the action runs, the action is cancelled. The time that it takes does
    /// not count for the limit of its own caller, but for that of the others.
    ///
    /// # Errors
    /// Those of [`wait`](Self::wait) outside; those of the action inside.
    ///
    /// # Cancelling
    /// As [`wait`](Self::wait); an action that runs is dropped.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let barrier = lockkeeper::Keeper::embedded().barrier("merge", 1);
    /// let round = barrier.wait_with(async || Ok::<(), std::io::Error>(())).await?;
    /// assert!(round.unwrap().is_leader());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn wait_with<E>(
        &self,
        action: impl AsyncFnOnce() -> Result<(), E>,
    ) -> Result<Result<BarrierRound, E>, Error> {
        let mut participant = self.arrive(true)?;
        let seat = match participant.turn(self.limit).await? {
            BarrierEvent::Over(seat) => seat,
            BarrierEvent::Acting(_) => {
                let acted = tokio::select! {
                    acted = action() => acted,
                    end = participant.end() => return end.map(|seat| Ok(self.round(seat))),
                };
                if let Err(error) = acted {
                    return Ok(Err(error));
                }
                participant.open();
                participant.end().await?
            }
        };
        Ok(Ok(self.round(seat)))
    }

    /// Tells all who wait that the round is broken, and begins a new one, for as many parties as this handle says.
    ///
    /// # Errors
    /// [`Error::Parties`], [`Error::WrongKind`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Name`].
    ///
    /// # Cancelling
    /// The barrier may or may not have been reset.
    pub async fn reset(&self) -> Result<(), Error> {
        let parties = self.parties.into();
        self.operate(BarrierAction::Reset { parties }, "resetting a barrier")
            .await?;
        Ok(())
    }

    /// Whether the barrier is broken, so that nobody can wait at it until it is [reset](Self::reset).
    ///
    /// # Errors
    /// Those of [`state`](Self::state).
    pub async fn is_broken(&self) -> Result<bool, Error> {
        Ok(self.state().await?.broken)
    }

    /// How many parties wait.
    ///
    /// # Errors
    /// Those of [`state`](Self::state).
    pub async fn waiting(&self) -> Result<u32, Error> {
        Ok(self.state().await?.waiting)
    }

    /// How the barrier stands, in one look.
    ///
    /// # Errors
    /// [`Error::WrongKind`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Name`], [`Error::Parties`].
    ///
    /// # Cancelling
    /// Nothing changes.
    pub async fn state(&self) -> Result<BarrierState, Error> {
        match self
            .operate(BarrierAction::Tell, "reading the state of a barrier")
            .await?
        {
            Outcome::Barrier(found) => Ok(found),
            _ => Err(Error::OutcomeUnknown {
                detail: "unexpected type of reply".to_owned(),
            }),
        }
    }

    /// For how many parties this handle is.
    #[must_use]
    pub const fn parties(&self) -> u32 {
        self.parties
    }

    fn arrive(&self, acts: bool) -> Result<Participant, Error> {
        let target = self.target()?;
        let lease = Lease::renewed(self.lease).terms(None)?;
        self.core.check(target)?;
        self.core.now();
        let has_limit = self.limit.is_some();
        Ok(Participant::arrive(
            &self.core,
            target,
            self.parties,
            lease,
            acts,
            has_limit,
        ))
    }

    fn round(&self, seat: BarrierSeat) -> BarrierRound {
        BarrierRound {
            round: seat.round,
            index: seat.index.try_into().unwrap_or(u32::MAX),
            parties: self.parties,
        }
    }

    fn operate(&self, action: BarrierAction, doing: &'static str) -> BoxFuture<'_, Result<Outcome, Error>> {
        Box::pin(async move { operate(&self.core, self.target()?, Action::Barrier(action), doing).await })
    }

    fn target(&self) -> Result<&Arc<Target>, Error> {
        self.target.as_ref().map_err(Clone::clone)
    }
}

/// Where the barrier lives, or why it cannot be used: told by the first call, so that making a handle never fails.
fn target(name: &str, parties: u32) -> Result<Arc<Target>, Error> {
    let name = Name::new(name)?;
    match parties {
        0 => Err(PartiesError::None.into()),
        1..=MAX_PARTIES => Ok(Arc::new(Target::new(&BARRIER, name))),
        wanted => {
            let max = MAX_PARTIES;
            Err(PartiesError::TooMany { wanted, max }.into())
        }
    }
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Barrier")
            .field("name", &self.target.as_ref().map(|target| &target.name))
            .field("parties", &self.parties)
            .finish_non_exhaustive()
    }
}
