//! The election: a hash in our own layout, with the leader's owner id, its candidate's description and its grant record.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

use std::collections::BTreeMap;

use crate::backend::recipes::stored::{GrantRecord, StoredKeys};
use crate::base::kind::ObjectKind;
use crate::base::token::Token;
use crate::engine::{Holder, Inspection};

/// The messages on the channel.
const TERM_ENDED: i64 = 0;
const TERM_STARTED: i64 = 1;

pub(super) struct ElectionSteps;

/// Reports the leader, with the term as the token.
pub(super) fn inspect(
    fields: &BTreeMap<String, String>,
    stored: &StoredKeys,
    grant: Option<GrantRecord>,
) -> Option<Inspection> {
    let (owner, candidate) = fields.iter().find(|(field, _)| *field != "mode")?;
    Some(Inspection {
        token: Some(Token::new(grant?.first)),
        holders: vec![Holder::new(owner.clone(), stored.time_left)],
        candidate: Some(candidate.clone()),
        ..ObjectKind::Election.into()
    })
}
