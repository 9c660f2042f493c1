//! Scanning the keys of a deployment, one page at a time.

use futures_util::future::BoxFuture;

use super::StepError;

/// The keys that one step found, and the cursor for the next step, or `None` at the end.
pub(crate) type Page = (Vec<String>, Option<Cursor>);

/// The future of one page.
pub(crate) type Listing<'a> = BoxFuture<'a, Result<Page, StepError>>;

/// The position of a scan. Only the engine that returned it can interpret it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor {
    /// The index of the current server, among the nodes of a quorum or in `masters`.
    pub(crate) server: usize,
    /// The current server's own `SCAN` cursor.
    pub(crate) position: u64,
    /// The number of failovers when the scan began. After another one, `position` is meaningless.
    pub(crate) failovers: Option<u64>,
    /// Host and port of a cluster's masters when the scan began.
    pub(crate) masters: Vec<(String, u16)>,
    /// How many unreachable nodes of a quorum were skipped.
    pub(crate) skipped: usize,
    /// The key at which the next page starts on etcd.
    #[cfg(feature = "etcd")]
    pub(crate) next_key: Vec<u8>,
}

impl Cursor {
    /// The start of the next server, or `None` after the last of `servers`.
    pub(crate) fn next_server(self, servers: usize) -> Option<Self> {
        (self.server + 1 < servers).then_some(Self {
            server: self.server + 1,
            position: 0,
            failovers: None,
            ..self
        })
    }
}
