//! Decides which server is the master. It does no I/O, and reads no clock.
//!
//! Another master is judged by its [`Relation`] to the current one, and by how the host name lists the two:
//!
//! | the other master | listed beside the current one | listed instead, or at its address |
//! |---|---|---|
//! | was promoted from the current one | takes over | takes over |
//! | is its predecessor | is ignored | [standoff](super::standoff) |
//! | was left by the keeper | standoff, unless it has the same data | standoff |
//! | is unrelated | standoff, unless it has the same data | takes over after three lookups, or as a restart |
//!
//! There are two exceptions. Any listed master takes over from one that was demoted or is gone. And for its first
//! minute, a master causes no standoff beside one that the keeper has used since before it started.

use std::net::SocketAddr;
use std::time::Duration;

use super::Change;
use super::former::{FormerMasters, Relation};
use super::lookups::{LOOKUP_INTERVAL, MISSES_TO_MOVE, MISSES_TO_RETURN, UNLISTED_AFTER};
use super::pause::{Pause, RECENT};
use super::run::{ROUNDING, ReportedRun, ServerRun};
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
    /// The master has changed since the handshake began.
    Outdated,
    /// The name does not list the server, or has only just begun to. Or the server has just started beside the master.
    Stranger,
    /// The name lists the server beside the master, which was promoted from it.
    Superseded,
    /// The name lists the server beside the master, and nothing shows which of the two is the newer one.
    Unordered,
    /// The name leads back to a former master. The resolver may be stale, or the name may have moved back for good.
    LedBack,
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
    pub(super) is_plain: bool,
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

    /// Judges a server, and notes the result.
    ///
    /// `known_for` is the time since the keeper's first contact with any node, if a restart can change a node's address.
    pub(super) fn admit(&mut self, contact: &Contact<'_>, known_for: Option<Duration>, now: Moment) -> Admission {
        if let Ok(found) = &contact.run {
            self.former_masters.note_meeting(found, contact.role, now);
        }

        let is_replica = self.is_plain && contact.role == Role::Replica;
        let (found, current) = match (&contact.run, self.run.clone()) {
            (Ok(found), Some(current)) if found.id == current.reported.id => return self.confirm(contact, found, now),
            (Ok(found), Some(current)) if !is_replica => (found, current),
            (Ok(found), None) if !is_replica => {
                let has_restarted = known_for.is_some_and(|known_for| found.uptime < RECENT.min(known_for + ROUNDING));
                let admission = if has_restarted { RESTART } else { Admission::Join };
                return self.adopt(admission, contact, found, now);
            }
            // A replica serves only inspections. A server that refuses `INFO` cannot be judged, so it is admitted.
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
        use Relation::{Left, Predecessor, Promoted, Unrelated};

        let is_younger = current.is_older_than(found, now);
        // Some proxies report another id on each connection.
        let may_be_same_run = !is_younger && self.health == Health::Sound;

        // This holds for at most one of two masters, so the keepers of the other one stop.
        let is_newcomer = found.is_younger_than(RECENT.min(now.since(current.first_seen)))
            && !self.is_silent_for(LOOKUP_INTERVAL)
            && !self.rivals.contains(contact.address);

        let relation = self.former_masters.relation(contact.address, found, &current.reported);
        match (relation, self.listing(contact)) {
            (Unrelated, AtSameAddress) if may_be_same_run => Admission::Join,
            (Unrelated, Unlisted) if may_be_same_run && contact.address == self.address => Admission::Join,
            (_, Unlisted) => STRANGER,
            (Unrelated, AtSameAddress) => RESTART,
            (Promoted, _) => MOVE,
            _ if self.is_given_up() => MOVE,
            (Predecessor, Beside) => Admission::Reject(Rejection::Superseded),
            (_, Beside) if is_newcomer => STRANGER,
            (_, Beside) => Admission::Reject(Rejection::Unordered),
            (Predecessor | Left, _) => Admission::Reject(Rejection::LedBack),
            (Unrelated, Instead) => match self.health {
                _ if self.misses >= MISSES_TO_MOVE => MOVE,
                Health::Silent { .. } if is_younger && found.uptime < RECENT => RESTART,
                // Keepers that still reach the master leave it only after `MISSES_TO_MOVE` lookups.
                Health::Silent { .. } => Admission::Change(Change::Move {
                    lookups: MISSES_TO_MOVE + 1 - self.misses,
                }),
                _ => STRANGER,
            },
        }
    }

    /// Notes whether a master that was not admitted is a rival, and why.
    pub(super) fn note_rivalry(&mut self, contact: &Contact<'_>, rivalry: Option<Rivalry>, now: Moment) {
        if let (Some(rivalry), Ok(found), Some(own)) = (rivalry, &contact.run, &self.run) {
            (self.rivals).note(contact.address, rivalry, [found.uptime, own.uptime(now)], now);
        } else {
            self.remove_rivals(now, |rival| rival.address == contact.address);
        }
    }

    fn is_given_up(&self) -> bool {
        self.is_silent_for(GONE_AFTER) || self.health == Health::Demoted || self.misses >= MISSES_TO_RETURN
    }

    fn is_silent_for(&self, time: Duration) -> bool {
        matches!(self.health, Health::Silent { since, until } if until.since(since) >= time)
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
        if let (Admission::Change(_), Some(old)) = (admission, &self.run) {
            (self.former_masters).note_change((self.address, &old.reported), (contact.address, found), now);
            // After a move, a survey judges them against the new master. A restart resolves nothing.
            self.rivals.remove(|_| admission != RESTART);
        }
        self.use_run(contact, found, now);

        if let Admission::Change(Change::Move { lookups }) = admission {
            self.pause.extend(LOOKUP_INTERVAL * lookups, now);
        }
        // A replica gets the locks from its master, so its promotion is no restart.
        let was_promoted = admission != RESTART && self.former_masters.origin_of(found).is_some();
        if admission != Admission::Join && contact.role == Role::Master && !was_promoted {
            self.pause.note_restart(found.uptime, now);
        }
        admission
    }

    /// Notes a master that is not admitted.
    fn reject(&mut self, rejection: Rejection, contact: &Contact<'_>, now: Moment) -> Admission {
        match rejection {
            _ if contact.address != self.address => {}
            // Another run at the master's address may be the restarted master, which must not count as gone.
            Rejection::Stranger => self.note_refusal(),
            _ => self.note_silence(now),
        }

        match rejection {
            Rejection::LedBack => self.note_rivalry(contact, Some(Rivalry::LedBack), now),
            Rejection::Superseded => self.note_rivalry(contact, None, now),
            Rejection::Outdated | Rejection::Stranger | Rejection::Unordered => {}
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

    /// Notes a failed question to any address. Mere time removes no rival, because this keeper may have been frozen.
    pub(super) fn note_failed_question(&mut self, address: Option<SocketAddr>, is_final: bool, now: Moment) {
        let is_gone = |rival: &Rival| is_final || now.since(rival.last_seen) >= GONE_AFTER;
        self.remove_rivals(now, |rival| rival.address == address && is_gone(rival));
    }

    /// Forgets a silence that nobody has checked again, and a rival that nobody can ask.
    pub(super) fn advance_to(&mut self, now: Moment) {
        if let Health::Silent { until, .. } = self.health
            && now.since(until) > LOOKUP_INTERVAL * (MISSES_TO_MOVE + 1)
        {
            self.health = Health::Suspect;
        }
        self.remove_rivals(now, |rival| {
            rival.address.is_none() && now.since(rival.last_seen) >= GONE_AFTER
        });
    }

    /// After a long standoff, other processes may hold locks on the rival. A pause gives them the time to notice its end.
    fn remove_rivals(&mut self, now: Moment, is_over: impl Fn(&Rival) -> bool) {
        if self.rivals.remove(is_over) {
            self.pause.extend(LOOKUP_INTERVAL, now);
        }
    }
}
