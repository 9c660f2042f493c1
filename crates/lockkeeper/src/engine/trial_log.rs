//! Records what an engine does out of the doctor's sight during a trial: the keys that it writes, and signal faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, OnceLock};

use futures_util::future::{BoxFuture, join_all};

use crate::base::lock;
use crate::error::Error;

/// Deletes keys on one server.
pub(crate) type DeleteKeys = Box<dyn FnOnce(BTreeSet<String>) -> BoxFuture<'static, Result<(), Error>> + Send>;

/// What the keepers of one trial did.
#[derive(Default)]
pub(crate) struct TrialLog {
    /// The random part of the trial's names. A key without it is shared with other clients.
    marker: String,
    /// By the route to their server.
    keys: Mutex<BTreeMap<String, (DeleteKeys, BTreeSet<String>)>>,
    /// The first error of a subscription.
    pub(crate) subscription_error: OnceLock<String>,
    /// The result of the first heartbeat on a signal connection.
    pub(crate) heartbeat: OnceLock<Result<(), Error>>,
}

impl TrialLog {
    pub(crate) fn new(marker: String) -> Self {
        Self {
            marker,
            ..Self::default()
        }
    }

    /// Records the keys of a request, some of which outlive the release. `deleter` is called once for each `route`.
    pub(crate) fn note_keys<'a>(
        &self,
        route: String,
        keys: impl Iterator<Item = &'a str>,
        deleter: impl FnOnce() -> DeleteKeys,
    ) {
        let mut routes = lock(&self.keys);
        let (_, noted) = routes.entry(route).or_insert_with(|| (deleter(), BTreeSet::new()));
        noted.extend(keys.filter(|key| key.contains(&self.marker)).map(str::to_owned));
    }

    /// Deletes the recorded keys, each on the server that it was sent to. Returns the first error.
    pub(crate) async fn delete_keys(&self) -> Result<(), Error> {
        let routes = std::mem::take(&mut *lock(&self.keys));
        let deletions: Vec<_> = routes.into_values().map(|(delete, keys)| delete(keys)).collect();
        join_all(deletions).await.into_iter().collect()
    }
}

impl fmt::Debug for TrialLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrialLog").finish_non_exhaustive()
    }
}
