//! Checks whether a master stops granting locks when it is cut off from its replicas.
//!
//! In a network partition, a replica may be promoted while some clients still reach the old master. Both would then
//! grant the same lock. The settings `min-replicas-to-write` and `min-replicas-max-lag` make the old master refuse
//! writes. The *doctor*, which examines a deployment, checks these settings. So does a keeper behind sentinels when it
//! connects, unless replicas confirm its grants.

use std::collections::BTreeMap;

use crate::base::version::VersionNumbers;

/// The highest `min-replicas-max-lag`, in seconds, with which an isolated master stops soon enough.
///
/// The old master should stop before a replica is promoted, which typically takes several seconds.
const MAX_SAFE_LAG_SECS: u64 = 2;

/// Whether the settings apply to the writes of a script, and so to grants.
pub(crate) fn scripts_obey_min_replicas(version: VersionNumbers) -> bool {
    ((6, 0, 20)..(6, 1, 0)).contains(&version) || version >= (6, 2, 7)
}

/// For how many seconds a master accepts writes after it has lost its replicas. `None` if it never stops.
pub(crate) fn isolated_write_secs(settings: &BTreeMap<String, String>) -> Option<u64> {
    // Redis turns this protection off if either setting is 0. With both set, the result is the lag.
    let enabled = |name| settings.get(name)?.parse::<u64>().ok().filter(|value| *value > 0);
    enabled("min-replicas-to-write").and(enabled("min-replicas-max-lag"))
}

/// Whether a master with this version and these settings stops granting soon after it loses its replicas.
pub(crate) fn stops_when_isolated(version: VersionNumbers, settings: &BTreeMap<String, String>) -> bool {
    scripts_obey_min_replicas(version) && isolated_write_secs(settings).is_some_and(|lag| lag <= MAX_SAFE_LAG_SECS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_protect_only_from_the_fixed_release_of_each_series() {
        let settings = ["min-replicas-to-write", "min-replicas-max-lag"].map(|name| (name.to_owned(), "1".to_owned()));
        let stops = |version| stops_when_isolated(version, &settings.clone().into());
        assert_eq!([(6, 0, 19), (6, 2, 0), (6, 2, 6)].map(stops), [false; 3]);
        assert_eq!([(6, 0, 20), (6, 2, 7), (7, 0, 0)].map(stops), [true; 3]);
    }
}
