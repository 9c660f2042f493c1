//! Finds an address that responds, among all addresses of one or more hosts.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::{HostAddress, authority, resolve};
use crate::engine::{Cause, StepError};

/// The shortest pause before an address that has failed is tried again.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The index of a host, and one of its addresses. Without an address, the host has yet to be resolved.
type Candidate = (usize, Option<SocketAddr>);

/// The last error of each candidate that was tried, or `None` while it is silent.
type CandidateErrors = BTreeMap<Candidate, Option<StepError>>;

enum SearchProgress<T> {
    Resolved(Vec<SocketAddr>),
    Responded(T),
}

/// One search for a working address. Each search resolves the names again.
///
/// An attempt starts when the one before it has failed or is slow, and the first success ends all others. While one
/// address is silent, those that failed are tried again. They may be electing its successor.
pub(crate) struct HostSearch<'a> {
    pub(crate) hosts: &'a [(String, u16)],
    /// The address that was used before. It is tried last.
    pub(crate) previous: Option<&'a HostAddress>,
    /// The index of the host to begin with, if there is no `previous` address.
    pub(crate) first: usize,
    /// How long a silent attempt delays the next one.
    pub(crate) stagger: Duration,
    /// After this time the silent addresses get a further attempt. The earlier one may have been lost in an outage.
    pub(crate) repeat_after: Duration,
    pub(crate) limit: Duration,
}

impl<'a> HostSearch<'a> {
    /// A search without repeats and without a time limit.
    pub(crate) const fn of(hosts: &'a [(String, u16)]) -> Self {
        Self {
            hosts,
            previous: None,
            first: 0,
            stagger: Duration::from_millis(50),
            repeat_after: Duration::MAX,
            limit: Duration::MAX,
        }
    }

    /// Returns the result of the first attempt that succeeds.
    ///
    /// An attempt must wait for a reply of the server, because the kernel accepts connections for a frozen one.
    pub(crate) async fn run<'f, T>(
        self,
        attempt: impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>>,
    ) -> Result<T, StepError> {
        let mut errors = CandidateErrors::new();
        match timeout(self.limit, self.race(&attempt, &mut errors)).await {
            Ok(Some(found)) => Ok(found),
            _ => {
                let cause = summary(errors.into_values().flatten().collect());
                let hosts: Vec<_> = self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
                let silence = Cause::no_reply("connection", hosts.join(","), self.limit);
                Err(StepError::none(cause.unwrap_or(silence)))
            }
        }
    }

    /// Returns `None` once every candidate has failed.
    async fn race<'f, T>(
        &self,
        attempt: &impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>>,
        errors: &mut CandidateErrors,
    ) -> Option<T> {
        let start = |candidate: Candidate, pause: Option<Duration>| async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let (index, (host, port)) = (candidate.0, &self.hosts[candidate.0]);
            let progress = match candidate.1 {
                Some(socket) => {
                    let host = host.clone();
                    let responded = attempt(HostAddress { index, host, socket }).await;
                    responded.map(SearchProgress::Responded)
                }
                None => (resolve(host, *port).await.map(SearchProgress::Resolved))
                    .map_err(|error| StepError::not_sent(format!("{}: {error}", authority(host, *port)))),
            };
            (candidate, progress)
        };
        let (mut untried, mut running, mut round_began) = (self.round(), FuturesUnordered::new(), Instant::now());
        while !untried.is_empty() || errors.values().any(Option::is_none) {
            if untried.is_empty() && round_began.elapsed() >= self.repeat_after {
                (untried, round_began) = (self.round(), Instant::now());
            }
            if let Some(candidate) = untried.pop_front() {
                if errors.entry(candidate).or_default().is_some() {
                    // It has failed in an earlier round, and is already being retried if that can help.
                    continue;
                }
                running.push(start(candidate, None));
            }
            match timeout(self.stagger, running.next()).await {
                Ok(Some((_, Ok(SearchProgress::Responded(found))))) => return Some(found),
                Ok(Some(((index, _), Ok(SearchProgress::Resolved(mut sockets))))) => {
                    errors.remove(&(index, None));
                    let previous = self.previous.map(|previous| previous.socket);
                    if let Some(position) = sockets.iter().position(|socket| Some(*socket) == previous) {
                        sockets.rotate_left(position + 1);
                    }
                    for socket in sockets.into_iter().rev() {
                        untried.push_front((index, Some(socket)));
                    }
                }
                Ok(Some((candidate, Err(error)))) => {
                    if error.is_transient() {
                        running.push(start(candidate, Some(self.stagger.max(MIN_RETRY_PAUSE))));
                    }
                    errors.insert(candidate, Some(error));
                }
                Ok(None) | Err(_) => {}
            }
        }
        None
    }

    /// All hosts, beginning after the one that was used before.
    fn round(&self) -> VecDeque<Candidate> {
        let (first, count) = (
            self.previous.map_or(self.first, |previous| previous.index + 1),
            self.hosts.len(),
        );
        (first..first + count).map(|index| (index % count, None)).collect()
    }
}

/// The error that an operator must act on, or else the failure of each address.
fn summary(mut errors: Vec<StepError>) -> Option<Cause> {
    errors.sort_by_key(|error| (error.is_transient(), error.is_unanswered()));
    errors.dedup();
    errors
        .into_iter()
        .map(|error| error.cause)
        .reduce(|all, next| match (all, next) {
            (Cause::Unreachable(all), Cause::Unreachable(next)) => Cause::Unreachable(format!("{all}; {next}")),
            (first, _) => first,
        })
}
