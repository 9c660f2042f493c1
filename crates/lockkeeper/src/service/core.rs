use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::cleanup::Pending;
use super::executor::Executor;
use super::in_flight::InFlightReleases;
use super::meters::Meters;
use super::registry::Registry;
use super::renewal::Renewal;
use super::wait_queue::WaitQueue;
use crate::base::clock::{Clock, Moment};
use crate::base::name::Name;
use crate::base::owner::OwnerSource;
use crate::engine::{Engine, MULTI_MUTEX, ObjectSpec, Target};
use crate::error::Error;

/// What all handles of one keeper share.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) owners: OwnerSource,
    pub(crate) settings: Settings,
    pub(crate) meters: Arc<Meters>,
    pub(crate) renewal: Arc<Renewal>,
    pub(crate) pending: Arc<Pending>,
    pub(crate) releases: Arc<InFlightReleases>,
    /// Who waits at a barrier, and leaves it when the keeper closes.
    pub(crate) barrier_waits: Arc<Pending>,
    pub(crate) executor: Executor,
    pub(crate) queues: Registry<WaitQueue>,
    closed: AtomicBool,
    /// Told when the keeper closes.
    closing: Notify,
}

/// The limits of a keeper.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// How long one request may take until its outcome counts as unknown.
    pub(crate) response_limit: Duration,
    /// How long a waiting call without a limit of its own puts up with an unreachable server.
    pub(crate) unreachable_after: Duration,
    pub(crate) turn: HandoffBudget,
    /// How long a grant lies ready for a caller that nobody polls.
    pub(crate) pickup_timeout: Duration,
    /// How long a fair mutex keeps the place of a waiter that is not heard of.
    pub(crate) fair_grace: Duration,
    /// How long this process leaves a contended lock to others after its turn.
    pub(crate) yield_time: Duration,
    /// The longest sleep of a waiter that can rely on its subscription.
    pub(crate) recheck: Duration,
    /// The longest sleep of a waiter that cannot.
    pub(crate) recheck_unsubscribed: Duration,
    /// The longest sleep in the plain layout, whose peers send no signal.
    pub(crate) recheck_plain: Duration,
}

/// How long one process may keep a lock among its own callers while others may be waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandoffBudget {
    pub(crate) count: u32,
    pub(crate) time: Duration,
}

impl HandoffBudget {
    /// The tokens to set aside for a turn: never more than its microseconds, else tokens would outrun the time floor.
    pub(crate) fn block(&self) -> u32 {
        let microseconds = u32::try_from(self.time.as_micros()).unwrap_or(u32::MAX);
        self.count.min(microseconds).max(1)
    }
}

impl Default for HandoffBudget {
    /// Short against the time for which a process gives way after its turn, so that a few processes take turns in a ring.
    fn default() -> Self {
        Self {
            count: 4_000,
            time: Duration::from_micros(1_500),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            response_limit: Duration::from_secs(2),
            unreachable_after: Duration::from_secs(10),
            turn: HandoffBudget::default(),
            pickup_timeout: Duration::from_secs(1),
            fair_grace: Duration::from_secs(5),
            yield_time: Duration::from_millis(5),
            recheck: Duration::from_secs(30),
            recheck_unsubscribed: Duration::from_secs(1),
            recheck_plain: Duration::from_millis(100),
        }
    }
}

impl Core {
    pub(crate) fn new(engine: Arc<dyn Engine>, executor: Executor, settings: Settings) -> Arc<Self> {
        let meters = Arc::new(Meters::new());
        Arc::new(Self {
            renewal: Renewal::new(Arc::clone(&engine), Arc::clone(&meters), settings.response_limit),
            owners: OwnerSource::new(),
            settings,
            meters,
            pending: Arc::default(),
            releases: Arc::default(),
            barrier_waits: Arc::default(),
            executor,
            queues: Registry::default(),
            closed: AtomicBool::new(false),
            closing: Notify::new(),
            engine,
        })
    }

    /// The present moment, with everything settled that was due by then.
    pub(crate) fn now(&self) -> Moment {
        self.engine.settle()
    }

    pub(crate) fn clock_now(&self) -> Moment {
        let clock: &dyn Clock = &**self.engine.clock();
        Moment::of(clock)
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        if self.closed.load(Ordering::Acquire) {
            Err(Error::Closed)
        } else {
            Ok(())
        }
    }

    /// Whether the keeper is open, and its engine can keep such an object.
    pub(crate) fn check(&self, target: &Target) -> Result<(), Error> {
        self.check_open()?;
        let kind = target.spec.kind;
        self.engine
            .supports(target.spec)
            .map_err(|because| Error::Unsupported { kind, because })
    }

    pub(crate) fn mark_closed(&self) {
        self.closed.store(true, Ordering::Release);
        self.closing.notify_waiters();
    }

    /// Ends when the keeper closes.
    pub(crate) async fn closes(&self) {
        let mut told = std::pin::pin!(self.closing.notified());
        told.as_mut().enable();
        if self.check_open().is_ok() {
            told.await;
        }
    }

    /// The queue in which the callers of this process wait for an object.
    pub(crate) fn queue(self: &Arc<Self>, kind: &'static ObjectSpec, name: Name) -> Arc<WaitQueue> {
        let text = Arc::clone(name.text());
        self.queues.get_or_make(kind, &text, || {
            WaitQueue::new(Arc::clone(self), Arc::new(Target::new(kind, name)), 0)
        })
    }

    /// The queue for a set of names.
    pub(crate) fn queue_of_all(self: &Arc<Self>, names: BTreeSet<Name>) -> Arc<WaitQueue> {
        let names = Vec::from_iter(names);
        let together = Name::joined(&names);
        let text = Arc::clone(together.text());
        self.queues.get_or_make(&MULTI_MUTEX, &text, || {
            WaitQueue::new(
                Arc::clone(self),
                Arc::new(Target::of_members(&MULTI_MUTEX, together, names)),
                0,
            )
        })
    }

    /// A queue for one caller, beside the others of the same object.
    pub(super) fn separate_queue(self: &Arc<Self>, target: &Arc<Target>) -> Arc<WaitQueue> {
        self.queues
            .make(|serial| WaitQueue::new(Arc::clone(self), Arc::clone(target), serial))
    }
}
