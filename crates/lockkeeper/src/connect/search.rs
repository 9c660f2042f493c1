//! Finds an address that responds, among all addresses of one or more hosts.
//!
//! A URL may list several hosts, and each host name may resolve to several addresses. Any of them may be down or
//! frozen. The engines use a [`HostSearch`] to connect to the first one that works.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::lookup::resolve;
use super::{HostAddress, Race, authority};
use crate::engine::{Cause, StepError};

/// A search in two levels: a [`Race`] between the hosts, and for each host a race between its addresses.
///
/// Each attempt on a host resolves its name again.
pub(crate) struct HostSearch<'a> {
    /// The name and port of each host.
    pub(crate) hosts: &'a [(String, u16)],
    /// The address of the previous connection. It is tried last, because it has probably just failed.
    pub(crate) previous: Option<&'a HostAddress>,
    /// The index of the host to begin with, if there is no `previous` address.
    pub(crate) first: usize,
    /// How long a silent host or address delays the next one.
    pub(crate) stagger: Duration,
    /// After this time, a host that is still silent gets an additional attempt, beside the first.
    pub(crate) retry_after: Option<Duration>,
    /// The timeout of the whole search.
    pub(crate) timeout: Option<Duration>,
}

/// Resolves a host for an attempt to connect.
pub(crate) async fn addresses_of(host: &str, port: u16) -> Result<Vec<SocketAddr>, StepError> {
    let addresses = resolve(host, port).await;
    addresses.map_err(|error| StepError::not_sent(format!("{}: {error}", authority(host, port))))
}

impl<'a> HostSearch<'a> {
    pub(crate) const STAGGER: Duration = Duration::from_millis(50);

    pub(crate) const fn of(hosts: &'a [(String, u16)]) -> Self {
        Self {
            hosts,
            previous: None,
            first: 0,
            stagger: Self::STAGGER,
            retry_after: None,
            timeout: None,
        }
    }

    /// Returns the result of the first attempt that succeeds.
    ///
    /// `attempt` connects to one address, and must also wait for a reply from the server. Connecting alone proves
    /// nothing, because the kernel accepts connections even for a frozen server.
    pub(crate) async fn run<'f, T: Send>(
        self,
        attempt: impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>> + Sync,
    ) -> Result<T, StepError> {
        let race = Race {
            stagger: self.stagger,
            retry_after: self.retry_after,
            timeout: self.timeout,
        };

        // The first error that is not transient. Suppose that one address of a host rejects the password, and another
        // stays silent. That host's race then never ends, and so never reports the wrong password. Without this cell,
        // the search would report only a timeout.
        let refusal = OnceLock::new();

        // Begin after the previous host and wrap around, so that this host comes last.
        let first = self.previous.map_or(self.first, |previous| previous.index + 1);
        let found = race
            .run(self.hosts.len(), |number| {
                let index = (first + number) % self.hosts.len();
                self.search_host(index, &attempt, &refusal).boxed()
            })
            .await;
        found.map_err(|cause| self.error(refusal.into_inner().or(cause)))
    }

    /// Resolves one host, and races its addresses.
    async fn search_host<'f, T: Send>(
        &self,
        index: usize,
        attempt: &impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>>,
        refusal: &OnceLock<Cause>,
    ) -> Result<T, StepError> {
        let (host, port) = &self.hosts[index];
        let mut sockets = addresses_of(host, *port).await?;
        let previous = self.previous.map(|previous| previous.socket);
        if let Some(position) = sockets.iter().position(|socket| Some(*socket) == previous) {
            sockets.rotate_left(position + 1);
        }

        let race = Race::staggered(self.stagger).run(sockets.len(), |number| {
            let attempt = attempt(HostAddress {
                index,
                host: host.clone(),
                socket: sockets[number],
            });
            Box::pin(async move {
                let result = attempt.await;
                if let Err(error) = &result
                    && !error.is_transient()
                {
                    refusal.get_or_init(|| error.cause.clone());
                }
                result
            })
        });
        race.await.map_err(|cause| self.error(cause))
    }

    /// The error of a failed race. Without a cause, every attempt was silent, and the error is a timeout.
    fn error(&self, cause: Option<Cause>) -> StepError {
        let hosts: Vec<_> = self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
        let waited = self.timeout.unwrap_or_default();
        StepError::none(cause.unwrap_or_else(|| Cause::no_reply("connection", hosts.join(","), waited)))
    }
}
