//! A *standoff*: the URL leads to a *rival*, another master on which other processes may lock. The keeper uses neither.

use std::net::SocketAddr;
use std::time::Duration;

use super::lookups::LASTING_AFTER;
use super::pause::RECENT;
use crate::base::clock::Moment;

/// Why a master is a rival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rivalry {
    /// The name leads back to the rival, which is a former master.
    LedBack,
    /// The name lists the rival beside the master, and the two have different data.
    OtherData,
    /// The name lists both, and the user may not compare their data.
    Forbidden,
    /// The name lists both, and the comparison has had no result yet.
    Unproven,
}

pub(super) struct Rival {
    pub(super) address: Option<SocketAddr>,
    pub(super) rivalry: Rivalry,
    since: Moment,
    pub(super) last_seen: Moment,
    /// Until when one of the two masters may be a replica that has just started, and is about to be demoted.
    pub(super) young_until: Moment,
    /// Whether the standoff has lasted for so long that the keeper has given up its holds.
    is_lasting: bool,
}

/// There is a standoff while there is a rival.
#[derive(Default)]
pub(super) struct Rivals(Vec<Rival>);

impl Rivals {
    pub(super) fn has_lasting(&self) -> bool {
        self.0.iter().any(|rival| rival.is_lasting)
    }

    /// The rival that is the least likely to go away by itself, if there is a standoff.
    pub(super) fn worst(&self) -> Option<&Rival> {
        self.0.iter().min_by_key(|rival| rival.young_until)
    }

    pub(super) fn contains(&self, address: Option<SocketAddr>) -> bool {
        self.0.iter().any(|rival| rival.address == address)
    }

    /// Notes a rival, with its uptime and that of the keeper's `own` master.
    pub(super) fn note(
        &mut self,
        address: Option<SocketAddr>,
        rivalry: Rivalry,
        [uptime, own]: [Duration; 2],
        now: Moment,
    ) {
        let earlier = self.0.extract_if(.., |rival| rival.address == address).next();
        let (since, was_lasting) = earlier.map_or((now, false), |rival| (rival.since, rival.is_lasting));

        // A young rival has holders only if it is the older of the two: its keepers then take this master for a newcomer.
        let may_have_holders = match rivalry {
            Rivalry::LedBack => true,
            Rivalry::OtherData | Rivalry::Forbidden => uptime >= RECENT || uptime > own,
            Rivalry::Unproven => false,
        };
        self.0.push(Rival {
            address,
            rivalry,
            since,
            last_seen: now,
            // Without the second bound, a rival that crashes in a loop would make calls wait forever.
            young_until: (now.plus(RECENT.saturating_sub(uptime.min(own)))).min(since.plus(RECENT)),
            is_lasting: was_lasting || (may_have_holders && now.since(since) > LASTING_AFTER),
        });
    }

    /// Returns whether one of the removed rivals was lasting.
    pub(super) fn remove(&mut self, is_over: impl Fn(&Rival) -> bool) -> bool {
        let removed = self.0.extract_if(.., |rival| is_over(rival));
        removed.filter(|rival| rival.is_lasting).count() > 0
    }
}

impl Rival {
    pub(super) const fn is_proven(&self) -> bool {
        matches!(self.rivalry, Rivalry::LedBack | Rivalry::OtherData)
    }

    /// What the errors say, for a URL that names `server`, and whose master is at `home`.
    pub(super) fn describe(&self, server: &str, home: Option<SocketAddr>, now: Moment) -> String {
        let advice = match self.rivalry {
            Rivalry::Forbidden => {
                "they may only be two proxies, but to find that out, this user needs the permissions \
                 ~lockkeeper_probe:* +set +pexpire"
            }
            _ if now < self.young_until => "one has just started, and may be about to become a replica",
            Rivalry::Unproven => "they may only be two proxies, but their data could not be compared",
            _ => {
                "if both are still up, demote one (see \"Demoting one of two masters\" in the guide's Maintenance chapter)"
            }
        };
        format!(
            "{server} has led to two masters, which can grant the same lock: to {} and to {}; to see their locks, \
             inspect each by its address; {advice}",
            shown(home),
            shown(self.address)
        )
    }
}

pub(super) fn shown(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
}
