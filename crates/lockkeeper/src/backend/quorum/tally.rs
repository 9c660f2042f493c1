//! Counts how one step has ended on each node of a quorum.
//!
//! The steps enter each reply or error here, and ask whether a majority agrees. If none does, the tally builds the
//! error for the caller, which lists the outcome on every node.

use std::time::Duration;

use super::Quorum;
use crate::base::dns::lookup_note;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Cause, NoQuorum, StepError, no_reply};
use crate::error::{Effect, NodeOutcome, NodeReport, Refusal};

/// The outcome of one step on each node. All nodes start as pending.
pub(super) struct NodeTally<'a> {
    quorum: &'a Quorum,
    outcomes: Vec<NodeOutcome>,
    /// The nodes whose requests have timed out, each with the length of its silence.
    silences: Vec<(usize, Duration)>,
    /// Whether the step may have run on any node.
    effect: Effect,
    /// The first error in which a node reported that the name holds another kind of object, such as a semaphore.
    wrong_kind: Option<Cause>,
}

impl<'a> NodeTally<'a> {
    pub(super) fn new(quorum: &'a Quorum) -> Self {
        Self {
            quorum,
            outcomes: vec![NodeOutcome::Pending; quorum.nodes.len()],
            silences: Vec::new(),
            effect: Effect::None,
            wrong_kind: None,
        }
    }

    /// Sets the outcome on one node. `Done` means that the step has succeeded there.
    pub(super) fn set(&mut self, node: usize, outcome: NodeOutcome) {
        if outcome == NodeOutcome::Done {
            self.effect = Effect::Possible;
        }
        self.outcomes[node] = outcome;
    }

    /// Sets one node's outcome from its result, counting any reply as a success. Returns the reply.
    pub(super) fn set_result<T>(&mut self, node: usize, result: Result<T, StepError>) -> Option<T> {
        match &result {
            Ok(_) => self.set(node, NodeOutcome::Done),
            Err(error) => self.failed(node, error),
        }
        result.ok()
    }

    /// Sets one node's outcome from its error.
    pub(super) fn failed(&mut self, node: usize, error: &StepError) {
        if error.effect == Effect::Possible {
            self.effect = Effect::Possible;
        }
        self.silences.extend(error.silence().map(|silence| (node, silence)));

        self.outcomes[node] = match &error.cause {
            Cause::Unreachable(detail) => NodeOutcome::Unreachable(detail.clone()),
            // Even a healthy node can be silent for up to `NO_REPLY_AFTER`. A request with a shorter timeout therefore
            // does not show that the node is unreachable.
            Cause::NoReply(_, silence) if *silence < NO_REPLY_AFTER => NodeOutcome::Pending,
            Cause::NoReply(_, silence) => {
                let note = lookup_note(&self.quorum.nodes[node].name);
                NodeOutcome::Unreachable(no_reply(&format!("reply{note}"), *silence))
            }
            Cause::Late | Cause::Revoked => NodeOutcome::Unreachable("too slow".to_owned()),
            Cause::Closed => NodeOutcome::Unreachable("the keeper is closed".to_owned()),
            Cause::ResultLost => NodeOutcome::Unreachable("the reply was lost".to_owned()),
            Cause::Refused(refusal, detail) => NodeOutcome::Refused(*refusal, detail.clone()),
            Cause::Paused { detail, .. } | Cause::TwoMasters { detail, .. } => {
                NodeOutcome::Refused(Refusal::NotReady, detail.clone())
            }
            Cause::WrongKind(found) => {
                self.wrong_kind.get_or_insert_with(|| error.cause.clone());
                NodeOutcome::WrongKind(*found)
            }
            Cause::Tls(fault, detail) => NodeOutcome::Unreachable(format!("{fault}: {detail}")),
            Cause::NotHeld => NodeOutcome::NotThere,
            Cause::Quarantined { left } => NodeOutcome::Restarted { counts_in: *left },
            &Cause::Unconfirmed { confirmed, wanted, .. } => NodeOutcome::Unconfirmed { confirmed, wanted },
            Cause::Invalid(error) => NodeOutcome::Refused(Refusal::Other, error.to_string()),
            // Only a whole quorum reports this cause, so it is not expected from one node.
            Cause::NoQuorum(_) => NodeOutcome::Unreachable("the node is not a single server".to_owned()),
        };
    }

    pub(super) fn count(&self, wanted: &NodeOutcome) -> usize {
        self.outcomes.iter().filter(|outcome| *outcome == wanted).count()
    }

    /// Whether the step succeeded on a majority.
    pub(super) fn has_majority(&self) -> bool {
        self.count(&NodeOutcome::Done) >= self.quorum.majority
    }

    /// Whether a majority has replied that the owner does not hold the lock there.
    pub(super) fn is_gone(&self) -> bool {
        self.count(&NodeOutcome::NotThere) >= self.quorum.majority
    }

    /// Decides whether a step without a majority counts as a timeout. If so, returns the longest silence of a node.
    ///
    /// It counts as one if more time could have helped: the nodes that replied and the silent ones are together a
    /// majority. Suppose that one of three nodes has replied. If another is silent, that is a timeout. If both others
    /// have refused the connection, it is not.
    fn decisive_silence(&self) -> Option<Duration> {
        // `possible` counts the nodes that have replied without an error, or still might. A pending node whose request
        // has not timed out counts as silent for a time of zero.
        let mut possible = 0;
        let mut longest = None;
        for (node, outcome) in self.outcomes.iter().enumerate() {
            let timed_out = self.silences.iter().find(|(silent, _)| *silent == node);
            let silence = timed_out.map(|(_, silence)| *silence);
            let silence = silence.or((*outcome == NodeOutcome::Pending).then_some(Duration::ZERO));
            let has_replied = matches!(outcome, NodeOutcome::Done | NodeOutcome::Busy | NodeOutcome::NotThere);
            possible += usize::from(has_replied || silence.is_some());
            longest = longest.max(silence);
        }

        longest.filter(|_| possible >= self.quorum.majority)
    }

    /// Builds the error for a step without a majority.
    ///
    /// If so many nodes hold another kind of object that no majority is possible, the error reports that instead.
    pub(super) fn no_quorum(self) -> StepError {
        let needed = self.quorum.majority;
        let effect = self.effect;
        let silence = self.decisive_silence();
        let is_usable = |outcome: &&_| !matches!(outcome, NodeOutcome::WrongKind(_));
        let usable = self.outcomes.iter().filter(is_usable).count();

        let names = self.quorum.nodes.iter().map(|node| node.name.clone());
        let nodes = names
            .zip(self.outcomes)
            .map(|(address, outcome)| NodeReport { address, outcome })
            .collect();

        let specific = self.wrong_kind.filter(|_| usable < needed);
        let cause = specific.unwrap_or(Cause::NoQuorum(NoQuorum { needed, nodes, silence }));
        StepError { cause, effect }
    }

    /// Like [`no_quorum`](Self::no_quorum), but the error always has the effect `Possible`.
    ///
    /// This is for callers that cannot rule out an effect from this tally alone. For example, an earlier request of the
    /// same acquire may have been granted on some node.
    pub(super) fn no_quorum_with_effect(self) -> StepError {
        StepError::possible(self.no_quorum().cause)
    }
}
