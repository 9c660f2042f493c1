//! Connections that carry one request at a time, as for `WAIT` on Redis and for HTTP on Kubernetes.
//!
//! Such a connection is closed if its request gets no reply. If each caller then opened its own, a silent server would
//! get a connection for each request. So the attempts to connect begin one after another, and callers meanwhile take
//! any connection that becomes idle.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::base::timeouts::Backoff;
use crate::base::{lock, task};
use crate::engine::StepError;

/// A connection that can wait for its next request.
pub(crate) trait Reusable: Send + 'static {
    /// Whether it is known to be broken.
    fn is_closed(&self) -> bool;
}

/// The open connections that no caller is using.
#[derive(Debug)]
pub(crate) struct IdleConnections<C> {
    connections: Mutex<Vec<C>>,
    limit: usize,
    added: Notify,
}

impl<C: Reusable> IdleConnections<C> {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            connections: Mutex::default(),
            limit,
            added: Notify::new(),
        })
    }

    /// Takes a connection. It may have broken without the client noticing.
    pub(crate) fn take(&self) -> Option<C> {
        let mut connections = lock(&self.connections);
        connections.retain(|connection| !connection.is_closed());
        connections.pop()
    }

    /// Adds a connection that has no request in flight.
    pub(crate) fn put(&self, connection: C) {
        let mut connections = lock(&self.connections);
        if connections.len() < self.limit && !connection.is_closed() {
            connections.push(connection);
            self.added.notify_waiters();
        }
    }

    /// Closes all of them.
    pub(crate) fn clear(&self) {
        lock(&self.connections).clear();
    }

    /// Waits for an idle connection, and meanwhile starts `open` on `runtime` whenever the `gate` allows it.
    ///
    /// It fails as soon as an attempt of any caller fails. An attempt outlives this future, and its connection then
    /// serves a later caller. So `open` needs a timeout.
    pub(crate) async fn take_or_open(
        self: &Arc<Self>,
        gate: &Arc<ConnectGate>,
        interval: Duration,
        runtime: &Handle,
        open: impl Fn() -> BoxFuture<'static, Result<C, StepError>>,
    ) -> Result<C, StepError> {
        let mut own_attempts = FuturesUnordered::new();
        let mut last_error = gate.last_error.subscribe();
        loop {
            let added = self.added.notified();
            if let Some(connection) = self.take() {
                return Ok(connection);
            }

            let due = match gate.try_begin(interval) {
                Ok(began) => {
                    own_attempts.push(self.start(gate, began, runtime, open()));
                    began + interval
                }
                Err(due) => due,
            };

            let mut opened = own_attempts.by_ref().filter_map(|ended| ready(ended.ok()));
            tokio::select! {
                biased;
                Some(connection) = opened.next() => return Ok(connection),
                _ = last_error.changed() => last_error.borrow().clone().map_or(Ok(()), Err)?,
                () = added => {}
                () = sleep_until(due) => {}
            }
        }
    }

    /// Starts an attempt. Its connection goes to the returned receiver, so that no other kind of request takes it.
    fn start(
        self: &Arc<Self>,
        gate: &Arc<ConnectGate>,
        began: Instant,
        runtime: &Handle,
        opening: BoxFuture<'static, Result<C, StepError>>,
    ) -> oneshot::Receiver<C> {
        let (sender, receiver) = oneshot::channel();
        let this = Arc::clone(self);
        let gate = Arc::clone(gate);
        let superseded = Arc::clone(&gate.connected).notified_owned();

        task::spawn(runtime, async move {
            let opened = tokio::select! {
                biased;
                opened = opening => opened,
                () = superseded => return,
            };
            match opened {
                Ok(connection) => {
                    if let Err(unwanted) = sender.send(connection) {
                        this.put(unwanted);
                    }
                    gate.note_success();
                }
                Err(error) => gate.note_failure(began, error),
            }
        });
        receiver
    }
}

/// Lets the attempts to connect for one kind of request begin one after another.
#[derive(Debug)]
pub(crate) struct ConnectGate {
    state: Mutex<GateState>,
    /// Gets a value at the end of each attempt, which wakes the callers.
    last_error: watch::Sender<Option<StepError>>,
    /// Cancels the other attempts when one succeeds.
    connected: Arc<Notify>,
}

#[derive(Debug)]
struct GateState {
    latest: LatestAttempt,
    backoff: Backoff,
}

#[derive(Debug, PartialEq, Eq)]
enum LatestAttempt {
    Succeeded,
    Running { began: Instant },
    Failed { at: Instant, backoff: Duration },
}

impl Default for ConnectGate {
    fn default() -> Self {
        Self {
            state: Mutex::new(GateState {
                latest: LatestAttempt::Succeeded,
                backoff: Backoff::new(),
            }),
            last_error: watch::Sender::new(None),
            connected: Arc::default(),
        }
    }
}

impl ConnectGate {
    /// Counts a new attempt as running, and returns its start. The error says when one may begin.
    fn try_begin(&self, interval: Duration) -> Result<Instant, Instant> {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let due = match state.latest {
            LatestAttempt::Succeeded => now,
            LatestAttempt::Running { began } => began + interval,
            // A short lease would run out during the whole backoff.
            LatestAttempt::Failed { at, backoff } => at + backoff.min(interval / 4),
        };
        if now < due {
            return Err(due);
        }

        state.latest = LatestAttempt::Running { began: now };
        Ok(now)
    }

    fn note_success(&self) {
        let mut state = lock(&self.state);
        state.latest = LatestAttempt::Succeeded;
        state.backoff.reset();
        self.connected.notify_waiters();
        self.last_error.send_replace(None);
    }

    /// Ignores the failure if a later attempt has begun, because that one may still succeed.
    fn note_failure(&self, began: Instant, error: StepError) {
        let mut state = lock(&self.state);
        if state.latest == (LatestAttempt::Running { began }) {
            state.latest = LatestAttempt::Failed {
                at: Instant::now(),
                backoff: state.backoff.next(),
            };
            self.last_error.send_replace(Some(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::base::timeouts::CONNECT_INTERVAL;

    impl Reusable for () {
        fn is_closed(&self) -> bool {
            false
        }
    }

    /// A pool on a server that takes a fixed time to accept each connection.
    struct SlowPool {
        idle: Arc<IdleConnections<()>>,
        gate: Arc<ConnectGate>,
        connect_time: Duration,
        created: Instant,
        /// The second in which each attempt began.
        attempts: Mutex<Vec<u64>>,
    }

    impl SlowPool {
        fn connecting_in(seconds: u64) -> Self {
            Self {
                idle: IdleConnections::new(4),
                gate: Arc::default(),
                connect_time: Duration::from_secs(seconds),
                created: Instant::now(),
                attempts: Mutex::default(),
            }
        }

        async fn serves_within(&self, seconds: u64) -> bool {
            let open = || {
                lock(&self.attempts).push(self.created.elapsed().as_secs());
                sleep(self.connect_time).map(Ok).boxed()
            };
            let runtime = Handle::current();
            let taking = self.idle.take_or_open(&self.gate, CONNECT_INTERVAL, &runtime, open);
            timeout(Duration::from_secs(seconds), taking).await.is_ok()
        }
    }

    #[test(paused)]
    async fn a_hundred_callers_begin_one_attempt_in_each_interval() {
        let pool = SlowPool::connecting_in(60);
        task::join_all((0..100).map(|_| pool.serves_within(12))).await;
        assert_eq!(*lock(&pool.attempts), [0, 5, 10]);
    }

    #[test(paused)]
    async fn each_attempt_begins_when_the_previous_one_ends() {
        let pool = SlowPool::connecting_in(1);
        let served = task::join_all((0..3).map(|_| pool.serves_within(4))).await;
        assert_eq!(served, [true; 3]);
        assert_eq!(*lock(&pool.attempts), [0, 1, 2]);
    }

    #[test(paused)]
    async fn a_success_cancels_the_other_attempts() {
        let pool = SlowPool::connecting_in(7);
        assert!(pool.serves_within(8).await);
        assert_eq!(*lock(&pool.attempts), [0, 5]);

        sleep(pool.connect_time).await;
        assert_eq!(pool.idle.take(), None);
    }

    #[test(paused)]
    async fn callers_share_a_failure_and_then_back_off() {
        let pool = SlowPool::connecting_in(0);
        let refuse = || {
            lock(&pool.attempts).push(pool.created.elapsed().as_secs());
            ready(Err(StepError::not_sent("refused"))).boxed()
        };
        let runtime = Handle::current();

        for _ in 0..20 {
            let calls = (0..10).map(|_| pool.idle.take_or_open(&pool.gate, CONNECT_INTERVAL, &runtime, refuse));
            assert!(task::join_all(calls).await.iter().all(Result::is_err));
        }

        assert_eq!(lock(&pool.attempts).len(), 20);
        assert!(pool.created.elapsed() > Duration::from_secs(6));
    }

    #[test(paused)]
    async fn a_connection_that_opens_too_late_serves_the_next_caller() {
        let pool = SlowPool::connecting_in(3);
        assert!(!pool.serves_within(2).await);
        assert!(pool.serves_within(2).await);
        assert_eq!(*lock(&pool.attempts), [0]);
    }
}
