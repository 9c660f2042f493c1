//! The option `--foreign`, for keys that may be either locks of another library or the application's data.
//!
//! A lock that was set with `SET NX` is a string with an expiry, and so is a cache entry. On etcd, a lock is a key with
//! a lease, and so is the registration of a service. The CLI cannot tell them apart. Without the option it treats such a
//! key as data, so it neither lists nor unlocks it.

use clap::Args;
use lockkeeper::{Inspection, Layout, ObjectKind};

/// Whether [foreign](Inspection::is_foreign) keys count as locks.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Foreign {
    /// Treat other programs' keys on Redis or etcd as locks; they may be rslock or SET NX locks, or just data
    #[arg(long = "foreign", id = "foreign")]
    pub(crate) is_lock: bool,
}

impl Foreign {
    /// Whether the key counts as data although it is stored like a lock.
    pub(crate) fn is_data(self, found: &Inspection) -> bool {
        !self.is_lock && found.is_foreign()
    }

    /// Reduces a key that counts as data to its name and type.
    pub(crate) fn classify(self, found: Inspection) -> Inspection {
        if !self.is_data(&found) {
            return found;
        }

        let mut data = Inspection::of_kind(match (found.kind, found.layout) {
            (Some(ObjectKind::Number), _) => ObjectKind::Number,
            (_, Some(Layout::Plain)) => ObjectKind::Other("string"),
            _ if key_on_etcd(&found).is_some() => ObjectKind::Other("string"),
            _ => ObjectKind::Other("hash"),
        });
        data.name = found.name;
        data
    }
}

/// The last part of a foreign key on etcd. On Redis, the owner id is a value, which may be secret.
pub(crate) fn key_on_etcd(found: &Inspection) -> Option<&str> {
    let holder = found.holders.iter().find(|holder| holder.session.is_some())?;
    Some(&holder.owner)
}
