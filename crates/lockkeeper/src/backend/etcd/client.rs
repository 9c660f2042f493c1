//! The etcd client: sends requests to one member of the cluster, and switches to another if that member fails.
//!
//! A slow reply may mean that the whole cluster is overloaded, and then switching would not help. It may also mean that
//! this member is frozen or cut off from the others. To tell the two apart, the client runs a *search*:
//!
//! 1. It sends the current member a *probe*: a small read that succeeds only if the member can reach a majority.
//! 2. If the probe fails or is slow too, the client also opens new connections.
//! 3. It switches only if one of those responds before the probe does.
//!
//! Step 2 waits for the client's [`ConnectPace`]. Otherwise the handshakes of a fleet would keep the cluster slow.
//!
//! A connection that the client gives up is *retired*, which fails all its requests and watches.
//!
//! All sessions of a keeper share one client.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::connection::{AuthToken, MemberConnection};
use super::feed_table::Feeds;
use super::keys::KeyRoot;
use super::messages::{RequestOp, Rpc, TxnResponse};
use super::slots::SlotTable;
use super::status::is_member_fault;
use crate::backend::request_on;
use crate::backend::session::ReplySender;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::grouping::Grouping;
use crate::backend::session::store::SessionFuture;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::lock;
use crate::base::timeouts::{NO_REPLY_AFTER, ReplyPace, connect_interval, hedge_delay};
use crate::connect::{AttemptSuccess, ConnectAttempt, ConnectPace, ConnectUrgency, HostSearch, Race, SilentConnection};
use crate::engine::{Cause, StepError};
use crate::error::Effect;

/// The most requests in flight. Further ones wait in the client, so that a burst neither floods the member nor makes
/// its own requests time out.
const MAX_IN_FLIGHT: usize = 64;

/// The current connection, while its probe is overdue. Each search reports a late reply, so none are counted.
const SILENT: SilentConnection = SilentConnection { replies: 0 };

/// A connection to the cluster that follows failovers. Other files of this folder add methods to it.
#[derive(Debug)]
pub(super) struct EtcdClient {
    pub(super) config: Arc<SessionConfig>,
    /// The start of all keys, from the URL's path.
    pub(super) root: KeyRoot,
    pub(super) round_trips: AtomicU64,
    pub(super) this: Weak<Self>,
    /// The writes that wait to be sent. Several of them are sent as one transaction, a *group* (`group.rs`).
    pub(super) grouping: Mutex<Grouping<QueuedWrite>>,
    /// The running watches.
    pub(super) feeds: Arc<Feeds>,
    /// The keys for new entries, and which of them are in use.
    pub(super) slots: SlotTable,
    timeouts: Mutex<TimeoutRange>,
    /// How long recent requests took. On a slow cluster, the reply timeout grows with this time.
    reply_pace: ReplyPace,
    /// How long the last attempt to connect took. After a slow attempt, the next one gets a longer timeout.
    connect_time: ReplyPace,
    connect_pace: Arc<ConnectPace>,
    in_flight: Semaphore,
    current: Mutex<Option<Arc<MemberConnection>>>,
    /// The result of the last search, and when it ended. It is locked during a search.
    last_search: Arc<tokio::sync::Mutex<Option<(MemberSearch, Instant)>>>,
}

/// The range of the default lease and of the timeouts of all sessions so far.
#[derive(Clone, Copy, Debug)]
struct TimeoutRange {
    /// Decides how soon the client looks for another member.
    shortest: Duration,
    /// Bounds how far the timeouts of requests and of connecting can grow.
    longest: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RpcKind {
    Retryable,
    Write,
}

/// A write that waits for its [group](super::group).
#[derive(Debug)]
pub(super) struct QueuedWrite {
    pub(super) request: RequestOp,
    /// The key prefixes of the names that it touches.
    pub(super) prefixes: Vec<String>,
    /// The number of etcd operations that the write counts for. A group can hold only a limited number.
    pub(super) size: usize,
    pub(super) reply: ReplySender<TxnResponse>,
}

type MemberSearch = Result<Arc<MemberConnection>, StepError>;

impl EtcdClient {
    pub(super) fn new(config: &SessionConfig) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            config: Arc::new(config.clone()),
            root: KeyRoot::new(&config.root),
            round_trips: AtomicU64::new(0),
            this: Weak::clone(this),
            grouping: Mutex::new(Grouping::new()),
            feeds: Arc::default(),
            slots: SlotTable::default(),
            timeouts: Mutex::new(TimeoutRange {
                shortest: DEFAULT_LEASE,
                longest: DEFAULT_LEASE,
            }),
            reply_pace: ReplyPace::new(),
            connect_time: ReplyPace::new(),
            connect_pace: Arc::default(),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            current: Mutex::default(),
            last_search: Arc::default(),
        })
    }

    /// Adapts the client's timeouts to a new session with this session timeout.
    pub(super) fn serve_session(&self, timeout: Duration) {
        let TimeoutRange { shortest, longest } = &mut *lock(&self.timeouts);
        *shortest = timeout.min(*shortest);
        *longest = timeout.max(*longest);
    }

    /// How long a reply may take before the client starts a search, and a probe before it tries other members.
    ///
    /// With a short session timeout, the delay is shorter too. The client must have switched to a working member before
    /// that session expires for lack of heartbeats.
    fn hedge_delay(&self) -> Duration {
        hedge_delay(
            self.config
                .options
                .response_timeout
                .min(lock(&self.timeouts).shortest / 4),
        )
    }

    /// How long the client waits for a reply before it retires the connection.
    ///
    /// After slow replies this time grows, but not beyond an eighth of the longest session timeout (see `ReplyPace`).
    pub(super) fn reply_timeout(&self) -> Duration {
        self.reply_pace
            .silence_timeout(self.config.options.response_timeout, lock(&self.timeouts).longest)
    }

    /// Sends a request that changes no key, such as a read or the grant of a lease. It is safe to retry, so its errors
    /// never report a possible effect.
    pub(super) fn send_retryable<R: Rpc>(&self, request: R) -> SessionFuture<'_, R::Response> {
        self.call(request, RpcKind::Retryable).boxed()
    }

    /// Sends a request that must not run twice. It is retried only if it certainly had no effect.
    pub(super) fn write<R: Rpc>(&self, request: R) -> SessionFuture<'_, R::Response> {
        self.call(request, RpcKind::Write).boxed()
    }

    /// Sends a request, and retries it at most once on a new connection.
    ///
    /// The retry needs all of these:
    ///
    /// - The error is a fault of the member or its connection, so another member may succeed.
    /// - The request certainly had no effect.
    /// - Less than the response timeout has passed since this call began.
    async fn call<R: Rpc>(&self, request: R, kind: RpcKind) -> Result<R::Response, StepError> {
        let mut retry_until = Some(Instant::now() + self.config.options.response_timeout);
        loop {
            let connection = self.connection().await?;
            let _permit = self.in_flight.acquire().await;
            self.round_trips.fetch_add(1, Ordering::Relaxed);

            let sent = Instant::now();
            let error = match self.supervise(&connection, connection.call(&request).boxed()).await {
                Ok(response) => {
                    // `reply_pace` stores how long requests take, and the reply timeout grows with that time.
                    // `supervise` only ever raises it, so a quick write lowers it again here. A quick read must not,
                    // because reads can be quick while writes wait for slow disks.
                    if kind == RpcKind::Write {
                        self.reply_pace.note(sent.elapsed());
                    }
                    return Ok(response);
                }
                Err(error) if kind == RpcKind::Write => error,
                // A read has no effect, even if it has run.
                Err(error) => StepError::none(error.cause),
            };

            // `take` allows only one retry.
            let may_retry = retry_until.take().is_some_and(|until| Instant::now() < until);
            if !(may_retry && error.effect == Effect::None && is_member_fault(&error)) {
                return Err(error);
            }
        }
    }

    /// Awaits `requests`, which use `connection`, for at most the reply timeout. Retires the connection if its member
    /// fails.
    ///
    /// If the reply takes longer than `hedge_delay`, this also runs searches. It fails before the timeout if a search
    /// retires the connection, or shows that the cluster has a new leader.
    pub(super) async fn supervise<T>(
        &self,
        connection: &MemberConnection,
        requests: SessionFuture<'_, T>,
    ) -> Result<T, StepError> {
        if connection.is_retired() {
            return Err(StepError::none(connection.retired().await));
        }

        let timeout = self.reply_timeout();
        let term = connection.term();
        let sent = Instant::now();

        // A member forwards requests to the cluster's leader. If that leader fails, they never get a reply, although
        // the member itself is healthy. Each new leader has a higher Raft *term*, and the probe of each search updates
        // `connection.term()`. So a changed term shows that further waiting is pointless.
        let leader_changed = async {
            sleep(self.hedge_delay()).await;
            while connection.term() == term {
                drop(self.search().await);
                sleep(self.hedge_delay()).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = requests => result,
            cause = connection.retired() => Err(StepError::possible(cause)),
            () = leader_changed => return Err(StepError::possible(Cause::Unreachable("the leader changed".to_owned()))),
            () = sleep(timeout) => Err(StepError::no_answer(&connection.address, timeout)),
        };

        self.reply_pace.note_if_longer(sent.elapsed());
        if let Err(error) = &result
            && is_member_fault(error)
        {
            connection.retire(error.cause.clone());
        }
        result
    }

    /// Returns the current connection, or opens one.
    pub(super) async fn connection(&self) -> MemberSearch {
        let current = lock(&self.current).clone();
        match current {
            Some(connection) if !connection.is_retired() => Ok(connection),
            _ => self.search().await,
        }
    }

    /// Finds a member that works, preferably the current one. Concurrent callers share one search.
    pub(super) fn search(&self) -> SessionFuture<'_, Arc<MemberConnection>> {
        Box::pin(async move {
            let asked = Instant::now();
            let mut last = Arc::clone(&self.last_search).lock_owned().await;

            // If another search has ended while this caller waited for the lock, use its result.
            if let Some((result, ended)) = &*last
                && *ended > asked
            {
                return result.clone();
            }

            // The search has its own task. If it ended with a caller that times out, the next one would begin anew.
            let this = self.this.upgrade().expect("the client is in use");
            request_on(&Handle::current(), async move { this.run_search(&mut last).await }).await
        })
    }

    async fn run_search(&self, last: &mut Option<(MemberSearch, Instant)>) -> MemberSearch {
        let current = lock(&self.current).clone();
        let began = Instant::now();

        // A new connection can skip its login by reusing the auth token. Do that only if the last search succeeded. A
        // failed search may mean that the cluster was rebuilt, and such a cluster may never respond to a request with
        // an old token.
        let token = last.as_ref().and_then(|(found, _)| found.as_ref().ok()?.token());

        // Two candidates race, and the first `Ok` wins. Candidate 0 probes the current connection. Candidate 1 opens a
        // new one, and starts only if the probe has failed or is slow.
        let attempt = |candidate| match candidate {
            0 => check_member(current.clone()).map_ok(Ok).boxed(),
            // A failure to connect must end the race too, or the search would keep waiting for the probe. So the result
            // is wrapped in an outer `Ok`. The probe's success above is wrapped to match.
            _ => Box::pin(async {
                let attempt = self.begin_attempt(current.as_deref()).await;
                let opened = self.connect(current.as_deref(), token.clone()).await;
                Ok(opened.inspect_err(|error| attempt.fail(error.clone())))
            }),
        };
        let race = Race::staggered(self.hedge_delay()).run(2, attempt);
        let result = race.await.expect("the second candidate always has a result");

        if let Ok(connection) = &result {
            let is_kept = current.is_some_and(|current| Arc::ptr_eq(&current, connection));
            if !is_kept {
                self.connect_pace.note_success(&AttemptSuccess::Connected);
            } else if began.elapsed() > self.hedge_delay() {
                self.connect_pace.note_success(&AttemptSuccess::LateReply(SILENT));
            } else {
                self.connect_pace.reset_backoff();
            }
            *lock(&self.current) = Some(Arc::clone(connection));
        }
        *last = Some((result.clone(), Instant::now()));
        result
    }

    /// Waits until the pace allows an attempt to connect. The pause can end sooner if `old` is retired meanwhile.
    async fn begin_attempt(&self, old: Option<&MemberConnection>) -> ConnectAttempt {
        // All requests share the search, and any of them may keep a session alive.
        let interval = connect_interval(lock(&self.timeouts).shortest);
        let urgency = ConnectUrgency::Renewal {
            interval,
            max_backoff: interval / 4,
        };

        loop {
            let silent = old.filter(|old| !old.is_retired());
            match (self.connect_pace.try_begin(urgency, silent.map(|_| SILENT)), silent) {
                (Ok(attempt), _) => return attempt,
                (Err(due), Some(silent)) => drop(timeout_at(due, silent.retired()).await),
                (Err(due), None) => sleep_until(due).await,
            }
        }
    }

    /// Opens a new connection. It tries all addresses of all members, and the address of `old` last. A success retires
    /// `old`.
    async fn connect(&self, old: Option<&MemberConnection>, token: AuthToken) -> MemberSearch {
        let started = Instant::now();
        let TimeoutRange { shortest, longest } = *lock(&self.timeouts);
        let mut timeout = self
            .connect_time
            .connect_timeout(self.config.options.connect_timeout, longest);
        if old.is_some_and(|old| !old.is_retired()) {
            // The old member may only be slow, and its probe is still running. If connecting timed out first, the
            // search would fail and drop that probe. So give the new connection as long as a reply may take.
            timeout = timeout.max(self.reply_timeout());
        }

        let search = HostSearch {
            hosts: &self.config.members,
            previous: old.map(|old| &old.address),
            first: 0,
            stagger: self.hedge_delay().min(self.config.options.connect_timeout / 4),
            // An attempt that began during an outage may hang even after the outage has ended. So further attempts
            // start after this time, which is early enough that the shortest session does not expire meanwhile.
            retry_after: Some((shortest / 8).max(NO_REPLY_AFTER)),
            timeout: Some(timeout),
        };
        let pace = Some(&*self.connect_pace);
        let result = search
            .run(|address| MemberConnection::open(Arc::clone(&self.config), address, token.clone(), pace).boxed())
            .await;
        self.connect_time.note(started.elapsed());

        if let Some(old) = old.filter(|old| result.is_ok() && !old.is_retired()) {
            // After a stall of the whole cluster, the old and the new connection respond at about the same time. Wait a
            // moment before retiring the old one. If its probe succeeds meanwhile, `search` drops this future, and the
            // old connection keeps its requests and watches.
            sleep(self.hedge_delay() / 2).await;
            old.retire(Cause::no_reply(
                "reply",
                &old.address,
                self.hedge_delay() + started.elapsed(),
            ));
        }
        result.map(Arc::new)
    }
}

/// Returns the connection if its member responds to a probe.
async fn check_member(connection: Option<Arc<MemberConnection>>) -> MemberSearch {
    if let Some(connection) = connection.as_ref().filter(|connection| !connection.is_retired())
        && let Err(error) = connection.probe().await
        && is_member_fault(&error)
    {
        connection.retire(error.cause);
    }
    let usable = connection.filter(|connection| !connection.is_retired());
    usable.ok_or_else(|| StepError::not_sent("no connection"))
}

#[cfg(all(test, feature = "__full-tests"))]
mod tests {
    use lockkeeper_testkit::{Ensemble, Store, with_parameters};

    use super::*;
    use crate::backend::etcd::messages::RangeRequest;
    use crate::backend::session::url::UrlSyntax;

    #[test(stores)]
    async fn a_quick_read_keeps_the_timeout_that_a_slow_write_has_raised() {
        let server = Ensemble::shared(Store::Etcd).await;
        let url = with_parameters(&server.url_of(&server.addresses()), "connect-timeout=30s");
        let client = EtcdClient::new(&SessionConfig::from_url(&url, &UrlSyntax::ETCD).unwrap());
        client.serve_session(Duration::from_hours(1));
        let usual = client.reply_timeout();

        // A write of this length raises the timeout to its maximum, so even a slow read cannot change it.
        client.reply_pace.note(Duration::from_mins(1));
        let raised = client.reply_timeout();
        assert!(raised > usual, "{raised:?}");

        let request = RangeRequest {
            key: b"absent".to_vec(),
            ..RangeRequest::default()
        };
        client.send_retryable(request).await.unwrap();
        assert_eq!(client.reply_timeout(), raised);
    }
}
