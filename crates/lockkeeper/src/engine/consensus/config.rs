//! The connection settings for etcd and ZooKeeper.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::{Credentials, CredentialsSource};

/// The connection settings for etcd or ZooKeeper.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusConfig {
    /// The host and port of each member; never empty.
    pub(crate) members: Vec<(String, u16)>,
    /// The path of the URL, with a leading slash and without a trailing one. It may be empty.
    pub(crate) root: String,
    /// The session timeout to ask for.
    pub(crate) session_timeout: Duration,
    pub(crate) response_limit: Duration,
    pub(crate) connect_limit: Duration,
    /// The program's name in the record of this process, if it differs from the executable's.
    pub(crate) client_name: Option<String>,
    /// The user and password of the URL or the builder.
    pub(crate) login: Option<Credentials>,
    /// Overrides `login` for each new connection.
    pub(crate) credentials: Option<Arc<CredentialsSource>>,
    pub(crate) tls: Option<ConsensusTls>,
}

/// The files and names for TLS.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsensusTls {
    pub(crate) ca: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) server_name: Option<String>,
}
