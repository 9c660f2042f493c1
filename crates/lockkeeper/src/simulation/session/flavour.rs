//! The differences between etcd, ZooKeeper and PostgreSQL that the session model imitates.
//!
//! The trait `Session` leaves a store some choices, such as whether a read may return stale data. The model calls these
//! choices *freedoms*, and a *flavour* is the set of choices of one real store. This file also lists the defects that
//! tests can plant in the model.

use std::time::Duration;

use crate::backend::session::snapshot::{Role, TokenBlock};

/// The store that a model stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavour {
    /// Like etcd: tokens are fixed at the grant, and times are whole seconds.
    Etcd,
    /// Like ZooKeeper: reads can be stale, every call needs a session, and a heartbeat proves only the previous one.
    ZooKeeper,
    /// Like PostgreSQL: a crash undoes the releases that were not flushed, even if a read has already seen them.
    Postgres,
}

/// A bug that a test plants in the model on purpose, to prove that a check finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionDefect {
    /// A commit may take effect after `settle`.
    SettleDoesNothing,
    /// A session's proof counts from the reply to a heartbeat, instead of from when the heartbeat was sent.
    ProofCountsFromTheReply,
    /// The entries of a session stay after its end.
    EntriesOutliveTheirSession,
    /// Tokens start again after every few transactions.
    TokensFall,
}

/// How stale the result of a read can be, if the caller allows the read to lag.
pub(super) const MAX_LAG: Duration = Duration::from_millis(50);

/// What a store does where the trait leaves it a choice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Freedoms {
    /// Every call needs a live session, even a read.
    pub(super) needs_session: bool,
    /// A read returns stale data at random, if its caller allows that with `may_lag`.
    pub(super) lags: bool,
    /// A snapshot has the revision of the whole store, instead of that of its name.
    pub(super) has_global_revision: bool,
    pub(super) empty_check: EmptyCheck,
    /// The roles whose tokens are fixed when the entry is added.
    pub(super) tokens_at_entry: fn(Role) -> bool,
    /// How far one transaction raises the revision. With more than 1, the revisions themselves are the tokens.
    pub(super) revisions_per_write: u32,
    /// Each new entry has a position of its own, even within one transaction.
    pub(super) has_distinct_positions: bool,
    /// Only an inspection reports texts and the tokens of older entries.
    pub(super) omits_optional_fields: bool,
    /// The reply to a heartbeat proves only that the server has counted the previous heartbeat.
    pub(super) proves_previous_heartbeat: bool,
    /// Sessions and marks are leases of whole seconds. The server removes a mark whose lease has ended.
    pub(super) has_leases: bool,
    /// When a session removes its own entry, the removal is not flushed, so a crash restores the entry.
    pub(super) loses_releases: bool,
    /// A restart of the server restarts the timeouts of all sessions.
    pub(super) restarts_timeouts: bool,
    /// A name's parent node stays after its last entry is gone. The name is listed until that node is deleted.
    pub(super) keeps_parents: bool,
    pub(super) removal_report: RemovalReport,
    pub(super) entry_move: EntryMove,
}

/// What becomes of an entry that moves to another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryMove {
    KeepsKey,
    ChangesKey,
    Impossible,
}

/// Which contents of a name make the condition `if_empty` of a change fail.
#[derive(Clone, Copy, Debug)]
pub(super) enum EmptyCheck {
    Nothing,
    Entries,
    EntriesOrRecord,
}

/// What a watch reports when the first of its watched entries is removed.
#[derive(Clone, Copy, Debug)]
pub(super) enum RemovalReport {
    /// The revision of the removal, and whether a waiter for a mutex or an election has no entry left ahead of it.
    Full,
    /// Only that the entry was removed.
    Bare,
    /// The removal is reported only if it grants the waiter an exclusive lock. Otherwise the watch reports a change.
    OnlyGrants,
}

impl Flavour {
    /// All flavours.
    pub const ALL: [Self; 3] = [Self::Etcd, Self::ZooKeeper, Self::Postgres];

    pub(super) fn freedoms(self) -> Freedoms {
        let is_etcd = self == Self::Etcd;
        let is_zookeeper = self == Self::ZooKeeper;
        let (empty_check, removal_report, tokens_at_entry): (_, _, fn(Role) -> bool) = match self {
            Self::Etcd => (EmptyCheck::EntriesOrRecord, RemovalReport::Full, |role| {
                role == Role::Candidate
            }),
            Self::ZooKeeper => (EmptyCheck::Nothing, RemovalReport::Bare, |_| true),
            Self::Postgres => (EmptyCheck::Entries, RemovalReport::OnlyGrants, |role| {
                matches!(role, Role::Mutex | Role::Candidate)
            }),
        };

        Freedoms {
            empty_check,
            removal_report,
            tokens_at_entry,
            needs_session: is_zookeeper,
            lags: is_zookeeper,
            has_distinct_positions: is_zookeeper,
            omits_optional_fields: is_zookeeper,
            proves_previous_heartbeat: is_zookeeper,
            keeps_parents: is_zookeeper,
            entry_move: match self {
                Self::Etcd => EntryMove::KeepsKey,
                Self::ZooKeeper => EntryMove::Impossible,
                Self::Postgres => EntryMove::ChangesKey,
            },
            has_global_revision: is_etcd,
            has_leases: is_etcd,
            loses_releases: self == Self::Postgres,
            restarts_timeouts: self != Self::Postgres,
            revisions_per_write: if self == Self::Postgres { 1_024 } else { 1 },
        }
    }
}

impl Freedoms {
    /// The tokens of a grant at this revision.
    pub(super) const fn tokens_at(&self, revision: u64) -> TokenBlock {
        match self.revisions_per_write {
            1 => TokenBlock::of_transaction(revision),
            _ => TokenBlock {
                first: revision,
                size: 1,
            },
        }
    }

    /// The tokens of an entry that the transaction with this revision adds.
    pub(super) const fn tokens_of_entry(&self, revision: u64) -> TokenBlock {
        match self.revisions_per_write {
            1 => TokenBlock::of_transaction(revision),
            size => TokenBlock {
                first: revision + 1 - size as u64,
                size,
            },
        }
    }

    /// The lifetime that the server grants when asked for `length`. etcd rounds up to whole seconds.
    pub(super) fn granted(&self, length: Duration) -> Duration {
        if self.has_leases && length.subsec_nanos() > 0 {
            Duration::from_secs(length.as_secs() + 1)
        } else {
            length
        }
    }
}
