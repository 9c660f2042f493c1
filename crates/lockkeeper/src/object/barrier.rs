//! The handle of the barrier, at which a fixed number of participants wait for each other.
//!
//! A barrier can be used many times, and each use is a *round*. This file validates the options, and runs the user's
//! action. `service/barrier.rs` sends a participant's requests and heartbeats in the background.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::options::{QueueRef, name_method};
use crate::base::lease::Lease;
use crate::engine::{Action, BARRIER, BarrierAction, BarrierSeat, BarrierState, Outcome};
use crate::error::{Effect, Error, InvalidInput};
use crate::keeper::Keeper;
use crate::service::barrier::{BarrierEvent, BarrierParticipant};

/// The maximum number of participants.
const MAX_PARTIES: u32 = 10_000;

const READING: &str = "reading the state of a barrier";

/// A reusable barrier that blocks its participants until all have arrived.
///
/// It works like Java's `CyclicBarrier`, across processes. Redisson has no barrier, so only Lockkeeper clients can use
/// it.
///
/// # What it promises
/// A round opens for all participants once `parties` of them have arrived. The barrier is **broken** if a participant
/// that has arrived leaves early: it reaches its [wait timeout](Self::max_wait), its future is dropped, its action
/// fails, or its process dies and its [lease](Self::lease) expires. All current and later participants then get
/// [`Error::BarrierBroken`], until [`reset`](Self::reset) is called.
///
/// A participant that crashes before it arrives, as between two rounds, breaks nothing. Only a wait timeout then ends
/// the wait of the others.
///
/// A participant that was paused still gets the result of *its own* round. If the server no longer has that result, it
/// gets [`Error::BarrierBroken`].
///
/// A waiting participant counts as alive while its process runs, even if its future is not polled. After a **failover**
/// to a replica that had not received an arrival, the round is broken.
///
/// On **etcd and ZooKeeper**, a round survives the loss of any minority of the servers. On **PostgreSQL**, it survives
/// a restart, and a [safe failover](crate::guide::postgres#when-the-server-fails). On all three, a crashed participant
/// breaks the barrier when its [lease](crate::guide::etcd_and_zookeeper#sessions) expires.
///
/// On these stores, a participant also breaks the barrier if it loses its session before its arrival is acknowledged.
/// If it was the last to arrive, it may already have opened the round. In that case the next round breaks instead, and
/// no caller returns as the opened round's [leader](BarrierRound::is_leader), because the leader is the last to arrive.
///
/// An unused barrier is removed from the server. A broken one expires after an hour without use.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::Keeper;
///
/// let barrier = Keeper::embedded().barrier("lock:night:step", 3);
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
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is waited on"]
#[doc(alias("CyclicBarrier"))]
pub struct Barrier {
    queue: QueueRef,
    parties: u32,
    lease: Lease,
    timeout: Option<Duration>,
}

/// A completed round of a [`Barrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BarrierRound {
    /// The round's number. It is the same for all its participants, and higher than that of every earlier round.
    pub round: u64,
    /// The arrival index of this participant, 0 for the first. (Java counts in the opposite direction.)
    pub index: u32,
    parties: u32,
}

/// What a participant does if it arrives last.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfLast {
    Opens,
    RunsAction,
}

impl Keeper {
    /// Returns a handle to the barrier `name` for `parties` participants.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let barrier = lockkeeper::Keeper::embedded().barrier("lock:step", 2);
    /// let (one, other) = tokio::join!(barrier.wait(), barrier.wait());
    /// assert_eq!(one?.round, other?.round);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn barrier(&self, name: impl AsRef<str>, parties: u32) -> Barrier {
        Barrier {
            queue: QueueRef::new(self, &BARRIER, name.as_ref()).with_check(check_parties(parties)),
            parties,
            lease: self.core.settings.lease,
            timeout: None,
        }
    }
}

impl BarrierRound {
    /// Whether this participant arrived last. A round has only one such *leader*.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        self.index + 1 == self.parties
    }
}

impl Barrier {
    name_method!(queue);

    /// Sets how long a participant counts as alive after its last heartbeat.
    ///
    /// The arrival of a crashed participant counts for this long, so its round can still open. After that, the barrier
    /// breaks. On PostgreSQL, etcd and ZooKeeper, the arrival counts until its
    /// [session](crate::guide::etcd_and_zookeeper#sessions) expires, which can be later.
    ///
    /// This overrides the [keeper's default](crate::KeeperBuilder::default_lease), normally 30 seconds. The lease must
    /// be [renewed](Lease::renewed). With a fixed lease, a wait fails with [`Error::Invalid`].
    pub const fn lease(mut self, lease: Lease) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the wait timeout of [`wait`](Self::wait) and [`wait_with`](Self::wait_with).
    ///
    /// By default there is none. Zero means one attempt, which succeeds only for the last participant.
    ///
    /// A participant that times out breaks the barrier.
    pub const fn max_wait(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Waits until all participants have arrived.
    ///
    /// # Errors
    /// - [`Error::BarrierBroken`] if the barrier is or becomes broken.
    /// - [`Error::TimedOut`] if the [wait timeout](Self::max_wait) is reached. This breaks the barrier.
    /// - [`Error::Invalid`] if the name, the lease or the number of participants is invalid, or if that number differs
    ///   from the stored one. Only a [reset](Self::reset) or the barrier's expiry changes the stored number.
    /// - [`Error::Unreachable`] if the call [gives up](crate::guide::timeouts) on the server, which can be before the
    ///   wait timeout.
    /// - [`Error::Unsupported`] on a quorum or on Kubernetes.
    /// - [`Error::WrongKind`], [`Error::Refused`], [`Error::Tls`] or [`Error::Closed`].
    ///
    /// After `Unreachable` or `Tls` the outcome is unknown, because the round may have opened for the others. If it has
    /// not, and the arrival was counted, the round breaks when the server learns that the participant has left, or when
    /// the participant's lease expires.
    ///
    /// # Cancel safety
    /// The participant leaves. This breaks the barrier if the server has counted its arrival, and the round has not
    /// opened yet.
    pub async fn wait(&self) -> Result<BarrierRound, Error> {
        self.wait_without_action().await
    }

    #[inline]
    fn wait_without_action(&self) -> BoxFuture<'_, Result<BarrierRound, Error>> {
        Box::pin(async move {
            let seat = match self.arrive(IfLast::Opens)?.wait(self.timeout).await? {
                BarrierEvent::Opened(seat) | BarrierEvent::Acting(seat) => seat,
            };
            Ok(self.round(seat))
        })
    }

    /// Like [`wait`](Self::wait), but the last participant runs `action` before the round opens.
    ///
    /// All participants should pass the same action. A caller that arrives while it runs joins the next round. If it
    /// gives up before that round begins, it breaks nothing.
    ///
    /// If the action fails or panics, or its process dies, the barrier breaks. If the barrier breaks while the action
    /// runs, the action is cancelled. The action's duration counts towards the wait timeouts of the other participants,
    /// but not towards that of the participant that runs it.
    ///
    /// # Errors
    /// The errors of [`wait`](Self::wait), converted to the action's error type. The participant that ran the action
    /// gets the action's own error.
    ///
    /// # Cancel safety
    /// Same as [`wait`](Self::wait). A running action is dropped.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let barrier = lockkeeper::Keeper::embedded().barrier("lock:merge", 1);
    /// let round = barrier.wait_with(async || Ok::<(), lockkeeper::Error>(())).await?;
    /// assert!(round.is_leader());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn wait_with<E: From<Error>>(
        &self,
        action: impl AsyncFnOnce() -> Result<(), E>,
    ) -> Result<BarrierRound, E> {
        let mut participant = self.arrive(IfLast::RunsAction)?;
        let seat = match participant.wait(self.timeout).await? {
            BarrierEvent::Opened(seat) => seat,
            BarrierEvent::Acting(_) => {
                tokio::select! {
                    biased;
                    // If the round ends while the action runs, for example because the barrier breaks, cancel the
                    // action.
                    end = participant.end() => return Ok(self.round(end?)),
                    acted = action() => acted?,
                }

                participant.open();
                participant.end().await?
            }
        };

        Ok(self.round(seat))
    }

    /// Starts a new round with this handle's number of participants.
    ///
    /// Waiting participants get [`Error::BarrierBroken`].
    ///
    /// # Errors
    /// [`Error::WrongKind`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Tls`], [`Error::Invalid`],
    /// [`Error::Unsupported`] or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The barrier may or may not have been reset.
    pub async fn reset(&self) -> Result<(), Error> {
        let parties = self.parties.into();
        let reset = Action::Barrier(BarrierAction::Reset { parties });
        self.queue.operate(reset, "resetting a barrier").await?;
        Ok(())
    }

    /// Returns whether the barrier is broken and needs a [reset](Self::reset).
    ///
    /// # Errors
    /// [`Error::WrongKind`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Tls`], [`Error::Invalid`],
    /// [`Error::Unsupported`] or [`Error::Closed`].
    pub async fn is_broken(&self) -> Result<bool, Error> {
        Ok(self.state().await?.broken)
    }

    /// Returns the number of waiting participants. [`Keeper::inspect`] also reports the number that a round needs.
    ///
    /// # Errors
    /// The errors of [`is_broken`](Self::is_broken).
    pub async fn waiting(&self) -> Result<u32, Error> {
        Ok(self.state().await?.waiting)
    }

    async fn state(&self) -> Result<BarrierState, Error> {
        let query = Action::Barrier(BarrierAction::Query);
        match self.queue.operate(query, READING).await? {
            Outcome::Barrier(found) => Ok(found),
            _ => Err(Error::no_reply(
                READING,
                None,
                "unexpected type of reply".to_owned(),
                Effect::None,
            )),
        }
    }

    /// The number of participants that this handle was created with.
    #[must_use]
    pub const fn parties(&self) -> u32 {
        self.parties
    }

    /// Starts to take part in a round.
    #[inline]
    fn arrive(&self, if_last: IfLast) -> Result<BarrierParticipant, Error> {
        let queue = self.queue.get()?;
        if !self.lease.is_renewed() {
            let detail = format!(
                "the barrier \"{}\" needs Lease::renewed, not Lease::fixed",
                queue.target.name
            );
            return Err(Error::invalid(InvalidInput::Lease, detail));
        }

        let lease = self.lease.terms(None)?;
        queue.core.check(&queue.target)?;

        // The time is not needed, only a side effect. If a test controls the clock, reading it runs the renewals that
        // have become due.
        queue.core.now();

        let has_timeout = self.timeout.is_some();
        Ok(BarrierParticipant::arrive(
            queue,
            self.parties,
            lease,
            if_last == IfLast::RunsAction,
            has_timeout,
        ))
    }

    fn round(&self, seat: BarrierSeat) -> BarrierRound {
        BarrierRound {
            round: seat.round,
            index: seat.index.try_into().unwrap_or(u32::MAX),
            parties: self.parties,
        }
    }
}

fn check_parties(parties: u32) -> Result<(), Error> {
    let detail = match parties {
        0 => "a barrier needs at least one participant".to_owned(),
        1..=MAX_PARTIES => return Ok(()),
        _ => format!("a barrier takes at most {MAX_PARTIES} participants, not {parties}"),
    };
    Err(Error::invalid(InvalidInput::Parties, detail))
}
