//! The election. Redisson has no such object, so the layout is Lockkeeper's own.
//!
//! An election is stored much like a mutex: a hash under its name, whose TTL is the leader's lease. It has three
//! fields:
//!
//! - `mode`, which is always `election`;
//! - the leader's owner id, whose value is the description that it gave of itself as a candidate;
//! - the grant record, whose fencing token is the number of the *term*, which is the hold of one leader.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::{GrantRecord, StoredKeys};
use crate::base::kind::ObjectKind;
use crate::base::token::Token;
use crate::engine::{Holder, Inspection};

/// The message that is published when a term ends.
const TERM_ENDED: i64 = 0;
/// The message that is published when a term starts.
const TERM_STARTED: i64 = 1;

/// Implements the election's embedded steps and its script calls.
pub(super) struct ElectionSteps;

/// Describes an election for an inspection: its leader, and the term as the token. `None` if the hash is malformed.
pub(super) fn inspect(
    fields: &BTreeMap<String, String>,
    stored: &StoredKeys,
    grant: Option<GrantRecord>,
) -> Option<Inspection> {
    // The caller has already taken the grant record out of `fields`, so the only field besides `mode` is the leader's.
    let (owner, candidate) = fields.iter().find(|(field, _)| *field != "mode")?;
    Some(Inspection {
        token: Some(Token::new(grant?.first)),
        holders: vec![Holder::new(owner.clone(), stored.time_left)],
        candidate: Some(candidate.clone()),
        ..Inspection::of_kind(ObjectKind::Election)
    })
}
