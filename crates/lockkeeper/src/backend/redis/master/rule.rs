//! Decides which server is the master. It does no I/O, and reads no clock.
//!
//! Another master is judged by its [`Relation`] to the current one, and by how the host name lists the two:
//!
//! | the other master | listed beside the current one | listed instead, or at its address |
//! |---|---|---|
//! | was promoted from the current one | takes over | takes over |
//! | is its predecessor | is ignored | [standoff](super::standoff) |
//! | was left by the keeper | standoff, if its data differ | standoff |
//! | is a sibling, or the keeper has returned from it | the same | takes over |
//! | is unrelated | the same | takes over after three lookups, or as a restart |
//!
//! Any listed master takes over from one that was demoted or is gone.

use std::net::SocketAddr;
use std::time::Duration;

use super::Change;
use super::former::{FormerMasters, Relation};
use super::lookups::{LOOKUP_INTERVAL, MISSES_TO_MOVE, MISSES_TO_RETURN, UNLISTED_AFTER};
use super::pause::{Pause, RECENT};
use super::run::{ReportedRun, ServerRun};
use super::standoff::{Rival, Rivalry, Rivals};
use crate::backend::redis::reply::Role;
use crate::base::clock::Moment;
use crate::engine::StepError;

/// A master counts as gone once it has not replied for this long.
const GONE_AFTER: Duration = Duration::from_secs(15);

/// A server that a handshake or the lookout has reached.
pub(in crate::backend::redis) struct Contact<'a> {
    /// `None` if only the driver knows it.
    pub(in crate::backend::redis) address: Option<SocketAddr>,
    /// Where the host name leads. Empty unless the keeper follows one.
    pub(in crate::backend::redis) listed: &'a [SocketAddr],
    pub(in crate::backend::redis) role: Role,
    /// An error if the server does not tell.
    pub(in crate::backend::redis) run: Result<ReportedRun, StepError>,
}

impl Contact<'_> {
    fn lists(&self, address: Option<SocketAddr>) -> bool {
        lists(self.listed, address)
    }
}

/// A URL without a host name counts as listing every address.
fn lists(listed: &[SocketAddr], address: Option<SocketAddr>) -> bool {
    listed.is_empty() || address.is_some_and(|address| listed.contains(&address))
}

/// Where another master is, and how the host name lists it and the current one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    Unlisted,
    AtSameAddress,
    Beside,
    Instead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Join,
    /// The server replaces the master, or is that master in a new role.
    Change(Change),
    Reject(Rejection),
}

const RESTART: Admission = Admission::Change(Change::Restart);
const MOVE: Admission = Admission::Change(Change::Move { lookups: 1 });
const STRANGER: Admission = Admission::Reject(Rejection::Stranger);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The name does not list the server, or has only just begun to.
    Stranger,
    /// The name lists the server beside the master, which was promoted from it.
    Superseded,
    /// The name lists the server beside the master, and nothing shows which of the two is the newer one.
    Unordered,
    /// The name leads back to a former master. The resolver may be stale, or the name may have moved back for good.
    LedBack,
}

/// Whether an [unordered](Rejection::Unordered) master is really a second one. Proxies often have ids of their own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    SameData,
    OtherData,
    /// A reply or a connection is missing, and the address has never led to the same data.
    Unanswered,
    /// One of the two servers accepts no writes for now, so it grants nothing either.
    Failed,
    Refused,
    /// The keeper has never acquired, so it writes nothing.
    PutOff,
}

/// What has happened to the master since its last handshake.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Health {
    #[default]
    Sound,
    /// A connection to the master has broken, or is overdue.
    Suspect,
    /// In this time, new connections have not reached the master.
    Silent {
        since: Moment,
        until: Moment,
    },
    Demoted,
}

/// What a keeper knows about the master of one shard.
#[derive(Default)]
pub(super) struct MasterRule {
    /// Whether the URL's address alone leads to the master, so that it may also lead to other servers.
    is_plain: bool,
    pub(super) run: Option<ServerRun>,
    pub(super) address: Option<SocketAddr>,
    health: Health,
    pub(super) pause: Pause,
    pub(super) rivals: Rivals,
    /// How many lookups in a row have lacked the master.
    pub(super) misses: u32,
    former_masters: FormerMasters,
}

impl MasterRule {
    pub(super) fn new(is_plain: bool) -> Self {
        Self {
            is_plain,
            ..Self::default()
        }
    }

    pub(super) fn relation(&self, contact: &Contact<'_>) -> Relation {
        match (&contact.run, &self.run) {
            (Ok(found), Some(current)) => self.former_masters.relation(contact.address, found, &current.reported),
            _ => Relation::Unrelated,
        }
    }

    fn listing(&self, contact: &Contact<'_>) -> Listing {
        if !contact.lists(contact.address) {
            Listing::Unlisted
        } else if contact.listed.is_empty() || contact.address == self.address {
            Listing::AtSameAddress
        } else if contact.lists(self.address) {
            Listing::Beside
        } else {
            Listing::Instead
        }
    }

    /// Judges a server, and notes the result. The keeper first reached the deployment `known_for` ago.
    pub(super) fn admit(&mut self, contact: &Contact<'_>, known_for: Duration, now: Moment) -> Admission {
        if let Ok(found) = &contact.run {
            self.former_masters.note_meeting(found, contact.role, now);
        }

        let is_replica = self.is_plain && contact.role == Role::Replica;
        let (found, current) = match (&contact.run, self.run.clone()) {
            (Ok(found), Some(current)) if found.id == current.reported.id => return self.confirm(contact, found, now),
            (Ok(found), Some(current)) if !is_replica => (found, current),
            // A node of a cluster, or one that the sentinels name, may have restarted under another address.
            (Ok(found), None) if !is_replica => {
                let has_restarted = !self.is_plain && found.is_younger_than(known_for.min(RECENT));
                let admission = if has_restarted { RESTART } else { Admission::Join };
                return self.adopt(admission, contact, found, now);
            }
            // A replica serves only inspections. A server that does not tell can only be believed.
            _ => {
                if is_replica {
                    self.note_replica_at(contact.address, now);
                }
                return if contact.lists(contact.address) {
                    Admission::Join
                } else {
                    STRANGER
                };
            }
        };

        match self.judge(contact, found, &current, now) {
            Admission::Reject(rejection) => self.reject(rejection, contact, now),
            admission => self.adopt(admission, contact, found, now),
        }
    }

    /// Applies the table above to a master that is not the `current` one.
    fn judge(&self, contact: &Contact<'_>, found: &ReportedRun, current: &ServerRun, now: Moment) -> Admission {
        use Listing::{AtSameAddress, Beside, Instead, Unlisted};
        use Relation::{Left, Predecessor, Promoted, ReturnedFrom, Sibling, Unrelated};

        let is_younger = current.is_older_than(found, now);
        // Some proxies report another id on each connection.
        let may_be_same_run = !is_younger && self.health == Health::Sound;

        match (self.relation(contact), self.listing(contact)) {
            (Unrelated, AtSameAddress) if may_be_same_run => Admission::Join,
            (Unrelated, Unlisted) if may_be_same_run && contact.address == self.address => Admission::Join,
            (_, Unlisted) => STRANGER,
            (Unrelated, AtSameAddress) => RESTART,
            (Promoted, _) => MOVE,
            _ if self.is_given_up() => MOVE,
            (Predecessor, Beside) => Admission::Reject(Rejection::Superseded),
            (_, Beside) => Admission::Reject(Rejection::Unordered),
            (Predecessor | Left, _) => Admission::Reject(Rejection::LedBack),
            (Sibling | ReturnedFrom, _) => MOVE,
            (Unrelated, Instead) => match self.health {
                _ if self.misses >= MISSES_TO_MOVE => MOVE,
                Health::Silent { .. } if is_younger && found.uptime < RECENT => RESTART,
                // The keepers that still reach the master need their three lookups.
                Health::Silent { .. } => Admission::Change(Change::Move {
                    lookups: MISSES_TO_MOVE + 1 - self.misses,
                }),
                _ => STRANGER,
            },
        }
    }

    /// Whether only a [`Comparison`] can tell if this master is a rival.
    pub(super) fn is_unordered(&self, contact: &Contact<'_>, now: Moment) -> bool {
        let (Ok(found), Some(current)) = (&contact.run, &self.run) else {
            return false;
        };
        self.judge(contact, found, current, now) == Admission::Reject(Rejection::Unordered)
    }

    pub(super) fn note_comparison(&mut self, contact: &Contact<'_>, comparison: Comparison, now: Moment) {
        let address = contact.address;
        match comparison {
            Comparison::OtherData => {
                // A replica's pod can be an empty master for a few seconds.
                let is_old = contact.run.as_ref().is_ok_and(|run| run.uptime >= RECENT);
                let rivalry = if is_old { Rivalry::Listed } else { Rivalry::Tentative };
                self.rivals.note(address, rivalry, now);
            }
            Comparison::Unanswered => self.rivals.note(address, Rivalry::Tentative, now),
            Comparison::Failed if self.rivals.contains(address) => self.rivals.note(address, Rivalry::Tentative, now),
            _ => self.remove_rivals(now, |rival| rival.address == address),
        }
    }

    fn is_given_up(&self) -> bool {
        let is_gone = matches!(self.health, Health::Silent { since, until } if until.since(since) >= GONE_AFTER);
        is_gone || self.health == Health::Demoted || self.misses >= MISSES_TO_RETURN
    }

    /// Notes that the server is the current master.
    fn confirm(&mut self, contact: &Contact<'_>, found: &ReportedRun, now: Moment) -> Admission {
        if self.is_plain && contact.role == Role::Replica {
            return self.demote().map_or(Admission::Join, Admission::Change);
        }

        self.use_run(contact, found, now);
        Admission::Join
    }

    fn use_run(&mut self, contact: &Contact<'_>, found: &ReportedRun, now: Moment) {
        self.run = Some(ServerRun::after(self.run.take(), found.clone(), now));
        self.former_masters.note_origin_of(found);
        self.health = Health::Sound;
        if contact.lists(contact.address) {
            self.address = contact.address;
            self.note_lookup(contact.listed, true, now);
            self.remove_rivals(now, |rival| rival.address == contact.address);
        }
    }

    /// Makes the server the current master.
    fn adopt(&mut self, admission: Admission, contact: &Contact<'_>, found: &ReportedRun, now: Moment) -> Admission {
        if let (Admission::Change(Change::Move { .. }), Some(old)) = (admission, &self.run) {
            (self.former_masters).note_move((self.address, &old.reported), (contact.address, found), now);
        }
        if admission != Admission::Join {
            // A survey follows, and judges them against the new master.
            self.rivals = Rivals::default();
        }
        self.use_run(contact, found, now);

        if let Admission::Change(Change::Move { lookups }) = admission {
            self.pause.extend(LOOKUP_INTERVAL * lookups, now);
        }
        // A replica gets the locks from its master, so its promotion is no restart.
        let was_promoted = admission != RESTART && found.former_history.is_some();
        if admission != Admission::Join && contact.role == Role::Master && !was_promoted {
            self.pause.note_restart(found.uptime, now);
        }
        admission
    }

    /// Notes a master that is not admitted.
    fn reject(&mut self, rejection: Rejection, contact: &Contact<'_>, now: Moment) -> Admission {
        match rejection {
            _ if contact.address != self.address => {}
            // The master may only have restarted, and still serve the keepers whose resolvers list it.
            Rejection::Stranger => self.note_refusal(),
            _ => self.note_silence(now),
        }

        match rejection {
            Rejection::LedBack => self.rivals.note(contact.address, Rivalry::LedBack, now),
            Rejection::Superseded => self.remove_rivals(now, |rival| rival.address == contact.address),
            Rejection::Stranger | Rejection::Unordered => {}
        }
        Admission::Reject(rejection)
    }

    /// Notes a replica where the master or its rival may have been.
    fn note_replica_at(&mut self, address: Option<SocketAddr>, now: Moment) {
        if address == self.address {
            self.note_silence(now);
        }
        self.remove_rivals(now, |rival| rival.address == address);
    }

    /// Notes that the master has become a replica, unless that is known.
    pub(super) fn demote(&mut self) -> Option<Change> {
        (std::mem::replace(&mut self.health, Health::Demoted) != Health::Demoted).then_some(Change::Demotion)
    }

    pub(super) fn note_suspicion(&mut self) {
        if self.health == Health::Sound {
            self.health = Health::Suspect;
        }
    }

    /// Notes that a new connection has not reached the master.
    pub(super) fn note_silence(&mut self, now: Moment) {
        self.health = match self.health {
            Health::Sound | Health::Suspect => Health::Silent { since: now, until: now },
            Health::Silent { since, .. } => Health::Silent { since, until: now },
            Health::Demoted => Health::Demoted,
        };
    }

    /// Notes that the master's address has replied, although it is of no use now. So the master is not gone.
    pub(super) fn note_refusal(&mut self) {
        if self.health != Health::Demoted {
            self.health = Health::Suspect;
        }
    }

    pub(super) fn note_lookup(&mut self, listed: &[SocketAddr], lists_master: bool, now: Moment) {
        self.misses = if lists_master { 0 } else { self.misses.saturating_add(1) };
        // Answers may take turns in listing a rival beside the master.
        let has_left = |rival: &Rival| {
            (lists_master && rival.rivalry == Rivalry::LedBack) || now.since(rival.last_seen) > UNLISTED_AFTER
        };
        self.remove_rivals(now, |rival| !lists(listed, rival.address) && has_left(rival));
    }

    /// Notes a failed question to any address. Time alone ends no standoff, because the lookups may be failing.
    pub(super) fn note_failed_question(&mut self, address: Option<SocketAddr>, is_final: bool, now: Moment) {
        let is_gone = |rival: &Rival| is_final || now.since(rival.last_seen) >= GONE_AFTER;
        self.remove_rivals(now, |rival| rival.address == address && is_gone(rival));
    }

    /// Forgets an old address, a silence that nobody has checked again, and a rival that nobody can ask.
    pub(super) fn advance_to(&mut self, now: Moment) {
        (self.former_masters).forget_addresses(LOOKUP_INTERVAL * MISSES_TO_RETURN, now);
        if let Health::Silent { until, .. } = self.health
            && now.since(until) > LOOKUP_INTERVAL * (MISSES_TO_MOVE + 1)
        {
            self.health = Health::Suspect;
        }
        self.remove_rivals(now, |rival| {
            rival.address.is_none() && now.since(rival.last_seen) >= GONE_AFTER
        });
    }

    /// The processes that have started during a long standoff have locked on the rival, and must follow first.
    fn remove_rivals(&mut self, now: Moment, is_over: impl Fn(&Rival) -> bool) {
        if self.rivals.remove(is_over) {
            self.pause.extend(LOOKUP_INTERVAL, now);
        }
    }
}
