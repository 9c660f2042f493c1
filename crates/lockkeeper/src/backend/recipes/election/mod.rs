//! The election: a hash in our own layout, with the term, the leader's owner id and its candidate's description.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::StoredKeys;
use crate::base::kind::ObjectKind;
use crate::base::token::Token;
use crate::engine::{Holder, Inspection};

/// The messages on the channel.
const TERM_ENDED: i64 = 0;
const TERM_STARTED: i64 = 1;

/// The field with the term.
const TERM: &str = "term";

pub(super) struct ElectionSteps;

/// Reports the leader, with the term as the token.
pub(super) fn inspect(fields: &BTreeMap<String, String>, stored: &StoredKeys) -> Option<Inspection> {
    let mut leaders = fields.iter().filter(|(field, _)| *field != "mode" && *field != TERM);
    let (owner, candidate) = leaders.next()?;
    Some(Inspection {
        token: Some(Token::new(fields.get(TERM)?.parse().ok()?)),
        holders: vec![Holder::new(owner.clone(), stored.time_left)],
        candidate: Some(candidate.clone()),
        ..ObjectKind::Election.into()
    })
}
