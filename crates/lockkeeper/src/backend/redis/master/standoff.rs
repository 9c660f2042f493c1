//! A *standoff*: the URL leads to a *rival*, another master on which other processes may lock. The keeper uses neither.

use std::net::SocketAddr;

use super::lookups::LASTING_AFTER;
use crate::base::clock::Moment;

/// Why a master is a rival.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rivalry {
    /// The name leads back to the rival, which is a former master.
    LedBack,
    /// The name lists the rival beside the master, and the two have different data.
    Listed,
    /// Like `Listed`, but the rival may be a replica that is starting, or the proof is missing. That costs no hold.
    Tentative,
}

pub(super) struct Rival {
    pub(super) address: Option<SocketAddr>,
    pub(super) rivalry: Rivalry,
    since: Moment,
    pub(super) last_seen: Moment,
    /// Whether the keeper has given up its holds, which the rival does not protect.
    is_lasting: bool,
}

/// There is a standoff while there is a rival.
#[derive(Default)]
pub(super) struct Rivals(Vec<Rival>);

impl Rivals {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_lasting(&self) -> bool {
        self.0.iter().any(|rival| rival.is_lasting)
    }

    /// Where the oldest rival is, if that is known.
    pub(super) fn first_address(&self) -> Option<SocketAddr> {
        self.0.first()?.address
    }

    pub(super) fn contains(&self, address: Option<SocketAddr>) -> bool {
        self.0.iter().any(|rival| rival.address == address)
    }

    pub(super) fn note(&mut self, address: Option<SocketAddr>, rivalry: Rivalry, now: Moment) {
        match self.0.iter_mut().find(|rival| rival.address == address) {
            Some(rival) => {
                (rival.rivalry, rival.last_seen) = (rivalry, now);
                rival.is_lasting |= rivalry != Rivalry::Tentative && now.since(rival.since) > LASTING_AFTER;
            }
            None => self.0.push(Rival {
                address,
                rivalry,
                since: now,
                last_seen: now,
                is_lasting: false,
            }),
        }
    }

    /// Returns whether one of the removed rivals was lasting.
    pub(super) fn remove(&mut self, is_over: impl Fn(&Rival) -> bool) -> bool {
        let removed = self.0.extract_if(.., |rival| is_over(rival));
        removed.filter(|rival| rival.is_lasting).count() > 0
    }
}
