//! Sends requests to one member, and moves to another if it fails.
//!
//! A slow reply may come from a busy cluster, or from a member that is frozen or cut off. So the client probes the
//! member, and then tries new connections too. It moves only if one of those responds first.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{AuthToken, MemberConnection};
use super::keys::KeyRoot;
use super::messages::Rpc;
use super::status::is_member_fault;
use crate::engine::consensus::config::ConsensusConfig;
use crate::engine::consensus::session::SessionFuture;
use crate::engine::{Cause, NO_REPLY_AFTER, StepError};
use crate::error::Effect;

/// Further requests wait in the client, so that a burst cannot delay a heartbeat for long.
const MAX_IN_FLIGHT: usize = 64;

#[derive(Debug)]
pub(super) struct EtcdClient {
    pub(super) config: Arc<ConsensusConfig>,
    pub(super) root: KeyRoot,
    pub(super) round_trips: AtomicU64,
    /// How long the client waits for a reply before it also tries something else.
    hedge_delay: Duration,
    in_flight: Semaphore,
    current: Mutex<Option<Arc<MemberConnection>>>,
    /// The result of the last search for a member, and when it ended. Locked during a search.
    last_search: tokio::sync::Mutex<Option<(MemberSearch, Instant)>>,
}

type MemberSearch = Result<Arc<MemberConnection>, StepError>;

impl EtcdClient {
    pub(super) fn new(config: &ConsensusConfig) -> Self {
        let hedge_delay = (config.session_timeout / 16).min(config.response_limit / 4);
        Self {
            config: Arc::new(config.clone()),
            root: KeyRoot::new(&config.root),
            round_trips: AtomicU64::new(0),
            hedge_delay: hedge_delay.clamp(NO_REPLY_AFTER / 5, NO_REPLY_AFTER),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            current: Mutex::default(),
            last_search: tokio::sync::Mutex::default(),
        }
    }

    /// Sends a request that changes no key.
    pub(super) fn read<R: Rpc>(&self, request: R) -> SessionFuture<'_, R::Response> {
        self.call(request, false).boxed()
    }

    /// Sends a request that must run at most once.
    pub(super) fn write<R: Rpc>(&self, request: R) -> SessionFuture<'_, R::Response> {
        self.call(request, true).boxed()
    }

    /// Sends a request. If the member fails early and the request had no effect, the next member gets it.
    async fn call<R: Rpc>(&self, request: R, is_write: bool) -> Result<R::Response, StepError> {
        let mut retry_until = Some(Instant::now() + self.config.response_limit);
        loop {
            let connection = self.connection().await?;
            let _permit = self.in_flight.acquire().await;
            self.round_trips.fetch_add(1, Ordering::Relaxed);
            let error = match self.supervise(&connection, connection.call(&request).boxed()).await {
                Ok(response) => return Ok(response),
                Err(error) if is_write => error,
                Err(error) => StepError::none(error.cause),
            };
            let may_retry = retry_until.take().is_some_and(|until| Instant::now() < until);
            if !(may_retry && error.effect == Effect::None && is_member_fault(&error)) {
                return Err(error);
            }
        }
    }

    /// Runs requests on a connection within the response limit, and retires the connection if it fails.
    pub(super) async fn supervise<T>(
        &self,
        connection: &MemberConnection,
        requests: SessionFuture<'_, T>,
    ) -> Result<T, StepError> {
        if connection.is_retired() {
            return Err(StepError::none(connection.retired().await));
        }
        let (limit, term) = (self.config.response_limit, connection.term());
        // Requests that a member forwarded to a lost leader are never answered.
        let leader_changed = async {
            sleep(self.hedge_delay).await;
            while connection.term() == term {
                drop(self.search().await);
                sleep(self.hedge_delay).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = requests => result,
            cause = connection.retired() => Err(StepError::possible(cause)),
            () = leader_changed => return Err(StepError::possible(Cause::Unreachable("the leader changed".to_owned()))),
            () = sleep(limit) => Err(StepError::possible(Cause::NoReply("answer", limit))),
        };
        if let Err(error) = &result
            && is_member_fault(error)
        {
            connection.retire(error.cause.clone());
        }
        result
    }

    /// Returns the current connection, or opens one.
    pub(super) async fn connection(&self) -> MemberSearch {
        let current = self.current().clone();
        match current {
            Some(connection) if !connection.is_retired() => Ok(connection),
            _ => self.search().await,
        }
    }

    fn current(&self) -> MutexGuard<'_, Option<Arc<MemberConnection>>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds a member that works, preferably the current one. Concurrent callers share one search.
    pub(super) fn search(&self) -> SessionFuture<'_, Arc<MemberConnection>> {
        Box::pin(async move {
            let asked = Instant::now();
            let mut last_search = self.last_search.lock().await;
            if let Some((result, ended)) = &*last_search
                && *ended > asked
            {
                return result.clone();
            }
            let current = self.current().clone();
            // A rebuilt cluster may never respond to an old token, so a failed search discards it.
            let token = last_search
                .as_ref()
                .and_then(|(result, _)| result.as_ref().ok()?.token());
            let result = match current {
                Some(old) if old.is_retired() => self.connect(old.member + 1, token).await,
                Some(old) => self.keep_or_replace(old, token).await,
                None => self.connect(0, token).await,
            };
            if let Ok(connection) = &result {
                *self.current() = Some(Arc::clone(connection));
            }
            *last_search = Some((result.clone(), Instant::now()));
            result
        })
    }

    async fn keep_or_replace(&self, old: Arc<MemberConnection>, token: AuthToken) -> MemberSearch {
        let started = Instant::now();
        let replacement = async {
            sleep(self.hedge_delay).await;
            let new = self.connect(old.member + 1, token.clone()).await?;
            // After a stall of the whole cluster, both connections respond at about the same time.
            sleep(self.hedge_delay / 2).await;
            old.retire(Cause::NoReply("answer", started.elapsed()));
            Ok(new)
        };
        let probed = tokio::select! {
            biased;
            probed = old.probe() => probed,
            new = replacement => return new,
        };
        if let Err(error) = probed
            && is_member_fault(&error)
        {
            old.retire(error.cause);
        }
        if old.is_retired() {
            self.connect(old.member + 1, token).await
        } else {
            Ok(old)
        }
    }

    /// Tries all members from `first` on. Each attempt starts when the one before it has failed or is slow.
    ///
    /// While one member is silent, those that failed are tried again. They may be electing its successor.
    async fn connect(&self, first: usize, token: AuthToken) -> MemberSearch {
        let (count, limit) = (self.config.members.len(), self.config.connect_limit);
        let open = |member, pause: Option<Duration>| {
            let opening = MemberConnection::open(Arc::clone(&self.config), member % count, token.clone());
            OptionFuture::from(pause.map(sleep))
                .then(|_| opening)
                .map(move |opened| (member, opened))
                .boxed()
        };
        let (mut untried, mut attempts, mut errors) = (first..first + count, FuturesUnordered::new(), BTreeMap::new());
        let stagger = self.hedge_delay.min(limit / u32::try_from(count).unwrap_or(u32::MAX));
        let give_up = Instant::now() + limit;
        while errors.len() < count && Instant::now() < give_up {
            attempts.extend(untried.next().map(|member| open(member, None)));
            match timeout_at(give_up.min(Instant::now() + stagger), attempts.next()).await {
                Ok(Some((_, Ok(connection)))) => return Ok(Arc::new(connection)),
                Ok(Some((member, Err(error)))) => {
                    attempts.extend(error.is_transient().then(|| open(member, Some(self.hedge_delay))));
                    errors.insert(member, error);
                }
                _ => {}
            }
        }
        let cause = summary(errors.into_values().collect());
        Err(StepError::none(cause.unwrap_or(Cause::NoReply("connection", limit))))
    }
}

/// The error that an operator must act on, or else the failure of each member.
fn summary(mut errors: Vec<StepError>) -> Option<Cause> {
    errors.sort_by_key(StepError::is_transient);
    errors.dedup();
    errors
        .into_iter()
        .map(|error| error.cause)
        .reduce(|all, next| match (all, next) {
            (Cause::Unreachable(all), Cause::Unreachable(next)) => Cause::Unreachable(format!("{all}; {next}")),
            (first, _) => first,
        })
}
