//! Whether a master stops granting locks when it is cut off from its replicas.

use std::collections::BTreeMap;

/// The highest `min-replicas-max-lag` with which an isolated master stops soon enough.
const MAX_SAFE_LAG_SECS: u64 = 2;

/// How long a master accepts writes after it loses its replicas, or `None` if it never stops.
pub(crate) fn isolated_write_secs(settings: &BTreeMap<String, String>) -> Option<u64> {
    // A zero in either setting disables the limit.
    let enabled = |name| settings.get(name)?.parse::<u64>().ok().filter(|value| *value > 0);
    enabled("min-replicas-to-write").and(enabled("min-replicas-max-lag"))
}

/// Whether a master with these settings refuses writes soon after it loses its replicas.
pub(crate) fn stops_when_isolated(settings: &BTreeMap<String, String>) -> bool {
    isolated_write_secs(settings).is_some_and(|lag| lag <= MAX_SAFE_LAG_SECS)
}
