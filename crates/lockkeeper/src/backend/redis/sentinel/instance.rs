//! Parses a sentinel's entry for a master, a replica or a peer.

use std::collections::BTreeSet;
use std::time::Duration;

use redis::Value;

use crate::backend::redis::confirmation::{IN_TOUCH_WITHIN, Sighting};
use crate::backend::redis::reply::{HostAndPort, field};

/// A sentinel pings each instance at least this often.
const PING_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn number_field(entry: &Value, name: &str) -> Option<u64> {
    field(entry, name)?.parse().ok()
}

/// How many replicas a sentinel knows, by its replies to `SENTINEL MASTER` and `SENTINEL REPLICAS`.
///
/// The second omits those with `replica-announced no`. Both count a server once for each of its addresses.
pub(crate) fn distinct_replicas(master: &Value, replicas: &[Value]) -> Option<u32> {
    let ids = replicas
        .iter()
        .chain([master])
        .filter_map(|entry| field(entry, "runid"));
    let ids: Vec<_> = ids.filter(|id| !id.is_empty()).collect();
    let repeated = ids.len() - ids.iter().collect::<BTreeSet<_>>().len();

    let entries: usize = field(master, "num-slaves")?.parse().ok()?;
    entries.saturating_sub(repeated).try_into().ok()
}

/// A master, a replica or a peer, as one sentinel sees it.
#[derive(Clone, Debug)]
pub(super) struct Instance {
    pub(super) address: HostAndPort,
    /// Empty until the sentinel's first `INFO`.
    pub(super) run_id: String,
    pub(super) flags: String,
    /// How long ago it has last replied to a ping. `None` if it has not replied since the sentinel has learnt of it.
    pub(super) heard: Option<Duration>,
    missing_for: Option<Duration>,
}

impl Instance {
    pub(super) fn parse(entry: &Value) -> Option<Self> {
        let age = |name| number_field(entry, name).map(Duration::from_millis);
        let run_id = field(entry, "runid")?;
        let flags = field(entry, "flags")?;

        // A sentinel that restarts or is reset counts as a reply. The instance then has no id, and a ping that has been
        // unanswered for just as long.
        let heard = age("last-ok-ping-reply")?;
        let unanswered = age("last-ping-sent")?;
        let has_replied = unanswered + Duration::from_millis(1) < heard || (unanswered.is_zero() && !run_id.is_empty());

        // Without a connection, the sentinel may send no ping.
        let unreachable = if unanswered.is_zero() && has_flag(flags, "disconnected") {
            heard.saturating_sub(PING_PERIOD)
        } else {
            unanswered
        };
        let missing_for = unreachable.max(age("master-link-down-time").unwrap_or_default());

        Some(Self {
            address: (field(entry, "ip")?.to_owned(), field(entry, "port")?.parse().ok()?),
            run_id: run_id.to_owned(),
            flags: flags.to_owned(),
            heard: has_replied.then_some(heard),
            missing_for: (!missing_for.is_zero()).then_some(missing_for),
        })
    }

    pub(super) fn has_flag(&self, wanted: &str) -> bool {
        has_flag(&self.flags, wanted)
    }

    /// The flag `disconnected` would not do, because a promotion closes the sentinels' connections for a moment.
    pub(super) fn is_up(&self) -> bool {
        self.heard.is_some_and(|age| age <= IN_TOUCH_WITHIN)
    }

    pub(super) fn as_replica(&self) -> Sighting<'_> {
        Sighting {
            id: &self.run_id,
            address: &self.address,
            missing_for: self.missing_for,
        }
    }
}

fn has_flag(flags: &str, wanted: &str) -> bool {
    flags.split(',').any(|flag| flag == wanted)
}
