//! How often a keeper looks up its host name, and how many lookups it takes to believe a change.

use std::time::Duration;

pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// How many lookups in a row must lack the master before the keeper leaves it. Caches can disagree for a moment.
pub(super) const MISSES_TO_MOVE: u32 = 3;

/// How many lookups in a row must lack the master before the keeper returns to a former one.
///
/// They take five minutes, so no cache is to blame. The name has moved back, and new processes follow it.
pub(super) const MISSES_TO_RETURN: u32 = 150;

/// A rival that was last seen this long ago has been missing from [`MISSES_TO_MOVE`] lookups.
pub(super) const UNLISTED_AFTER: Duration = least_time_for(MISSES_TO_MOVE);

/// A rival that was first seen this long ago has been in [`MISSES_TO_MOVE`] lookups.
pub(super) const LASTING_AFTER: Duration = least_time_for(MISSES_TO_MOVE - 1);

/// The time from one lookup until `lookups` more are done. It allows for a first reply that was slower than the last.
const fn least_time_for(lookups: u32) -> Duration {
    let slack = Duration::from_millis(500);
    LOOKUP_INTERVAL.saturating_mul(lookups).saturating_sub(slack)
}
