use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::token::Token;
use crate::engine::{Busy, Inspect, Lane};
use crate::error::Error;
use crate::object::queue_ref::QueueRef;
use crate::service::retry::ask_until;
use crate::service::wait_queue::WaitQueue;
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
pub(super) struct ObservedTerm {
    pub(super) leader: Leader,
    owner: String,
}

/// Looks once, and repeats that while the server does not answer, as long as the keeper puts up with it.
pub(super) fn current_term(queue: &WaitQueue) -> BoxFuture<'_, Result<Option<ObservedTerm>, Error>> {
    Box::pin(async move {
        let (core, target) = (&queue.core, &queue.target);
        core.check_open()?;
        core.engine.settle();
        let until = core.clock_now().plus(core.settings.unreachable_after);
        let inspect = || Inspect(target.name.clone());
        let answer = tokio::select! {
            answer = ask_until(core, Lane::Foreground, &target.name, until, |_| false, inspect) => answer,
            () = core.closes() => return Err(Error::Closed),
        };
        let answer = answer.map_err(|error| error.into_error("reading the leader", target))?;
        let found = answer.reply;
        let holder = found.holders.into_iter().next();
        match (found.kind, found.candidate, found.token, holder) {
            (None, ..) => Ok(None),
            (Some(ObjectKind::Election), Some(candidate), Some(term), Some(holder)) => Ok(Some(ObservedTerm {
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
    })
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
    watch: Result<(Watch, Arc<WaitQueue>), Error>,
    /// The owner text of the leader that was told last, if one leads; `None` before the first look.
    last_owner: Option<Option<String>>,
}

impl Observation {
    pub(super) fn new(queue: &QueueRef) -> Self {
        let queue = queue.get().cloned();
        Self {
            watch: queue.map(|queue| (Watch::new(&queue.core, &queue.target, None), queue)),
            last_owner: None,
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
        self.next_change().await
    }

    fn next_change(&mut self) -> BoxFuture<'_, Result<Option<Leader>, Error>> {
        Box::pin(async move {
            let (watch, queue) = self.watch.as_mut().map_err(|error| error.clone())?;
            loop {
                // Read before the look is sent, so that a message that overtakes its answer counts.
                let heard = watch.heard();
                let seen = current_term(queue).await?;
                let owner = seen.as_ref().map(|seen| seen.owner.clone());
                if self.last_owner.as_ref() != Some(&owner) {
                    self.last_owner = Some(owner);
                    return Ok(seen.map(|seen| seen.leader));
                }
                let left = seen.and_then(|seen| seen.leader.time_left);
                watch.pause(heard, Busy::until(left.map(whole_milliseconds))).await?;
            }
        })
    }
}

impl fmt::Debug for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observation").finish_non_exhaustive()
    }
}
