//! Lists the stores that have sessions: etcd, ZooKeeper and PostgreSQL.

use std::fmt;

use crate::Store;

/// A store that has sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SessionStore {
    /// etcd or ZooKeeper.
    Consensus(Store),
    /// PostgreSQL.
    Postgres,
}

impl SessionStore {
    /// etcd, ZooKeeper and PostgreSQL.
    pub const ALL: [Self; 3] = [
        Self::Consensus(Store::Etcd),
        Self::Consensus(Store::ZooKeeper),
        Self::Postgres,
    ];
}

impl From<Store> for SessionStore {
    fn from(store: Store) -> Self {
        Self::Consensus(store)
    }
}

/// Only the store's name, which ends the name of a test.
impl fmt::Debug for SessionStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consensus(store) => store.fmt(f),
            Self::Postgres => f.write_str("Postgres"),
        }
    }
}
