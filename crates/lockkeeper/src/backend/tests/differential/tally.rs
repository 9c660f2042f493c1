//! Counts the cases that a walk covered.

use std::collections::BTreeMap;

use super::moves::fair_waiters;
use crate::base::kind::ObjectKind;
use crate::engine::{
    Acquired, Cause, Notice, Outcome, ParticipantState, READER, Release, ReleaseReply, Released, Renewed, Reply, Step,
    StepError, WRITER,
};

/// The coverage of a walk. A walk that met too few cases proves nothing.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// How often which reply was seen.
    replies: BTreeMap<&'static str, u64>,
}

impl Tally {
    pub(super) fn add(&mut self, other: Self) {
        for (reply, count) in other.replies {
            *self.replies.entry(reply).or_default() += count;
        }
    }

    /// Counts a hand-off message by its type.
    pub(super) fn count_handoff(&mut self, message: &Notice) {
        let what = match message {
            Notice::Granted(owner, _) if fair_waiters().contains(owner) => "handed off fairly",
            Notice::Granted(..) => "handed off",
            Notice::RetryAfter(_) => "asked to retry",
        };
        *self.replies.entry(what).or_default() += 1;
    }

    /// Counts a reply by its type. That of a read-write lock or a transfer also counts as its own case.
    pub(super) fn count(&mut self, step: &Step, outcome: &Result<Reply, StepError>) {
        if let Some(what) = rwlock_case(step, outcome) {
            *self.replies.entry(what).or_default() += 1;
        }

        let mut count = |what| *self.replies.entry(what).or_default() += 1;
        match outcome {
            Ok(Reply::Acquired(Acquired::InSession { .. })) => unreachable!("neither engine has sessions"),
            Ok(Reply::Acquired(Acquired::Granted { .. })) => count("granted"),
            Ok(Reply::Acquired(Acquired::Busy(busy))) => {
                count("busy");
                if busy.rank.is_some_and(|rank| rank.signals > 1) {
                    count("behind other tickets");
                }
            }
            Ok(Reply::TicketReturned) => count("returned a ticket"),
            Ok(Reply::Renewed(entries)) => entries.iter().for_each(|entry| match entry {
                Ok(Renewed::Held) => count("renewed"),
                Ok(Renewed::Gone) => count("gone"),
                Err(_) => count("renewal failed"),
            }),
            Ok(Reply::Released(ReleaseReply {
                outcome: Released::Freed { receivers: 0 },
                ..
            })) => count("freed without subscribers"),
            Ok(Reply::Released(ReleaseReply {
                outcome: Released::Freed { .. },
                ..
            })) => count("freed with subscribers"),
            Ok(Reply::Released(ReleaseReply {
                outcome: Released::NotThere,
                ..
            })) => count("not there"),
            Ok(Reply::Released(ReleaseReply {
                outcome: Released::Unclear,
                ..
            })) => count("unclear"),
            Ok(Reply::ForceReleased(true)) => count("forced"),
            Ok(Reply::ForceReleased(false)) => count("nothing to force"),
            Ok(Reply::Operated(Outcome::ParticipantState(state))) => count(match state {
                ParticipantState::Waiting { .. } => "waiting",
                ParticipantState::Acting(_) => "acting",
                ParticipantState::Opened(_) => "opened",
                ParticipantState::Broken => "broken",
                ParticipantState::Left => "left",
                ParticipantState::OtherParties(_) => "other parties",
                ParticipantState::Full { .. } => "full",
            }),
            Ok(Reply::Operated(Outcome::Mark(Some(_)))) => count("found a mark"),
            Ok(Reply::Operated(_)) => count("operated"),
            Ok(Reply::Inspected(_)) => count("inspected"),
            Err(StepError {
                cause: Cause::WrongKind(ObjectKind::Number),
                ..
            }) => count("kept an unknown number"),
            Err(StepError {
                cause: Cause::WrongKind(_),
                ..
            }) => count("wrong kind"),
            Err(StepError {
                cause: Cause::Refused(..),
                ..
            }) => count("refused"),
            Err(StepError {
                cause: Cause::NotHeld, ..
            }) => count("not held"),
            Err(_) => count("no answer"),
        }
    }

    /// The replies that were compared too seldom for a run of `steps` moves.
    pub(super) fn too_rare(&self, steps: u64) -> Vec<&'static str> {
        let mut rare = Vec::new();
        // A reply must be seen at least once in `one_in` moves.
        let mut expect = |reply, one_in: u64| {
            if self.seen(reply) * one_in < steps {
                rare.push(reply);
            }
        };

        for reply in [
            "granted",
            "busy",
            "renewed",
            "gone",
            "not there",
            "inspected",
            "wrong kind",
        ] {
            expect(reply, 50);
        }

        for reply in [
            "reader granted",
            "reader busy",
            "writer granted",
            "writer busy",
            "upgraded",
            "not upgraded",
            "downgraded",
            "transferred",
            "not transferred",
            "not held",
            "reader released",
            "writer released",
        ] {
            expect(reply, 10_000);
        }

        for reply in [
            "freed with subscribers",
            "freed without subscribers",
            "found a mark",
            "behind other tickets",
            "returned a ticket",
            "forced",
            "nothing to force",
            "refused",
        ] {
            expect(reply, 2_000);
        }

        for reply in ["waiting", "acting", "opened", "broken", "left", "other parties"] {
            expect(reply, 2_000);
        }

        for message in ["handed off", "handed off fairly", "asked to retry"] {
            expect(message, 10_000);
        }
        expect("full", 20_000);
        expect("kept an unknown number", 2_000);

        rare
    }

    fn seen(&self, reply: &str) -> u64 {
        self.replies.get(reply).copied().unwrap_or(0)
    }
}

/// The case of a read-write lock or a transfer that this reply covers, if any.
fn rwlock_case(step: &Step, outcome: &Result<Reply, StepError>) -> Option<&'static str> {
    match (step, outcome) {
        (Step::Acquire(acquire), Ok(Reply::Acquired(acquired))) if acquire.from.is_some() => {
            match (acquire.target.spec, acquired) {
                (_, Acquired::InSession { .. }) => unreachable!("neither engine has sessions"),
                (spec, Acquired::Granted { .. }) if spec.kind == ObjectKind::Mutex => Some("transferred"),
                (spec, Acquired::Busy(_)) if spec.kind == ObjectKind::Mutex => Some("not transferred"),
                (spec, Acquired::Granted { .. }) if spec == &READER => Some("downgraded"),
                (_, Acquired::Granted { .. }) => Some("upgraded"),
                (_, Acquired::Busy(_)) => Some("not upgraded"),
            }
        }
        (Step::Acquire(step), Ok(Reply::Acquired(acquired))) => match (step.target.spec, acquired) {
            (spec, Acquired::Granted { .. }) if spec == &READER => Some("reader granted"),
            (spec, Acquired::Busy(_)) if spec == &READER => Some("reader busy"),
            (spec, Acquired::Granted { .. }) if spec == &WRITER => Some("writer granted"),
            (spec, Acquired::Busy(_)) if spec == &WRITER => Some("writer busy"),
            _ => None,
        },
        (
            Step::Release(Release { target, .. }),
            Ok(Reply::Released(ReleaseReply {
                outcome: Released::Freed { .. },
                ..
            })),
        ) => match target.spec {
            spec if spec == &READER => Some("reader released"),
            spec if spec == &WRITER => Some("writer released"),
            _ => None,
        },
        _ => None,
    }
}
