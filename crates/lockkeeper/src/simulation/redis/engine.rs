//! The `Engine` through which a keeper talks to one simulated Redis server.
//!
//! It takes the place of the real engine in `backend/redis/`, and sends each step over the simulated network. It also
//! implements `NodeEngine`, so the real quorum engine can run on several of these engines.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::server::{EPOCH, ModelServer, micros};
use super::steps::{describe, detach};
use super::{ModelOptions, RedisDefect};
use crate::backend::quorum::NodeEngine;
use crate::backend::recipes::keys::name_of;
use crate::backend::recipes::mutex::native;
use crate::backend::redis::master::run::{ReportedRun, ServerRun};
use crate::base::clock::{Clock, Moment};
use crate::base::lock;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::base::process::ProcessId;
use crate::base::watch;
use crate::engine::{
    Answer, Cursor, Engine, Freshness, Listing, Occupied, PEEK_BATCH, Peeks, ProcessFuture, ProcessRequest, Release,
    Released, Reply, SignalTable, Step, StepError, StepFuture, StepOrigin, Subscription, Target, Topic, UseBy,
    peek_in_batches,
};
use crate::simulation::network::{Call, CallKind, Link, connection_reset};

pub(super) struct ModelEngine {
    link: Link,
    server: ModelServer,
    clock: Arc<dyn Clock>,
    process: ProcessId,
    options: ModelOptions,
    signals: Arc<SignalTable>,
    failovers: watch::Receiver<u64>,
    disconnections: Arc<Notify>,
    run: Mutex<Option<ServerRun>>,
    /// The server's run (its number of restarts) when the engine last connected.
    ///
    /// Only a keeper with a quarantine must notice restarts, so only such a keeper connects again after one.
    connected_to: Mutex<Option<u64>>,
    round_trips: AtomicU64,
}

impl ModelEngine {
    pub(super) fn new(
        link: &Link,
        server: &ModelServer,
        clock: &Arc<dyn Clock>,
        process: ProcessId,
        options: ModelOptions,
        signals: Arc<SignalTable>,
    ) -> Self {
        let disconnections = Arc::default();
        Self {
            link: link.clone(),
            server: server.clone(),
            clock: Arc::clone(clock),
            process,
            options,
            signals,
            failovers: server.add_client(process, link, Arc::clone(&disconnections)),
            disconnections,
            run: Mutex::default(),
            connected_to: Mutex::new(None),
            round_trips: AtomicU64::new(0),
        }
    }

    fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    fn new_call(&self, kind: CallKind) -> Call {
        Call::new(kind, self.server.node())
    }

    /// Sends a request. A restart of the server resets the connection that carries it.
    fn send<T: Send + 'static>(
        &self,
        call: Call,
        timeout: Duration,
        mut serve: impl FnMut(&ModelServer) -> Result<T, StepError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StepError>> {
        let server = self.server.clone();
        let run = server.run();
        self.link.call(call, timeout, move || {
            if server.run() != run {
                return Err(connection_reset(server.node()));
            }
            serve(&server)
        })
    }

    /// Opens a connection. With a quarantine, the engine also notes the server's uptime.
    ///
    /// Connecting changes nothing on the server, so an error is reported as having had no effect.
    async fn connect(&self, timeout: Duration) -> Result<(), StepError> {
        let call = self.new_call(CallKind::Connect);
        let reply = self
            .send(call, timeout, |server| Ok((server.run(), server.info())))
            .await;
        let (run, info) = reply.map_err(|error| StepError::none(error.cause))?;

        if self.options.quarantine.is_some() {
            let info = ::redis::Value::BulkString(info.into_bytes());
            let mut known = lock(&self.run);
            *known = ReportedRun::parse([&info; 3]).map(|found| ServerRun::after(known.take(), found, self.now()));
        }
        *lock(&self.connected_to) = Some(run);
        Ok(())
    }

    /// Connects again after a restart, if the engine tracks restarts. Returns what is left of `timeout`.
    async fn stay_connected(&self, timeout: Duration) -> Result<Duration, StepError> {
        let began = Instant::now();
        while self.options.quarantine.is_some() && *lock(&self.connected_to) != Some(self.server.run()) {
            self.connect(timeout.saturating_sub(began.elapsed())).await?;
        }
        Ok(timeout.saturating_sub(began.elapsed()))
    }

    /// Releases a mutex with plain commands instead of a script, as the real engine does in Redisson's layout.
    ///
    /// If the replies show waiters, a second request serves them. Returns `None` if the commands ended no hold, and the
    /// caller then runs the general release.
    async fn release_natively(&self, release: &Release, until: Instant) -> Result<Option<Answer>, StepError> {
        let sent = self.now();
        let call = describe(&release.clone().into(), self.server.node());
        let left = || until.saturating_duration_since(Instant::now());

        let step = release.clone();
        let end = move |server: &ModelServer| Ok(server.with_store(|store| native::release(store, &step)));
        self.round_trips.fetch_add(1, Ordering::Relaxed);
        let Some(replies) = self.send(call.clone(), left(), end).await? else {
            return Ok(None);
        };

        let mut receivers = replies.receivers;
        if replies.shows_waiters {
            let target = Arc::clone(&release.target);
            let serve =
                move |server: &ModelServer| Ok(server.with_store(|store| native::serve_waiters(store, &target)));
            self.round_trips.fetch_add(1, Ordering::Relaxed);
            let served = self.send(call, left(), serve).await;
            receivers = served
                .map_err(|error| StepError::possible(error.cause))?
                .unwrap_or(receivers);
        }

        Ok(Some(Answer::new(Reply::released(Released::Freed { receivers }), sent)))
    }

    async fn perform_step(&self, mut step: Step, timeout: Duration) -> Result<Answer, StepError> {
        let mut timeout = self.stay_connected(timeout).await?;
        if let Step::Release(release) = &step
            && native::is_native(release)
        {
            let until = Instant::now() + timeout;
            if let Some(answer) = self.release_natively(release, until).await? {
                return Ok(answer);
            }
            timeout = until.saturating_duration_since(Instant::now());
        }

        let sent = self.now();
        let use_by = self.link.network().now().saturating_add(timeout);
        let trackers = detach(&mut step);

        // The use-by as a time on the server's clock. A quorum compares it with the timestamps in the server's replies.
        let last = micros(EPOCH.saturating_add(use_by));
        let in_flight = match &step {
            Step::Acquire(_) => vec![trackers[0].acquiring(sent, UseBy::At(last))?],
            _ => trackers
                .iter()
                .map(|tracker| tracker.sending_until(sent, last))
                .collect(),
        };

        let release = match &step {
            Step::Release(release) => Some(release.clone()),
            _ => None,
        };
        let call = describe(&step, self.server.node());
        let use_by = trackers.first().map(|_| use_by);
        self.round_trips.fetch_add(1, Ordering::Relaxed);
        let result = self.send(call, timeout, move |server| server.serve(step.clone(), use_by));
        let result = result.await;

        for request in in_flight {
            match &result {
                Ok(_) => request.answered(),
                Err(error) if error.is_final() => request.ended_with_error(error.effect),
                Err(_) => {}
            }
        }

        let mut served = result?;
        if let (Some(release), Reply::Released(reply)) = (release, &mut served.reply) {
            reply.finality = release.finality_at(Some(micros(EPOCH + served.at)));
        }

        let counts_from_the_answer = self.server.has(RedisDefect::CountsFromTheAnswer);
        let sent = if counts_from_the_answer { self.now() } else { sent };
        Ok(Answer::new(served.reply, sent).ran_at(served.server_time))
    }
}

impl Engine for ModelEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    fn perform(&self, _origin: StepOrigin, step: Step, timeout: Duration) -> StepFuture<'_> {
        Box::pin(self.perform_step(step, timeout))
    }

    /// Returns all names in one page, whether they match the pattern or not.
    fn list<'a>(&'a self, _cursor: Cursor, _pattern: &'a Pattern, timeout: Duration) -> Listing<'a> {
        self.round_trips.fetch_add(1, Ordering::Relaxed);
        self.send(self.new_call(CallKind::List), timeout, |server| {
            let keys = server.keys();
            let names = keys.iter().filter_map(|key| name_of(key)).map(str::to_owned);
            Ok((names.collect(), None))
        })
    }

    fn peek<'a>(&'a self, _origin: StepOrigin, _: Freshness, names: &'a [Name], timeout: Duration) -> Peeks<'a> {
        peek_in_batches(names, PEEK_BATCH, move |batch| {
            let call = Call {
                names: batch.iter().map(|name| name.as_str().to_owned()).collect(),
                ..self.new_call(CallKind::Peek)
            };
            let batch = batch.to_vec();

            self.round_trips.fetch_add(1, Ordering::Relaxed);
            self.send(call, timeout, move |server| {
                Ok(server.with_store(|store| {
                    let keys = batch.iter().map(Name::stored);
                    let found = keys.map(|key| store.get(key).is_some().then(|| Occupied::until(store.ttl(key))));
                    found.collect()
                }))
            })
        })
    }

    fn processes(&self, request: ProcessRequest, timeout: Duration) -> ProcessFuture<'_> {
        let detail = match request {
            ProcessRequest::Write(_) => "record",
            ProcessRequest::Read(_) => "read",
            ProcessRequest::ListConnected => "list",
        };
        let call = Call {
            detail: detail.to_owned(),
            ..self.new_call(CallKind::Process)
        };

        let sender = self.process;
        Box::pin(async move {
            let listed = self.send(call, timeout, move |server| Ok(server.processes(sender, request)));
            listed.await
        })
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.listen(&target.channel_of(topic))
    }

    fn shard_of(&self, name: &Name) -> u64 {
        (self.options.shard_of)(name.as_str())
    }

    fn failovers(&self) -> Option<watch::Receiver<u64>> {
        self.options.has_sentinels.then(|| self.failovers.clone())
    }

    fn disconnections(&self) -> Option<&Notify> {
        Some(&self.disconnections)
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

impl NodeEngine for ModelEngine {
    fn reach(&self) -> BoxFuture<'_, Result<(), StepError>> {
        Box::pin(self.connect(self.options.response_timeout))
    }

    fn run(&self, _origin: StepOrigin, until: Instant) -> BoxFuture<'_, Result<Option<ServerRun>, StepError>> {
        Box::pin(async move {
            let timeout = until.saturating_duration_since(Instant::now());
            self.stay_connected(timeout).await?;
            self.known_run()
        })
    }

    fn known_run(&self) -> Result<Option<ServerRun>, StepError> {
        Ok(lock(&self.run).clone())
    }

    fn listen(&self, channel: &str) -> Subscription {
        self.signals.subscribe(channel)
    }
}

impl fmt::Debug for ModelEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ModelEngine").field(&self.server.node()).finish()
    }
}
