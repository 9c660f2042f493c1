//! Decides which server is the master. It does no I/O, and reads no clock.
//!
//! | the server that a handshake has reached | becomes the master |
//! |---|---|
//! | a replica of the master that was promoted | at once |
//! | another one that was promoted from the same old master | once the name no longer lists the master |
//! | a *predecessor*: the master was promoted from it, or the keeper has left it | after a [standoff](Standoff) |
//! | another run at the master's address | if it is younger, or the keeper has lost a connection there |
//! | an unrelated one at another address | after three lookups without the master, or one if that is silent |
//!
//! The last, and a predecessor, also take over from a master that was demoted or is gone.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Change;
use super::pause::{Pause, RECENT};
use super::run::{ReportedRun, ServerRun};
use crate::backend::redis::reply::Role;
use crate::base::clock::Moment;
use crate::base::random::HashSet;
use crate::engine::StepError;

pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// So many lookups in a row must lack a master. Fewer could come from caches that disagree for a moment.
pub(super) const MISSES_TO_MOVE: u32 = 3;

/// After so many, which take five minutes, no cache is to blame. The name has moved back, and new processes follow it.
const MISSES_TO_RETURN: u32 = 150;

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
        self.listed.is_empty() || address.is_some_and(|address| self.listed.contains(&address))
    }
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
const SECOND_MASTER: Admission = Admission::Reject(Rejection::SecondMaster);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The name does not list it, or has only just begun to.
    Stranger,
    /// A master that the name lists too, or that the keeper has left.
    SecondMaster,
}

/// The name leads back to a predecessor that is still a master.
///
/// The resolver may be stale, or the name may have moved back, and new processes lock there. So the keeper uses neither.
#[derive(Clone, Copy)]
pub(super) struct Standoff {
    pub(super) rival: Option<SocketAddr>,
    since: Moment,
    last_seen: Moment,
}

impl Standoff {
    /// Whether it has lasted for three lookups. The keeper then gives up its holds, which the rival does not protect.
    pub(super) fn is_lasting(&self) -> bool {
        self.last_seen.since(self.since) > LOOKUP_INTERVAL * (MISSES_TO_MOVE - 1) - LOOKUP_INTERVAL / 4
    }
}

/// What has happened to the master since its last handshake.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Health {
    #[default]
    Sound,
    /// A connection to it has broken, or is overdue.
    Suspect,
    /// In this time, new connections have not reached it.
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
    pub(super) standoff: Option<Standoff>,
    /// How many lookups in a row have lacked the master.
    pub(super) misses: u32,
    /// The histories of its predecessors.
    predecessors: HashSet<Arc<str>>,
    /// Where and when the keeper has left the latest. If that restarts there, it has a new history.
    former_address: Option<(SocketAddr, Moment)>,
    /// The ids of the masters that the keeper has moved away from.
    left: HashSet<Arc<str>>,
    /// The id of the master from which it has moved back to a predecessor. If that restarts, no history links the two.
    successor: Option<Arc<str>>,
}

impl MasterRule {
    pub(super) fn new(is_plain: bool) -> Self {
        Self {
            is_plain,
            ..Self::default()
        }
    }

    fn is_predecessor(&self, address: Option<SocketAddr>, found: &ReportedRun) -> bool {
        (found.history.as_ref()).is_some_and(|history| self.predecessors.contains(history))
            || self.former_address.is_some_and(|(former, _)| Some(former) == address)
            || self.left.contains(&found.id)
    }

    fn is_promoted(&self, found: &ReportedRun, current: &ReportedRun) -> bool {
        found.was_replica_of(current) || self.successor.as_ref() == Some(&found.id)
    }

    /// Whether a master is a predecessor, or was promoted from one.
    pub(super) fn is_related(&self, address: Option<SocketAddr>, found: &ReportedRun) -> bool {
        self.is_predecessor(address, found)
            || (found.former_history.as_ref()).is_some_and(|history| self.predecessors.contains(history))
    }

    pub(super) fn has_lasting_standoff(&self) -> bool {
        self.standoff.is_some_and(|standoff| standoff.is_lasting())
    }

    /// Judges a server, and notes the result. The keeper has known the deployment for `acquainted`.
    pub(super) fn admit(&mut self, contact: &Contact<'_>, acquainted: Duration, now: Moment) -> Admission {
        let is_replica = self.is_plain && contact.role == Role::Replica;
        let (found, current) = match (&contact.run, self.run.clone()) {
            (Ok(found), Some(current)) if found.id == current.reported.id => return self.confirm(contact, found, now),
            (Ok(found), Some(current)) if !is_replica => (found, current),
            // A node of a cluster, or one that the sentinels name, may have restarted under another address.
            (Ok(found), None) if !is_replica => {
                let has_restarted = !self.is_plain && found.is_younger_than(acquainted.min(RECENT));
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
            Admission::Reject(rejection) => self.reject(rejection, contact, found, now),
            admission => self.adopt(admission, contact, found, now),
        }
    }

    /// Applies the table above to a master that is not the `current` one.
    fn judge(&self, contact: &Contact<'_>, found: &ReportedRun, current: &ServerRun, now: Moment) -> Admission {
        let is_at_same_address = contact.listed.is_empty() || contact.address == self.address;
        let is_current_listed = contact.lists(self.address);
        let is_younger = current.is_older_than(found, now);
        let is_promoted = self.is_promoted(found, &current.reported);
        let is_related = is_promoted || self.is_related(contact.address, found);

        // Some proxies report another id on each connection.
        if is_at_same_address && !is_related && !is_younger && self.health == Health::Sound {
            return Admission::Join;
        }
        if !contact.lists(contact.address) {
            return STRANGER;
        }
        if is_at_same_address && !is_related {
            return RESTART;
        }
        if is_promoted || self.is_given_up() {
            return MOVE;
        }
        if is_related {
            let is_listed_beside = is_current_listed && !is_at_same_address;
            let must_wait = self.is_predecessor(contact.address, found) || is_listed_beside;
            return if must_wait { SECOND_MASTER } else { MOVE };
        }

        match self.health {
            _ if self.misses >= MISSES_TO_MOVE => MOVE,
            _ if is_current_listed => SECOND_MASTER,
            Health::Silent { .. } if is_younger && found.uptime < RECENT => RESTART,
            // The keepers that still reach the master need their three lookups.
            Health::Silent { .. } => Admission::Change(Change::Move {
                lookups: MISSES_TO_MOVE + 1 - self.misses,
            }),
            _ => STRANGER,
        }
    }

    fn is_given_up(&self) -> bool {
        let is_gone = matches!(self.health, Health::Silent { since, until } if until.since(since) >= GONE_AFTER);
        is_gone || self.health == Health::Demoted || self.misses >= MISSES_TO_RETURN
    }

    /// Notes that the server is the current master.
    fn confirm(&mut self, contact: &Contact<'_>, found: &ReportedRun, now: Moment) -> Admission {
        if self.is_plain && contact.role == Role::Replica {
            return self.demote(now).map_or(Admission::Join, Admission::Change);
        }

        self.run = Some(ServerRun::after(self.run.take(), found.clone(), now));
        self.predecessors.extend(found.former_history.clone());
        self.health = Health::Sound;
        if contact.lists(contact.address) {
            self.address = contact.address;
            self.note_lookup(true, now);
        }
        Admission::Join
    }

    /// Makes the server the current master.
    fn adopt(&mut self, admission: Admission, contact: &Contact<'_>, found: &ReportedRun, now: Moment) -> Admission {
        let old = self.run.take();
        if let (Admission::Change(Change::Move { .. }), Some(old)) = (admission, &old) {
            self.leave(&old.reported, contact.address, found, now);
        }
        self.predecessors.extend(found.former_history.clone());
        self.run = Some(ServerRun::after(old, found.clone(), now));
        self.health = Health::Sound;
        if contact.lists(contact.address) {
            (self.address, self.standoff, self.misses) = (contact.address, None, 0);
        }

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

    /// Remembers the `old` master, which the keeper leaves for the one that it has `found` at `address`.
    fn leave(&mut self, old: &ReportedRun, address: Option<SocketAddr>, found: &ReportedRun, now: Moment) {
        let is_promoted = self.is_promoted(found, old);
        self.successor = None;
        if !is_promoted && self.is_predecessor(address, found) {
            self.successor = Some(Arc::clone(&old.id));
            self.predecessors.clear();
        } else if is_promoted || self.is_related(address, found) {
            self.predecessors.extend(old.history.clone());
            self.former_address = self.address.map(|address| (address, now));
        }
        self.former_address.take_if(|(former, _)| Some(*former) == address);
        self.left.insert(Arc::clone(&old.id));
        self.left.remove(&found.id);
    }

    /// Notes a master that is not admitted. A predecessor in place of the current one is a standoff.
    fn reject(&mut self, rejection: Rejection, contact: &Contact<'_>, found: &ReportedRun, now: Moment) -> Admission {
        let is_at_same_address = contact.address == self.address;
        match rejection {
            _ if !is_at_same_address => {}
            // The master may only have restarted, and still serve the keepers whose resolvers list it.
            Rejection::Stranger => self.note_refusal(),
            _ => self.note_silence(now),
        }

        let is_instead = contact.lists(contact.address) && (is_at_same_address || !contact.lists(self.address));
        if is_instead && self.is_predecessor(contact.address, found) {
            self.standoff = Some(Standoff {
                rival: contact.address,
                since: self.standoff.map_or(now, |standoff| standoff.since),
                last_seen: now,
            });
        }
        Admission::Reject(rejection)
    }

    /// Notes a replica where the master or its rival may have been.
    fn note_replica_at(&mut self, address: Option<SocketAddr>, now: Moment) {
        if address == self.address {
            self.note_silence(now);
        }
        if self.standoff.is_some_and(|standoff| standoff.rival == address) {
            self.end_standoff(now);
        }
    }

    /// Notes that the master has become a replica, unless that is known.
    pub(super) fn demote(&mut self, now: Moment) -> Option<Change> {
        self.end_standoff(now);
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

    pub(super) fn note_lookup(&mut self, lists_master: bool, now: Moment) {
        self.misses = if lists_master { 0 } else { self.misses.saturating_add(1) };
        if lists_master {
            self.end_standoff(now);
        }
    }

    /// Forgets an old address, a silence that nobody has checked again, and a standoff whose rival is gone.
    pub(super) fn advance_to(&mut self, now: Moment) {
        (self.former_address).take_if(|(_, left)| now.since(*left) >= LOOKUP_INTERVAL * MISSES_TO_RETURN);
        if matches!(self.health, Health::Silent { until, .. } if now.since(until) > LOOKUP_INTERVAL * (MISSES_TO_MOVE + 1))
        {
            self.health = Health::Suspect;
        }
        if (self.standoff).is_some_and(|standoff| now.since(standoff.last_seen) >= GONE_AFTER) {
            self.end_standoff(now);
        }
    }

    /// The processes that have started during a long standoff have locked on the rival, and must follow first.
    fn end_standoff(&mut self, now: Moment) {
        if self.standoff.take().is_some_and(|standoff| standoff.is_lasting()) {
            self.pause.extend(LOOKUP_INTERVAL, now);
        }
    }
}
