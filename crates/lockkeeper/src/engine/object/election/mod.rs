//! The election: a hash of our own, of the leader with its candidate's text, and of its term.

mod embedded;
mod redis;

use crate::base::kind::ObjectKind;
use crate::base::token::Token;
use crate::engine::Layout;
use crate::engine::inspection::{Content, Facts, Holder, Inspection};
use crate::engine::spec::{LocalCallers, ObjectSpec, OwnerIds, ServerQueue};

pub(crate) static ELECTION: ObjectSpec = ObjectSpec {
    kind: ObjectKind::Election,
    inspect,
    mode: "election",
    layout: Layout::Redisson,
    channel: |name| name.prefixed("lockkeeper_election"),
    owner_ids: OwnerIds::Plain,
    local_callers: LocalCallers::Queued,
    server_queue: ServerQueue::None,
    member: None,
    not_on_quorum: Some("its terms would have to be numbered alike on all nodes; use a plain mutex, or one server"),
};

/// The field with the term.
const TERM: &str = "term";

pub(super) struct ElectionSteps;

/// The leader with its candidate's text, and the term as the token.
fn inspect(facts: &Facts) -> Option<Inspection> {
    let Content::Fields(fields) = &facts.content else {
        return None;
    };
    let mut leaders = fields.iter().filter(|(field, _)| *field != "mode" && *field != TERM);
    let (owner, candidate) = leaders.next()?;
    Some(Inspection {
        token: Some(Token::new(fields.get(TERM)?.parse().ok()?)),
        holders: vec![Holder::new(owner.clone(), facts.time_left)],
        candidate: Some(candidate.clone()),
        ..ObjectKind::Election.into()
    })
}
