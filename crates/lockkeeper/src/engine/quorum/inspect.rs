//! One view of a name, made of what each node has.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Members;
use super::round::Round;
use crate::base::token::Token;
use crate::engine::{Answer, Holder, Inspect, Inspection, Lane, NodeInspection, Reply, StepError};

/// How long slow nodes are waited for at least, once a majority has answered: an operator wants to see all of them.
const GRACE: Duration = Duration::from_millis(200);

pub(super) async fn inspect(
    members: &Arc<Members>,
    lane: Lane,
    step: Inspect,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = members.now();
    let mut round = Round::new();
    for node in 0..members.nodes.len() {
        let (members, step) = (Arc::clone(members), step.clone());
        round.ask(node, async move {
            let answer = members.nodes[node].ask(lane, step, until).await?;
            Ok(answer.reply)
        });
    }
    let found = round.of_majority(members, GRACE).await?;
    Ok(Answer {
        reply: Reply::Inspected(merged(members, found)),
        sent,
        server_time: 0,
    })
}

fn merged(members: &Members, found: Vec<Option<Inspection>>) -> Inspection {
    let known: Vec<&Inspection> = found.iter().flatten().collect();
    // Of what a majority has: who holds it, and what it is.
    let mut kinds: HashMap<(Option<_>, Option<_>), usize> = HashMap::new();
    let mut holders: HashMap<&str, Vec<&Holder>> = HashMap::new();
    for inspection in &known {
        *kinds.entry((inspection.kind, inspection.layout)).or_default() += 1;
        for holder in &inspection.holders {
            holders.entry(&holder.owner).or_default().push(holder);
        }
    }
    let agreed = kinds.into_iter().max_by_key(|(_, count)| *count);
    let (kind, layout) = agreed.map_or((None, None), |(kind, _)| kind);
    let mut holders: Vec<Holder> = holders
        .into_values()
        .filter_map(|seen| held_by_majority(seen, members.needed))
        .collect();
    holders.sort_by(|one, next| one.owner.cmp(&next.owner));
    Inspection {
        kind,
        layout,
        holders,
        token: last_token(&known, members.needed),
        nodes: members
            .nodes
            .iter()
            .zip(&found)
            .map(|(member, found)| NodeInspection {
                node: member.name().to_owned(),
                holders: found.as_ref().map(|found| found.holders.clone()),
            })
            .collect(),
        ..Inspection::default()
    }
}

/// The highest token that a majority has reached: a node that granted late may be ahead.
fn last_token(known: &[&Inspection], needed: usize) -> Option<Token> {
    let mut tokens: Vec<Option<Token>> = known.iter().map(|inspection| inspection.token).collect();
    tokens.sort_unstable_by(|one, next| next.cmp(one));
    tokens.get(needed - 1).copied().flatten()
}

/// A holder whom a majority has on record, until the moment at which fewer than a majority have it.
fn held_by_majority(mut seen: Vec<&Holder>, needed: usize) -> Option<Holder> {
    // The longest first.
    seen.sort_by_key(|holder| std::cmp::Reverse(holder.time_left.unwrap_or(Duration::MAX)));
    seen.get(needed - 1).map(|holder| (*holder).clone())
}
