use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::base::kind::ObjectKind;
use crate::base::token::Token;
use crate::engine::{Busy, Inspect, Lane, Target};
use crate::error::Error;
use crate::service::core::Core;
use crate::service::retry::ask_until;
use crate::service::watch::Watch;

/// Who leads, as the server told it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// What the leader tells of itself. It is anybody's text: `{:?}` escapes control characters.
    pub candidate: String,
    /// The number of its term.
    pub term: Token,
    /// When the term ends unless it is renewed; `None` if the key carries no expiry.
    pub time_left: Option<Duration>,
}

/// A term as it was seen. Terms are told apart by their owner texts.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) leader: Leader,
    owner: String,
}

/// Looks once, and repeats that while the server does not answer, as long as the keeper puts up with it.
pub(super) async fn look(core: &Core, target: &Arc<Target>) -> Result<Option<Seen>, Error> {
    core.check_open()?;
    core.engine.settle();
    let until = core.clock_now().plus(core.settings.unreachable_after);
    let inspect = || Inspect(target.name.clone());
    let answer = tokio::select! {
        answer = ask_until(core, Lane::Foreground, &target.name, until, |_| false, inspect) => answer,
        () = core.closes() => return Err(Error::Closed),
    };
    match answer {
        Ok(answer) => seen(target, answer.reply),
        Err(error) => Err(error.into_error("asking who leads", target)),
    }
}

fn seen(target: &Target, found: crate::engine::Inspection) -> Result<Option<Seen>, Error> {
    match (
        found.kind,
        found.candidate,
        found.token,
        found.holders.into_iter().next(),
    ) {
        (None, ..) => Ok(None),
        (Some(ObjectKind::Election), Some(candidate), Some(term), Some(holder)) => Ok(Some(Seen {
            leader: Leader {
                candidate,
                term,
                time_left: holder.time_left,
            },
            owner: holder.owner,
        })),
        (Some(found), ..) => Err(Error::WrongKind {
            name: target.name.to_string(),
            wanted: ObjectKind::Election,
            found,
        }),
    }
}

/// Follows who leads an [`Election`](crate::Election), in the way of a watch: what it tells is always the newest.
///
/// Every change is told at once by a message; if that is lost, at most a [re-check](crate::KeeperBuilder::recheck) later, and
/// the end of a leader that died when its lease is over. A term that began and ended before anybody looked is passed over, but it
/// is never mistaken for another one: a leader that comes back is told again, with its new term.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let election = keeper.election("scheduler").candidate("node-7");
/// let mut observation = election.observe();
/// assert!(observation.changed().await?.is_none());
/// let leadership = election.campaign().await?;
/// let leader = observation.changed().await?.expect("somebody leads");
/// assert_eq!(leader.term, leadership.term());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "an observation does nothing until it is asked for a change"]
pub struct Observation {
    core: Arc<Core>,
    watch: Result<(Watch, Arc<Target>), Error>,
    /// The owner text of the leader that was told last, if one leads; `None` before the first look.
    told: Option<Option<String>>,
}

impl Observation {
    pub(super) fn new(core: &Arc<Core>, target: Result<Arc<Target>, Error>) -> Self {
        Self {
            core: Arc::clone(core),
            watch: target.map(|target| (Watch::new(core, &target, None), target)),
            told: None,
        }
    }

    /// Waits until somebody else leads than was told last, or nobody does, and tells who. The first call tells the present state at
    /// once.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if the server did not answer for ten seconds
    /// ([`KeeperBuilder::unreachable_after`](crate::KeeperBuilder::unreachable_after)): calling again goes on from where it was.
    /// [`Error::WrongKind`] if the key is something else; [`Error::Refused`], [`Error::Name`], and [`Error::Closed`] once the
    /// keeper is closed.
    ///
    /// # Cancelling
    /// Nothing is missed: the next call tells what this one would have.
    pub async fn changed(&mut self) -> Result<Option<Leader>, Error> {
        let (watch, target) = self.watch.as_mut().map_err(|error| error.clone())?;
        loop {
            // Read before the look is sent, so that a message that overtakes its answer counts.
            let heard = watch.heard();
            let seen = look(&self.core, target).await?;
            let owner = seen.as_ref().map(|seen| seen.owner.clone());
            if self.told.as_ref() != Some(&owner) {
                self.told = Some(owner);
                return Ok(seen.map(|seen| seen.leader));
            }
            let left = seen.and_then(|seen| seen.leader.time_left);
            let left = left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
            watch.pause(heard, Busy::until(left)).await?;
        }
    }
}

impl fmt::Debug for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observation").finish_non_exhaustive()
    }
}
