//! Replicas confirm locks by default. The cases that need a partition are in `chaos::packets::replicas`.

pub(crate) mod callers;
mod crowd;
mod failovers;
pub(crate) mod missing;
mod newcomers;
mod one_address;
mod promotions;
mod releases;
mod restarts;
pub(crate) mod voters;

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::with_parameters;

use crate::fixture::ms;

const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// A little less than the `WAIT` for a required replica, which is half of the response timeout.
const FULL_WAIT: Duration = ms(900);

/// This long after a replica has gone missing, the servers' own evidence excuses it.
const PAUSE_ENDS_WITHIN: Duration = Duration::from_secs(12);

/// Whether a keeper waits for replicas. A scenario's row with `ReplicasZero` shows that its fault can lose a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Setting {
    Default,
    ReplicasZero,
}

impl Setting {
    /// A keeper that connects at its first call.
    pub(crate) fn keeper(self, url: &str) -> Keeper {
        let url = match self {
            Self::Default => url.to_owned(),
            Self::ReplicasZero => with_parameters(url, "replicas=0"),
        };
        Keeper::connect_lazy(&url).unwrap()
    }
}
