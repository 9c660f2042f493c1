//! Chooses the token of a hold from the grants of the nodes.
//!
//! A majority knows the previous token, so the highest token of *any* majority is above it. The client takes the lowest
//! such token. It uses that token only if a majority has granted one that is nearly as high. So a minority cannot spread
//! a token that is far ahead, whether that comes from its clock or from a key.

use super::tally::NodeTally;
use crate::error::{NodeOutcome, Refusal};

/// How far the token may lead those of the majority that confirms it, in microseconds: an hour.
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

    /// The token of the hold and the node that granted it, once a majority confirms one.
    pub(super) fn chosen(&self) -> Option<(u64, usize)> {
        let &(token, node) = self.tokens.get(self.majority - 1)?;
        let near = self.tokens.iter().filter(|(other, _)| other + MAX_TOKEN_LEAD >= token);
        (near.count() >= self.majority).then_some((token, node))
    }

    /// How many grants count. They make a majority only if a token is chosen.
    pub(super) fn count(&self) -> usize {
        match self.chosen() {
            Some(_) => self.tokens.len(),
            None => self.tokens.len().min(self.majority - 1),
        }
    }

    /// Whether a node has granted this very token. A higher one may stem from a wrong key that somebody will remove.
    pub(super) fn has_granted(&self, node: usize, token: u64) -> bool {
        self.tokens.contains(&(token, node))
    }

    /// Enters the nodes that granted into the tally of a round that has failed.
    pub(super) fn report(&self, tally: &mut NodeTally<'_>) {
        let (counted, ahead) = self.tokens.split_at(self.count());
        counted.iter().for_each(|&(_, node)| tally.set(node, NodeOutcome::Done));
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
                token.inspect(|token| grants.add(node, *token));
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
