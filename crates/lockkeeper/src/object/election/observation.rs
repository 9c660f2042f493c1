//! Reading and observing the leader of an election.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::token::Token;
use crate::engine::{Busy, Inspect, Lane};
use crate::error::Error;
use crate::object::options::QueueRef;
use crate::service::retry::ask_until;
use crate::service::wait_queue::WaitQueue;
use crate::service::watch::Watch;

/// The leader of an election, as reported by the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's candidate string. It is untrusted input, so log it with `{:?}` to escape control characters.
    pub candidate: String,
    /// The term number.
    pub term: Token,
    /// The leader's remaining lease. `None` if the key has no expiry.
    pub time_left: Option<Duration>,
}

/// A term read from the server. Its owner id distinguishes it from other terms.
#[derive(Debug)]
pub(super) struct ObservedTerm {
    pub(super) leader: Leader,
    owner: String,
}

/// Reads the current term, retrying for up to `unreachable_after` if the server does not reply.
pub(super) fn current_term(queue: &WaitQueue) -> BoxFuture<'_, Result<Option<ObservedTerm>, Error>> {
    Box::pin(async move {
        let (core, target) = (&queue.core, &queue.target);
        core.check_open()?;
        let until = core.clock_now().plus(core.settings.unreachable_after);
        let inspect = || Inspect(target.name.clone());
        let answer = tokio::select! {
            answer = ask_until(core, Lane::Foreground, &target.name, until, inspect) => answer,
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

/// Observes the leader of an [`Election`](crate::Election). Like a watch channel, it yields only the latest state.
///
/// A change is reported at once through pub/sub, or at the next [recheck](crate::KeeperBuilder::recheck) if the message
/// is lost. A leader's crash is reported when its lease expires. A term that begins and ends between two reads is
/// skipped. A re-elected leader is reported again, with its new term.
///
/// On etcd and ZooKeeper, a watch reports the changes, and a crash is reported when the leader's session expires.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let election = keeper.election("scheduler").candidate("node-7");
/// let mut observation = election.observe();
/// assert!(observation.changed().await?.is_none());
/// let leadership = election.campaign().await?;
/// let leader = observation.changed().await?.expect("a leader");
/// assert_eq!(leader.term, leadership.token());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[must_use = "an observation does nothing until `changed` is called"]
pub struct Observation {
    watch: Result<(Watch, Arc<WaitQueue>), Error>,
    /// The owner id of the last reported leader. `Some(None)` if there was no leader, `None` before the first read.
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

    /// Waits until the leader changes, and returns the new one or `None`.
    ///
    /// The first call returns the current state at once.
    ///
    /// # Errors
    /// - [`Error::Unreachable`] if the server does not reply within
    ///   [`unreachable_after`](crate::KeeperBuilder::unreachable_after) (10 seconds by default). Call again to
    ///   continue.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Refused`], [`Error::Invalid`] or [`Error::Closed`].
    ///
    /// # Cancelling
    /// Nothing is missed. The next call reports the change.
    pub async fn changed(&mut self) -> Result<Option<Leader>, Error> {
        self.next_change().await
    }

    fn next_change(&mut self) -> BoxFuture<'_, Result<Option<Leader>, Error>> {
        Box::pin(async move {
            let (watch, queue) = self.watch.as_mut().map_err(|error| error.clone())?;
            loop {
                // Read the signal count before the request, so that a message that overtakes the reply is not missed.
                let heard = watch.signal_counts();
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
