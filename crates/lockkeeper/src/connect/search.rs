//! Finds an address that responds, among all addresses of one or more hosts.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};

use super::{HostAddress, Race, authority, resolve};
use crate::engine::{Cause, StepError};

/// A [`Race`] of the hosts, and within each host of its addresses. Each attempt resolves the name again.
pub(crate) struct HostSearch<'a> {
    pub(crate) hosts: &'a [(String, u16)],
    /// The address that was used before. It is tried last.
    pub(crate) previous: Option<&'a HostAddress>,
    /// The index of the host to begin with, if there is no `previous` address.
    pub(crate) first: usize,
    pub(crate) stagger: Duration,
    pub(crate) repeat_after: Duration,
    pub(crate) timeout: Duration,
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
            timeout: Duration::MAX,
        }
    }

    /// Returns the result of the first attempt that succeeds.
    ///
    /// An attempt must wait for a reply of the server, because the kernel accepts connections for a frozen one.
    pub(crate) async fn run<'f, T: Send>(
        self,
        attempt: impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>> + Sync,
    ) -> Result<T, StepError> {
        let race = Race {
            stagger: self.stagger,
            repeat_after: self.repeat_after,
            timeout: self.timeout,
        };
        // A silent address must not hide that another address of its host has refused for good.
        let refusal = OnceLock::new();
        let first = self.previous.map_or(self.first, |previous| previous.index + 1);
        let host = |number| {
            self.search_host((first + number) % self.hosts.len(), &attempt, &refusal)
                .boxed()
        };
        let found = race.run(self.hosts.len(), host).await;
        found.map_err(|cause| self.error(refusal.into_inner().or(cause)))
    }

    async fn search_host<'f, T: Send>(
        &self,
        index: usize,
        attempt: &impl Fn(HostAddress) -> BoxFuture<'f, Result<T, StepError>>,
        refusal: &OnceLock<Cause>,
    ) -> Result<T, StepError> {
        let (host, port) = &self.hosts[index];
        let unresolved = |error| StepError::not_sent(format!("{}: {error}", authority(host, *port)));
        let mut sockets = resolve(host, *port).await.map_err(unresolved)?;
        let previous = self.previous.map(|previous| previous.socket);
        if let Some(position) = sockets.iter().position(|socket| Some(*socket) == previous) {
            sockets.rotate_left(position + 1);
        }
        let address = |number: usize| HostAddress {
            index,
            host: host.clone(),
            socket: sockets[number],
        };
        let note = |error: &StepError| {
            if !error.is_transient() {
                refusal.get_or_init(|| error.cause.clone());
            }
        };
        let attempt = |number| attempt(address(number)).inspect_err(note).boxed();
        let race = Race::staggered(self.stagger).run(sockets.len(), attempt);
        race.await.map_err(|cause| self.error(cause))
    }

    fn error(&self, cause: Option<Cause>) -> StepError {
        let hosts: Vec<_> = self.hosts.iter().map(|(host, port)| authority(host, *port)).collect();
        StepError::none(cause.unwrap_or_else(|| Cause::no_reply("connection", hosts.join(","), self.timeout)))
    }
}
