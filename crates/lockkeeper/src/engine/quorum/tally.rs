//! What each node said to one question.

use super::Members;
use crate::engine::{Cause, NO_REPLY_AFTER, NoQuorum, StepError, kind_of_found, no_reply};
use crate::error::{Effect, NodeOutcome, NodeReport, Refusal};

pub(super) struct Tally<'a> {
    members: &'a Members,
    outcome: Vec<NodeOutcome>,
    /// Something may have been done somewhere.
    effect: Effect,
    /// Some node's quarantine is shorter than the lease. They are all configured alike.
    too_long: Option<Cause>,
    /// The first that the key, or one of several, is something else.
    wrong: Option<Cause>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(members: &'a Members) -> Self {
        Self {
            members,
            outcome: vec![NodeOutcome::Pending; members.nodes.len()],
            effect: Effect::None,
            too_long: None,
            wrong: None,
        }
    }

    pub(super) fn done(&mut self, node: usize) {
        self.effect = Effect::Possible;
        self.outcome[node] = NodeOutcome::Done;
    }

    /// Something may be done somewhere, though nobody said so.
    pub(super) fn may_have_worked(&mut self) {
        self.effect = Effect::Possible;
    }

    pub(super) fn outcome(&mut self, node: usize, outcome: NodeOutcome) {
        self.outcome[node] = outcome;
    }

    pub(super) fn failed(&mut self, node: usize, error: &StepError) {
        if error.effect == Effect::Possible {
            self.effect = Effect::Possible;
        }
        self.outcome[node] = match &error.cause {
            Cause::Unreachable(detail) => NodeOutcome::Unreachable(detail.clone()),
            Cause::NoReply(_, silence) if *silence < NO_REPLY_AFTER => NodeOutcome::Pending,
            Cause::NoReply(missing, silence) => NodeOutcome::Unreachable(no_reply(missing, *silence)),
            Cause::Late => NodeOutcome::Unreachable("too slow".to_owned()),
            Cause::Refused(refusal, detail) => NodeOutcome::Refused(*refusal, detail.clone()),
            Cause::WrongKind(found) | Cause::WrongMember(_, found) => {
                self.wrong.get_or_insert_with(|| error.cause.clone());
                NodeOutcome::WrongKind(kind_of_found(found))
            }
            Cause::Tls(fault, detail) => NodeOutcome::Unreachable(format!("{fault}: {detail}")),
            Cause::NotHeld => NodeOutcome::NotThere,
            Cause::Quarantined { left } => NodeOutcome::Restarted { counts_in: *left },
            Cause::Unconfirmed { confirmed, wanted } => NodeOutcome::Unconfirmed {
                confirmed: *confirmed,
                wanted: *wanted,
            },
            Cause::LeaseTooLong { .. } => {
                self.too_long = Some(error.cause.clone());
                NodeOutcome::Refused(Refusal::Other, "the lease is longer than its quarantine".to_owned())
            }
            Cause::NoQuorum(_) => NodeOutcome::Unreachable("it is no single server".to_owned()),
        };
    }

    /// How many did as asked.
    pub(super) fn count(&self) -> usize {
        self.count_of(&NodeOutcome::Done)
    }

    pub(super) fn count_of(&self, wanted: &NodeOutcome) -> usize {
        self.outcome.iter().filter(|outcome| *outcome == wanted).count()
    }

    pub(super) fn needed(&self) -> usize {
        self.members.needed
    }

    /// The error, when too few agreed. Where the key is something else on so many nodes that nobody could have it, that is
    /// the error.
    pub(super) fn no_quorum(self) -> StepError {
        if let Some(cause) = self.too_long {
            return StepError {
                cause,
                effect: self.effect,
            };
        }
        let wrong = self
            .outcome
            .iter()
            .filter(|outcome| matches!(outcome, NodeOutcome::WrongKind(_)));
        let cause = match self.wrong {
            Some(cause) if self.outcome.len() - wrong.count() < self.members.needed => cause,
            _ => Cause::NoQuorum(NoQuorum {
                needed: self.members.needed,
                nodes: self
                    .members
                    .nodes
                    .iter()
                    .zip(self.outcome)
                    .map(|(member, outcome)| NodeReport {
                        node: member.name().to_owned(),
                        outcome,
                    })
                    .collect(),
            }),
        };
        StepError {
            cause,
            effect: self.effect,
        }
    }
}
