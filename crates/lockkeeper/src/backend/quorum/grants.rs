//! Chooses the fencing token of a hold from the tokens that the nodes have granted.
//!
//! Each node grants a token from its own clock, so the tokens differ. The chosen one must exceed the previous holder's
//! token. That holder has *written its token back* to a majority, and those nodes grant only higher ones. Any two
//! majorities share a node, so the highest token of *any* majority is high enough. The client takes the majority with
//! the lowest tokens. If five nodes grant 10, 11, 12, 13 and 99, it takes 12.
//!
//! A node with a wrong clock or a corrupt key may grant a token that is far too high. If that token was chosen and
//! written back, all nodes would stay that far ahead. So a token is used only if a majority has granted one that is
//! nearly as high.

use super::tally::NodeTally;
use crate::error::{NodeOutcome, Refusal};

/// How far the chosen token may be above the tokens of the majority that confirms it: an hour, in microseconds.
const MAX_TOKEN_LEAD: u64 = 3_600_000_000;

const FAR_AHEAD: &str = "its fencing token leads that of another node by more than an hour; check the clocks of the \
                         nodes, and run lockkeeper doctor";

/// The grants of one round.
pub(super) struct NodeGrants {
    majority: usize,
    /// Each token with its node, lowest first.
    tokens: Vec<(u64, usize)>,
}

impl NodeGrants {
    pub(super) fn new(majority: usize) -> Self {
        let tokens = Vec::new();
        Self { majority, tokens }
    }

    pub(super) fn add(&mut self, node: usize, token: u64) {
        let index = self.tokens.partition_point(|(other, _)| *other <= token);
        self.tokens.insert(index, (token, node));
    }

    /// The token of the hold, with the node that granted it. `None` until a majority confirms a token.
    pub(super) fn chosen(&self) -> Option<(u64, usize)> {
        // The highest token of the lowest majority. Each token that is higher, or not much lower, confirms it.
        let &(token, node) = self.tokens.get(self.majority - 1)?;
        let near = self.tokens.iter().filter(|(other, _)| other + MAX_TOKEN_LEAD >= token);
        (near.count() >= self.majority).then_some((token, node))
    }

    /// The number of grants that count.
    ///
    /// While no token can be chosen, this stays below a majority, so that the caller keeps waiting for further nodes.
    pub(super) fn count(&self) -> usize {
        match self.chosen() {
            Some(_) => self.tokens.len(),
            None => self.tokens.len().min(self.majority - 1),
        }
    }

    /// Whether a node has granted exactly this token, so that the token need not be written back to it.
    ///
    /// A higher token is not enough. It may come from a corrupt key. Once that key is removed, the node could grant
    /// tokens below the chosen one again.
    pub(super) fn has_granted(&self, node: usize, token: u64) -> bool {
        self.tokens.contains(&(token, node))
    }

    /// Enters the nodes that granted into the tally of a failed round, for its error message.
    ///
    /// The nodes whose token is too far ahead count as failed.
    pub(super) fn report(&self, tally: &mut NodeTally<'_>) {
        let (counted, ahead) = self.tokens.split_at(self.count());
        for &(_, node) in counted {
            tally.set(node, NodeOutcome::Done);
        }
        for &(_, node) in ahead {
            tally.set(node, NodeOutcome::Refused(Refusal::Other, FAR_AHEAD.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries five nodes, each of which grants one of five tokens or is silent.
    #[test]
    fn the_token_exceeds_what_any_majority_knows_and_no_minority_decides_it() {
        let values = [0, 1, MAX_TOKEN_LEAD, MAX_TOKEN_LEAD + 1, 1 << 52];
        for number in 0..6_usize.pow(5) {
            let nodes = [0, 1, 2, 3, 4].map(|node| values.get(number / 6_usize.pow(node) % 6).copied());
            let mut grants = NodeGrants::new(3);
            for (node, token) in nodes.iter().enumerate() {
                if let Some(token) = token {
                    grants.add(node, *token);
                }
            }

            let tokens = || nodes.iter().flatten();
            let Some((chosen, _)) = grants.chosen() else {
                let agree = |low: &u64| {
                    tokens()
                        .filter(|token| (*low..=low + MAX_TOKEN_LEAD).contains(token))
                        .count()
                };
                assert!(tokens().all(|low| agree(low) < 3) && grants.count() < 3, "{nodes:?}");
                continue;
            };

            let may_be_higher = nodes.iter().filter(|token| token.is_none_or(|token| token > chosen));
            assert!(may_be_higher.count() < 3, "{nodes:?}");
            let near = tokens().filter(|token| **token + MAX_TOKEN_LEAD >= chosen);
            assert!(near.count() >= 3, "{nodes:?}");
        }
    }
}
