//! Leader election.

mod observation;

pub use observation::{Leader, Observation};

use futures_util::future::BoxFuture;

use super::mutex::MutexGuard;
use super::options::{Options, hold_options};
use crate::base::process::Process;
use crate::engine::ELECTION;
use crate::error::Error;
use crate::keeper::Keeper;
use crate::object::options::QueueRef;
use crate::service::attempt::Request;

/// The maximum length of a candidate string.
const MAX_CANDIDATE_BYTES: usize = 1024;

/// An election of one leader among several processes.
///
/// A candidate calls [`campaign`](Self::campaign), and then leads until it releases its guard or its deadline passes.
/// The guard's token is the number of the *term*, which is higher than all earlier ones. Any client can read the
/// current [`leader`](Self::leader) or [`observe`](Self::observe) changes.
///
/// # What it promises
/// At most one process considers itself the leader, provided that the server neither loses data nor steps its clock.
/// After the deadline another process may lead. A leader should therefore send its [term](MutexGuard::token) with each
/// write, and the resource should reject terms lower than the highest it has seen.
///
/// If the leader resigns, the next one takes over at once. If it crashes, the next one takes over when the lease
/// expires (30 seconds by default). A candidate that misses the message retries at the next
/// [recheck](crate::KeeperBuilder::recheck). After a **failover** to a replica that had not received the term, a second
/// leader can be elected before the first one notices.
///
/// The waiting candidates of one process form a queue. Redis keeps no order between processes.
///
/// On Redis, only Lockkeeper clients can take part. An election and a lock cannot share a name: whichever is second
/// fails with [`Error::WrongKind`].
///
/// On **etcd and ZooKeeper**, a term survives the loss of any minority of the members, and processes are served in
/// arrival order. A crashed leader is replaced after its session's [timeout](crate::guide::consensus#sessions).
/// The candidates of `etcdctl elect`, Go's `concurrency` package and Curator take part too.
///
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// let keeper = lockkeeper::Keeper::embedded();
/// let election = keeper.election("scheduler").candidate("node-7");
/// let leadership = election.campaign().await?;
/// let leader = election.leader().await?.expect("we lead");
/// assert_eq!((leader.candidate.as_str(), leader.term), ("node-7", leadership.token()));
/// // ... work as the leader, until leadership.lost() completes ...
/// leadership.unlock().await?;
/// assert!(election.leader().await?.is_none());
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is used"]
pub struct Election {
    options: Options,
    queue: QueueRef,
}

impl Keeper {
    /// Returns a handle to the election `name`.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let election = keeper.election("scheduler").candidate("node-7");
    /// let leadership = election.campaign().await?;
    /// assert!(keeper.election("scheduler").try_campaign().await.is_err());
    /// leadership.unlock().await?;
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        let Process { host, pid, .. } = Process::current();
        let election = Election {
            options: Options::default(),
            queue: QueueRef::new(self, &ELECTION, name.as_ref()),
        };
        election.candidate(format!("{host}:{pid}"))
    }
}

impl Election {
    /// Sets the string that identifies this candidate to observers, such as a host name.
    ///
    /// The default is `host:pid`. If it exceeds 1024 bytes, campaigning fails. Every client with access to the key can
    /// read it.
    pub fn candidate(mut self, text: impl AsRef<str>) -> Self {
        self.options.candidate = Some(text.as_ref().into());
        self
    }

    hold_options!();

    /// Waits until this candidate is the leader. To resign, release the guard.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait limit](Self::wait) is reached, or [`Error::Busy`] if that limit is zero.
    /// - [`Error::Unreachable`] if the server does not reply within the wait limit, or without a limit within
    ///   [`unreachable_after`](crate::KeeperBuilder::unreachable_after) (10 seconds by default).
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Refused`] if the server replies with an error.
    /// - [`Error::Invalid`] for the name, the candidate or the lease, before any request is sent.
    ///
    /// # Cancelling
    /// The candidate withdraws. If it is elected anyway, it resigns in the background.
    ///
    /// # Failover
    /// The call keeps waiting on the new master or leader. See [`Election`] for the effect on a current term.
    pub async fn campaign(&self) -> Result<MutexGuard, Error> {
        self.acquire(self.options.waiting()?).await
    }

    /// Makes one attempt to become the leader, without waiting for the current term to end.
    ///
    /// # Errors
    /// [`Error::Busy`] if there is a leader, and the other errors of [`campaign`](Self::campaign). An unreachable
    /// server is never reported as busy.
    ///
    /// # Cancelling
    /// If the candidate is elected anyway, it resigns in the background.
    pub async fn try_campaign(&self) -> Result<MutexGuard, Error> {
        self.acquire(self.options.trying()?).await
    }

    /// Reads the current leader from the server. Returns `None` if there is none.
    ///
    /// # Errors
    /// [`Error::WrongKind`] if the key holds another kind of object. Also [`Error::Unreachable`], [`Error::Refused`]
    /// and [`Error::Invalid`].
    ///
    /// # Cancelling
    /// Nothing changes.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        let seen = observation::current_term(self.queue.get()?).await?;
        Ok(seen.map(|seen| seen.leader))
    }

    /// Observes the leader: first the current one, then each change.
    ///
    /// No request is sent until the first call of [`changed`](Observation::changed), which also reports an invalid
    /// name.
    pub fn observe(&self) -> Observation {
        Observation::new(&self.queue)
    }

    fn acquire(&self, request: Request) -> BoxFuture<'_, Result<MutexGuard, Error>> {
        Box::pin(async move {
            let candidate = self.options.candidate.as_deref().unwrap_or_default();
            Error::check_length("candidate", candidate, MAX_CANDIDATE_BYTES)?;
            Ok(MutexGuard(self.queue.get()?.acquire(&request).await?))
        })
    }
}
