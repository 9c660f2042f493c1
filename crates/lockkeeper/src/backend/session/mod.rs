//! The engine for the stores with sessions: etcd, ZooKeeper and PostgreSQL.
//!
//! All three stores offer sessions, ordered entries that end with their session, and watches. (On PostgreSQL,
//! Lockkeeper's schema provides them.) The traits in [`store`] describe these features, and the folders `etcd/`,
//! `zookeeper/` and `postgres/` beside this one implement the traits. The modules here build the objects on those
//! traits, once for all three stores.
//!
//! This file has `SessionEngine`, which receives the steps from the services and routes each one:
//!
//! - Acquire, renew and release go to the *contender* of the owner id, a task that owns the id's entries
//!   (`contender/`).
//! - An operation on a semaphore, a latch or a barrier goes to the *record writer* of the name. That task updates the
//!   name's *record*, a short text with the object's state (`operation/`).
//! - Inspections, forced releases, the marks of jobs and detached holds each run as a short task of their own
//!   (`inspect.rs`, `mark.rs`, `detached.rs`).

mod barrier;
pub(crate) mod config;
mod contender;
mod deed;
mod detached;
mod draft;
pub(super) mod grouping;
mod heartbeat;
mod inspect;
mod latch;
mod lock;
mod mark;
mod operation;
#[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
pub(crate) mod path;
mod permit_group;
mod pool;
mod query;
pub(crate) mod record;
mod restore;
mod semaphore;
pub(crate) mod snapshot;
pub(crate) mod store;
mod sweep;
#[cfg(all(test, feature = "__full-tests"))]
mod tests;
mod timeouts;
#[cfg(any(feature = "etcd", feature = "zookeeper", feature = "__simulation"))]
pub(crate) mod url;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OnceCell, Semaphore, SetOnce, mpsc, oneshot};
use tokio::time::{self, sleep};

use self::barrier::RoundPhase;
use self::config::SessionConfig;
pub(super) use self::contender::ReplySender;
use self::contender::{ContenderHandle, ContenderStep, LeaseEnd, MAX_HOLDER_CHECKS};
use self::detached::Extensions;
use self::operation::RecordWriters;
use self::permit_group::MergeQueues;
use self::pool::SessionPool;
use self::store::{Ensemble, SessionFuture};
use self::sweep::SweepState;
use crate::backend::{keeper_ended, request_on};
use crate::base::clock::{AtomicMoment, Clock, Moment};
use crate::base::kind::ObjectKind;
use crate::base::lock;
use crate::base::name::{MARK_SUFFIX, Name, check_unreserved};
use crate::base::owner::Owner;
use crate::base::pattern::Pattern;
use crate::base::process::ProcessId;
use crate::base::random::HashMap;
use crate::base::task;
use crate::base::timeouts::MIN_POLL_PAUSE;
use crate::base::watch;
use crate::engine::object::ServerQueue;
use crate::engine::{
    Acquire, Acquired, Answer, Channel, Cursor, Engine, Freshness, JOB, Layout, Listing, PEEK_BATCH, Peeks,
    ProcessFuture, ProcessList, ProcessRequest, Release, Released, Renew, RenewalKind, Renewed, Reply, SignalTable,
    Step, StepError, StepFuture, StepOrigin, Subscription, Support, Target, Topic, UseBy, peek_in_batches,
};
use crate::error::Error;

/// The running contenders, by name and owner id.
type Contenders = HashMap<(Name, Owner), ContenderHandle>;

/// The engine of one keeper on etcd, ZooKeeper or PostgreSQL.
#[derive(Debug)]
pub(crate) struct SessionEngine {
    /// Lets methods give a reference to the engine to the tasks that they start.
    this: Weak<Self>,
    /// The servers of the store.
    ensemble: Arc<dyn Ensemble>,
    clock: Arc<dyn Clock>,
    /// The keeper's thread, on which all requests run.
    runtime: Handle,
    /// The id under which this process stores its process record. `None` if it stores none.
    pub(crate) process_record_id: Option<ProcessId>,
    pub(crate) config: SessionConfig,
    /// The open sessions, one for each lease in use.
    pool: Mutex<SessionPool>,
    /// Counts the lost sessions. `Engine::failovers` returns this count, because a lost session can end holds just as a
    /// failover on Redis can. The services then check which holds still exist.
    lost_sessions: watch::Sender<u64>,
    /// Wakes the contenders when a session is lost.
    session_lost: Notify,
    /// Is set when the keeper closes. No session is opened after that.
    closed: SetOnce<()>,
    /// Is set after `closed`, once the sessions and the connections have been closed too.
    ended: OnceCell<()>,
    /// The state of the sweep, which deletes expired records.
    sweep_state: Mutex<SweepState>,
    /// When the store last replied to a request that was made for a caller. The services use it to tell a slow store
    /// from an unreachable one; see [`Engine::last_reply`].
    ///
    /// Heartbeats do not count. They may succeed while the callers' requests get no reply, and a caller would then keep
    /// waiting for a store that only seems slow.
    last_reply: AtomicMoment,
    contenders: Mutex<Contenders>,
    /// Limits how many holders start to watch their own entries at the same time.
    ///
    /// A holder watches its entries to notice a forced release. Starting that watch costs a read, and a burst of such
    /// reads would delay the heartbeats.
    holder_checks: Semaphore,
    /// Acquires of a semaphore's permits that are waiting to be sent together, in one transaction.
    merge_queues: Mutex<MergeQueues>,
    record_writers: Mutex<RecordWriters>,
    extensions: Mutex<Extensions>,
    /// The signal channel of each waiter, by owner id. A contender signals its waiter when the lock has been granted.
    /// The waiter then retries its acquire, and the contender replies with the grant.
    waiter_signals: Arc<SignalTable>,
    /// The signal channels for subscribers that follow every change of a name, instead of waiting for a grant. Each
    /// channel has a task that runs `watch_name`.
    name_signals: Arc<SignalTable>,
}

impl SessionEngine {
    pub(crate) fn new(
        ensemble: Arc<dyn Ensemble>,
        config: &SessionConfig,
        process_record_id: Option<ProcessId>,
        clock: Arc<dyn Clock>,
        runtime: Handle,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            name_signals: SignalTable::with_tasks(&runtime, {
                let this = Weak::clone(this);
                move |channel| Self::watch_name(this.upgrade(), channel).boxed()
            }),
            ensemble,
            clock,
            runtime,
            process_record_id,
            config: config.clone(),
            pool: Mutex::default(),
            lost_sessions: watch::Sender::new(0),
            session_lost: Notify::new(),
            closed: SetOnce::new(),
            ended: OnceCell::new(),
            sweep_state: Mutex::default(),
            last_reply: AtomicMoment::default(),
            contenders: Mutex::default(),
            holder_checks: Semaphore::new(MAX_HOLDER_CHECKS),
            merge_queues: Mutex::default(),
            record_writers: Mutex::default(),
            extensions: Mutex::default(),
            waiter_signals: Arc::new(SignalTable::new(|_| {})),
        })
    }

    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("the engine is in use")
    }

    fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    /// Notes that the store has just replied on behalf of a caller.
    fn note_reply(&self) {
        self.last_reply.raise(self.now());
    }

    /// Starts work on the keeper's thread. Dropping the future does not cancel it.
    fn start<T: Send + 'static, F: Future<Output = Result<T, StepError>> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> SessionFuture<'static, T> {
        request_on(&self.runtime, work(self.shared()))
    }

    /// Waits for a reply, at most for `timeout`. The timer runs on the keeper's thread, so the caller needs no runtime.
    fn within<'a, T: 'a>(&'a self, timeout: Duration, reply: SessionFuture<'a, T>) -> SessionFuture<'a, T> {
        let _context = self.runtime.enter();
        time::timeout(timeout, reply)
            .unwrap_or_else(move |_| Err(StepError::no_answer(self.config.servers(), timeout)))
            .boxed()
    }

    /// Sends a step to the contender of this name and owner id. Returns `None` if there is no such contender.
    fn send<T: Send + 'static>(
        &self,
        target: &Target,
        owner: &Owner,
        step: impl FnOnce(ReplySender<T>) -> ContenderStep,
    ) -> Option<SessionFuture<'static, T>> {
        let (sender, reply) = oneshot::channel();
        let key = (target.name.clone(), owner.clone());
        lock(&self.contenders).get(&key)?.steps.send(step(sender)).ok()?;
        Some(reply_of(reply))
    }

    async fn acquire(&self, step: Acquire) -> Result<Acquired, StepError> {
        // These stores stop a late request with `Session::settle` instead of a use-by.
        let request = step.requests.acquiring(self.now(), UseBy::Never)?;

        let result = match &step.from {
            Some(from) if step.owner.is_detached() => Box::pin(self.keep_detached(&step, from)).await,
            _ => self.contend(&step).await,
        };

        // An error is *final* if the request cannot still run later: the server has replied, or the request certainly
        // had no effect. After any other error, `request` is only dropped, so it counts as unanswered.
        match &result {
            Ok(_) => request.answered(),
            Err(error) if error.is_final() => request.ended_with_error(error.effect),
            Err(_) => {}
        }
        result
    }

    /// Sends an acquire to the contender of its owner id, and starts that task if necessary.
    fn contend(&self, step: &Acquire) -> SessionFuture<'static, Acquired> {
        let (sender, reply) = oneshot::channel();
        let key = (step.target.name.clone(), step.owner.clone());
        let mut contenders = lock(&self.contenders);
        let contender = contenders.entry(key).or_insert_with(|| self.start_contender(step));
        drop(contender.steps.send(ContenderStep::Acquire(sender)));
        reply_of(reply)
    }

    fn start_contender(&self, step: &Acquire) -> ContenderHandle {
        let (steps, receiver) = mpsc::unbounded_channel();
        let lease_end = Arc::<LeaseEnd>::default();
        let contender = contender::run(self.shared(), step.clone(), Arc::clone(&lease_end), receiver);
        task::spawn(&self.runtime, contender);
        ContenderHandle { steps, lease_end }
    }

    /// Renews one hold.
    ///
    /// The servers know only the timeout of the session, whose heartbeats keep all its entries alive. The lease of a
    /// single hold is enforced by its contender, which removes the entries at `lease_end`.
    async fn renew(&self, step: Renew, timeout: Duration) -> Result<Renewed, StepError> {
        let lease = step.ttl.minimum();
        if step.kind == RenewalKind::Scheduled {
            let key = (step.target.name.clone(), step.owner);
            let until = self.now().plus(lease);
            return Ok(match lock(&self.contenders).get(&key) {
                Some(contender) => contender.lease_end.raise(until),
                None => Renewed::Gone,
            });
        }

        match self.send(&step.target, &step.owner, |reply| ContenderStep::Renew(lease, reply)) {
            Some(reply) => self.within(timeout, reply).await,
            None => Ok(Renewed::Gone),
        }
    }

    fn release(&self, step: Release) -> SessionFuture<'static, Released> {
        if let Some(reply) = self.send(&step.target, &step.owner, ContenderStep::Release) {
            return reply;
        }

        // No local contender has this owner id. The user may be releasing another process's hold by its owner id, so
        // look for the entries on the servers.
        self.start(async move |engine| {
            let was_held = engine.force_release(&step.target, Some(&step.owner)).await?;
            // The 0 is the number of subscribers that got the release's signal, which these stores do not report.
            // `None` means that there was no hold.
            Ok(Released::of(was_held.then_some(0)))
        })
    }

    /// Performs one step.
    ///
    /// On Redis, revoking an owner id can take several releases, because a delayed acquire may arrive after the first.
    /// Here one answered release is enough. Before the contender releases, it waits for its earlier requests, or makes
    /// the servers refuse them.
    async fn answer(&self, step: Step, timeout: Duration) -> Result<Answer, StepError> {
        let sent = self.now();
        let reply = match step {
            Step::Renew(holds) => {
                let replies = holds.into_iter().map(|hold| self.renew(hold, timeout));
                return Ok(Answer::new(Reply::Renewed(join_all(replies).await), sent));
            }
            Step::Acquire(step) => {
                let acquired = self.within(timeout, self.acquire(step).boxed()).await?;
                return Ok(Answer::new(Reply::Acquired(acquired), sent));
            }
            // The keeper has closed, and all entries have ended with their sessions. The release must not fail, because
            // the service would then warn that the hold lasts until its lease expires.
            Step::Release(_) if self.closed.initialized() => async { Ok(Reply::released(Released::NotThere)) }.boxed(),
            Step::Release(step) => self.release(step).map_ok(Reply::released).boxed(),
            Step::ReturnTicket(step) => return Err(StepError::not_offered(&step.target)),
            // A forced release of a job deletes its mark.
            Step::ForceRelease(step) if step.0.spec == &JOB => {
                self.start(async move |engine| engine.clear_mark(&step.0.name).await.map(Reply::ForceReleased))
            }
            Step::ForceRelease(step) => {
                self.start(async move |engine| engine.force_release(&step.0, None).await.map(Reply::ForceReleased))
            }
            Step::Inspect(step) => {
                self.start(async move |engine| Ok(Reply::Inspected(engine.inspect(&step.name).await?.into())))
            }
            Step::Operate(step) if step.target.spec == &JOB => {
                self.start(async move |engine| engine.operate_on_mark(&step).await.map(Reply::Operated))
            }
            Step::Operate(step) => self.operate(step).map_ok(Reply::Operated).boxed(),
        };
        let reply = self.within(timeout, reply).await?;

        // Update `last_reply` only if this reply shows that the store is working:
        //
        // - An operation or a forced release does.
        // - A release does not, because a contender may complete a step without any request. The contender calls
        //   `note_reply` itself when it gets a reply.
        // - An inspection does not, because a store that cannot commit may still serve reads.
        if matches!(reply, Reply::Operated(_) | Reply::ForceReleased(_)) {
            self.note_reply();
        }
        Ok(Answer::new(reply, sent))
    }

    /// Signals each change of the channel's name, until the task is aborted.
    async fn watch_name(this: Option<Arc<Self>>, channel: Arc<Channel>) {
        let (Some(this), Ok(name)) = (this, Name::new(channel.name())) else {
            return;
        };

        let mut last_phase = None;
        loop {
            let changed = async {
                let access = this.start(async |engine| engine.access().await).await?;
                // This read may miss the latest writes of other clients, because the watch then reports them.
                let seen = access
                    .look(std::slice::from_ref(&name), Freshness::MayLag)
                    .await?
                    .remove(0);
                this.note_reply();

                // Mark the subscription as in effect (*live*), and wake the subscribers. They then read the name, and
                // see a state at least as new as `seen`. The watch reports any change after `seen`, so they miss none.
                channel.set_live(true);

                // Each arrival at a barrier would otherwise make all earlier participants ask again.
                let phase = RoundPhase::of(&seen);
                if phase.is_none() || phase != last_phase {
                    channel.signal();
                }
                last_phase = phase;
                Arc::clone(&access.names).watch_name(&seen).await
            };
            if changed.await.is_err() {
                channel.set_live(false);
                sleep(MIN_POLL_PAUSE).await;
            }
        }
    }
}

/// Waits for the reply of a background task. Fails if the task has ended without replying.
pub(super) fn reply_of<T: Send + 'static>(reply: oneshot::Receiver<Result<T, StepError>>) -> SessionFuture<'static, T> {
    reply.unwrap_or_else(|_| Err(keeper_ended())).boxed()
}

impl Engine for SessionEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    fn ready(&self) -> BoxFuture<'_, Result<(), Error>> {
        let reached = self.start(async |engine| engine.access().await.map(drop));
        reached.map_err(|error| error.into_nameless_error("connecting")).boxed()
    }

    fn prepare(&self, lease: Duration) -> Option<SessionFuture<'static, ()>> {
        if !self.expects_opening(lease) {
            return None;
        }
        Some(self.start(async move |engine| engine.session(lease).await.map(drop)))
    }

    fn perform(&self, _: StepOrigin, step: Step, timeout: Duration) -> StepFuture<'_> {
        self.answer(step, timeout).boxed()
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a Pattern, timeout: Duration) -> Listing<'a> {
        let prefix = pattern.literal_start().to_owned();
        let page = self.start(async move |engine| {
            let (mut names, next) = engine.access().await?.list(&prefix, cursor).await?;

            // A job's mark is stored as a name of its own: the job's name plus a suffix. List it under the job's name.
            for name in &mut names {
                name.truncate(name.trim_end_matches(MARK_SUFFIX).len());
            }

            // Hide the reserved names, under which keepers store their process records and receipts.
            names.retain(|name| check_unreserved(name).is_ok());
            Ok((names, next))
        });
        self.within(timeout, page)
    }

    fn peek<'a>(&'a self, _: StepOrigin, freshness: Freshness, names: &'a [Name], timeout: Duration) -> Peeks<'a> {
        peek_in_batches(names, PEEK_BATCH, move |batch| {
            let batch = batch.to_vec();
            let read = self.start(async move |engine| engine.access().await?.look(&batch, freshness).await);
            (self.within(timeout, read)).map_ok(|snapshots| snapshots.iter().map(inspect::occupied).collect())
        })
    }

    fn processes(&self, request: ProcessRequest, timeout: Duration) -> ProcessFuture<'_> {
        let list = match request {
            // Each session stores the process record by itself.
            ProcessRequest::Write(_) => return Box::pin(async { Ok(ProcessList::default()) }),
            ProcessRequest::Read(id) => {
                self.start(async move |engine| inspect::read_process(&*engine.access().await?, id).await)
            }
            // These stores cannot list their connections.
            ProcessRequest::ListConnected => self.start(async move |engine| {
                Ok(ProcessList {
                    session_ages: engine.access().await?.session_ages().await?,
                    ..ProcessList::default()
                })
            }),
        };
        self.within(timeout, list)
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        match topic {
            Topic::Change { waiter: Some(owner) } => {
                let subscription = self.waiter_signals.subscribe(owner.as_str());
                // A local contender sends these signals, so the subscription is in effect (*live*) at once.
                subscription.channel().set_live(true);
                subscription
            }
            Topic::Change { waiter: None } => self.name_signals.subscribe(target.name.as_str()),
            // This engine has no remote hand-offs, so nothing ever signals this channel.
            Topic::Handoff { process } => self.waiter_signals.subscribe(process),
        }
    }

    fn support(&self, target: &Target) -> Support {
        let spec = target.spec;
        let unsupported = match spec.kind {
            _ if spec.layout == Layout::Plain => Some("the plain layout is a format of Redis; leave the layout unset"),
            ObjectKind::RedissonFencedMutex => {
                Some("it shares tokens with Redisson; use an ordinary mutex, which has tokens too")
            }
            ObjectKind::CountingSemaphore => {
                Some("its permits belong to no session; use a semaphore with leased permits")
            }
            _ => None,
        };

        Support {
            unsupported,
            server_queue: ServerQueue::Session,
            // The services renew several holds in one step only if their `renewal_group` is the same. A Redis cluster
            // uses that to keep its shards apart. This engine can renew any holds together, so all get the same number.
            renewal_group: 0,
        }
    }

    fn check_transfer(&self, _: &Acquire) -> Result<(), Error> {
        let moves_entries = self.ensemble.max_waiting_timeout().is_some();
        moves_entries.ok_or_else(|| {
            Error::unsupported_transfer("ZooKeeper cannot move a lock to another session; keep the guard instead")
        })
    }

    fn last_reply(&self) -> Option<Moment> {
        // On ZooKeeper, one call of the engine to the store, such as a commit, can take several round trips, and
        // `self.last_reply` changes only after the last. A slow server would look unreachable meanwhile. So the
        // connection probes the server during a slow call, and `last_progress` is the time of the latest reply to such
        // a probe.
        Some(self.last_reply.get()).max(self.ensemble.last_progress())
    }

    fn close(&self) -> Option<BoxFuture<'static, ()>> {
        let engine = self.shared();
        Some(Box::pin(async move { engine.end_sessions().await }))
    }

    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        Some(self.lost_sessions.subscribe())
    }

    fn round_trips(&self) -> u64 {
        self.ensemble.round_trips()
    }
}
