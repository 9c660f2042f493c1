//! Connections that carry one request at a time, as for `WATCH` on Redis and for HTTP on Kubernetes.
//!
//! Such a connection is closed if its request gets no reply. If each caller then opened its own, a silent server would
//! get a connection for each request. So the attempts to connect begin one after another, and callers meanwhile take
//! any connection that becomes idle.

use std::future::ready;
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::pace::{AttemptSuccess, ConnectAttempt, ConnectPace, ConnectUrgency};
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
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    pub(crate) fn clear(&self) {
        lock(&self.connections).clear();
    }

    /// Returns a task that closes all but the last used connection every ten seconds, until this value is dropped.
    ///
    /// A fleet would otherwise keep the connections of its largest burst, and could use up those of the server.
    #[cfg(feature = "redis")]
    pub(crate) fn keep_shrinking(self: &Arc<Self>) -> impl Future<Output = ()> + use<C> {
        const INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

        let this = Arc::downgrade(self);
        async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let Some(this) = this.upgrade() else { return };

                let mut connections = lock(&this.connections);
                let surplus = connections.len().saturating_sub(1);
                connections.drain(..surplus);
            }
        }
    }

    /// Waits for an idle connection, and meanwhile starts `open` on `runtime` whenever the `pace` allows it.
    ///
    /// It fails as soon as an attempt of any caller fails. An attempt outlives this future, and its connection then
    /// serves a later caller. So `open` needs a timeout.
    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
    pub(crate) async fn take_or_open(
        self: &Arc<Self>,
        pace: &Arc<ConnectPace>,
        urgency: ConnectUrgency,
        runtime: &Handle,
        open: impl Fn() -> BoxFuture<'static, Result<C, StepError>>,
    ) -> Result<C, StepError> {
        let mut own_attempts = FuturesUnordered::new();
        let mut last_error = pace.last_error();
        loop {
            let added = self.added.notified();
            if let Some(connection) = self.take() {
                return Ok(connection);
            }

            let due = match pace.try_begin(urgency, None) {
                Ok(attempt) => {
                    own_attempts.push(self.start(attempt, runtime, open()));
                    Instant::now() + urgency.interval()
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
        attempt: ConnectAttempt,
        runtime: &Handle,
        opening: BoxFuture<'static, Result<C, StepError>>,
    ) -> oneshot::Receiver<C> {
        let (sender, receiver) = oneshot::channel();
        let this = Arc::clone(self);
        let connecting = async move {
            if let Err(unwanted) = sender.send(opening.await?) {
                this.put(unwanted);
            }
            Ok(AttemptSuccess::Connected)
        };

        task::spawn(runtime, attempt.run(connecting));
        receiver
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::time::{sleep, timeout};

    use super::*;

    impl Reusable for () {
        fn is_closed(&self) -> bool {
            false
        }
    }

    /// A pool on a server that takes a fixed time to accept each connection.
    struct SlowPool {
        idle: Arc<IdleConnections<()>>,
        pace: Arc<ConnectPace>,
        connect_time: Duration,
        created: Instant,
        /// The second in which each attempt began.
        attempts: Mutex<Vec<u64>>,
    }

    impl SlowPool {
        fn connecting_in(seconds: u64) -> Self {
            Self {
                idle: IdleConnections::new(4),
                pace: Arc::default(),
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
            let taking = self
                .idle
                .take_or_open(&self.pace, ConnectUrgency::Ordinary, &runtime, open);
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
            let calls = (0..10).map(|_| {
                pool.idle
                    .take_or_open(&pool.pace, ConnectUrgency::Ordinary, &runtime, refuse)
            });
            assert!(task::join_all(calls).await.iter().all(Result::is_err));
        }

        assert_eq!(lock(&pool.attempts).len(), 20);
        assert!(pool.created.elapsed() > Duration::from_secs(6));
    }

    #[cfg(feature = "redis")]
    #[test(paused)]
    async fn the_pool_shrinks_to_one_connection_every_ten_seconds() {
        let idle = IdleConnections::new(4);
        let shrinking = tokio::spawn(idle.keep_shrinking());
        sleep(Duration::from_secs(1)).await;

        for _ in 0..2 {
            for _ in 0..4 {
                idle.put(());
            }
            sleep(Duration::from_secs(8)).await;
            assert_eq!(lock(&idle.connections).len(), 4);
            sleep(Duration::from_secs(2)).await;
            assert_eq!(lock(&idle.connections).len(), 1);
        }

        drop(idle);
        timeout(Duration::from_secs(10), shrinking).await.unwrap().unwrap();
    }

    #[test(paused)]
    async fn a_connection_that_opens_too_late_serves_the_next_caller() {
        let pool = SlowPool::connecting_in(3);
        assert!(!pool.serves_within(2).await);
        assert!(pool.serves_within(2).await);
        assert_eq!(*lock(&pool.attempts), [0]);
    }
}
