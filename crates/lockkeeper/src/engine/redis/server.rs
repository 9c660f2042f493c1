use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::config::RedisConfig;
use super::endpoint::Endpoint;
use super::sentinel::{self, Sentinels};
use super::uptime::Uptime;
use crate::base::clock::{Clock, Moment};
use crate::engine::StepError;
use crate::error::Error;

/// One keeper of the state, as all connections to it share it: a server, or whichever of several is the master.
pub(super) struct Server {
    pub(super) config: RedisConfig,
    pub(super) clock: Arc<dyn Clock>,
    /// Since when it has been up, if its configuration asks to learn that.
    pub(super) uptime: Uptime,
    locator: Locator,
    round_trips: AtomicU64,
    /// When the first request without a reply was sent, in nanoseconds; 0 if the server replied to anything since.
    silent_since: AtomicU64,
    /// How often a server said that it is a replica.
    demotions: AtomicU64,
}

/// How to find out where the state is.
enum Locator {
    Fixed(Arc<Endpoint>),
    Sentinels(Arc<Sentinels>),
}

impl Server {
    pub(super) fn new(config: RedisConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let locator = match config.sentinels() {
            Some(sentinels) => Locator::Sentinels(Arc::new(Sentinels::new(&config, sentinels)?)),
            None => Locator::Fixed(Arc::new(Endpoint::new(config.clone(), false)?)),
        };
        Ok(Self {
            config,
            clock,
            uptime: Uptime::default(),
            locator,
            round_trips: AtomicU64::new(0),
            silent_since: AtomicU64::new(0),
            demotions: AtomicU64::new(0),
        })
    }

    /// Listens for moves, on the keeper's runtime.
    pub(super) fn watch(&self, keeper: &Handle) {
        if let Locator::Sentinels(sentinels) = &self.locator {
            sentinel::start(sentinels, keeper);
        }
    }

    /// Where the state is now.
    pub(super) async fn endpoint(&self) -> Result<Arc<Endpoint>, StepError> {
        match &self.locator {
            Locator::Fixed(endpoint) => Ok(Arc::clone(endpoint)),
            Locator::Sentinels(sentinels) => sentinels.endpoint().await,
        }
    }

    /// Counts how often the state has moved; `None` if it never does.
    pub(super) fn failovers(&self) -> Option<watch::Receiver<u64>> {
        match &self.locator {
            Locator::Fixed(_) => None,
            Locator::Sentinels(sentinels) => Some(sentinels.failovers()),
        }
    }

    /// Ends when the state moves from now on.
    pub(super) async fn moves(&self) {
        let moved = async { self.failovers()?.changed().await.ok() };
        if moved.await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    /// A server said that it is a replica: every connection to it is to be made anew, and may then lead to the master.
    pub(super) fn note_demotion(&self) {
        self.demotions.fetch_add(1, Ordering::Release);
    }

    pub(super) fn demotions(&self) -> u64 {
        self.demotions.load(Ordering::Acquire)
    }

    pub(super) fn note_reply(&self) {
        if self.silent_since.load(Ordering::Relaxed) != 0 {
            self.silent_since.store(0, Ordering::Relaxed);
        }
    }

    /// Notes a request without a reply for so long, and returns how long the server has been silent for all callers.
    pub(super) fn silence(&self, unanswered_for: Duration) -> Duration {
        let now = self.now().as_nanos();
        let unanswered_for = u64::try_from(unanswered_for.as_nanos()).unwrap_or(u64::MAX);
        let sent = now.saturating_sub(unanswered_for).max(1);
        let known = self
            .silent_since
            .compare_exchange(0, sent, Ordering::Relaxed, Ordering::Relaxed);
        let since = known.map_or_else(|earlier| earlier.min(sent), |_| sent);
        Duration::from_nanos(now.saturating_sub(since))
    }

    pub(super) fn count_request(&self) {
        self.round_trips.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}
