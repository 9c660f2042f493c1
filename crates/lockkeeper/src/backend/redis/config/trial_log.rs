//! Records what the connections of a doctor's trial do out of its sight: the keys of scripts, and signal faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock, PoisonError};

use redis::{Arg, Cmd};

use super::RedisConfig;
use crate::error::Error;

pub(in crate::backend::redis) type KeysOfServer = (RedisConfig, BTreeSet<Vec<u8>>);

/// What the keepers of one trial did on Redis.
#[derive(Debug, Default)]
pub(crate) struct TrialLog {
    /// The random part of the trial's names. A key without it is shared with other clients.
    marker: String,
    /// By the server's address, and whether it is asked for a migrating slot.
    keys: Mutex<BTreeMap<(String, bool), KeysOfServer>>,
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

    /// Records the keys of a script call, some of which outlive the release.
    pub(in crate::backend::redis) fn note_keys(&self, config: &RedisConfig, call: &Cmd) {
        let mut words = call.args_iter().skip(2).filter_map(|word| match word {
            Arg::Simple(bytes) => std::str::from_utf8(bytes).ok(),
            _ => None,
        });
        let count = words.next().and_then(|count| count.parse().ok()).unwrap_or(0);
        let own = words.take(count).filter(|key| key.contains(&self.marker));
        let mut servers = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, keys) = servers.entry((config.server(), config.asking)).or_insert_with(|| {
            let mut config = config.clone();
            config.trial = None;
            (config, BTreeSet::new())
        });
        keys.extend(own.map(Vec::from));
    }

    /// Takes the recorded keys of each server.
    pub(in crate::backend::redis) fn take_keys(&self) -> impl Iterator<Item = KeysOfServer> + use<> {
        std::mem::take(&mut *self.keys.lock().unwrap_or_else(PoisonError::into_inner)).into_values()
    }
}
