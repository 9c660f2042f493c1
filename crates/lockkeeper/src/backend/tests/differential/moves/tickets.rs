//! Generates the moves of the ticket queue.

use std::sync::Arc;

use super::{Foreign, Move, Moves, Owner, Step};
use crate::engine::{
    Acquire, Action, ELECTION, MUTEX, Operation, PLAIN_MUTEX, READER, Release, ReturnTicket, SEMAPHORE, Target, Ticket,
    TicketRole, WRITER,
};

impl Moves {
    pub(super) fn ticket_role(&mut self, target: &Target) -> TicketRole {
        match self.random.u32(0..8) {
            0..3 => TicketRole::Ignores,
            3 => TicketRole::Respects,
            4 if target.spec == &WRITER => TicketRole::JoinsBehindReaders(self.ticket()),
            _ => TicketRole::Joins(self.ticket()),
        }
    }

    /// One of three tickets. A remembered number may be old, or from before the clock stepped back.
    fn ticket(&mut self) -> Ticket {
        let index = self.random.usize(0..3);
        Ticket {
            id: self.owners[index].clone(),
            permits: [1, 1, 2][index],
            number: [None, None, None, Some(5), Some(6), Some(1 << 51)][self.random.usize(0..6)],
            waited_ms: [0, 8, 500][self.random.usize(0..3)],
            is_shared: self.random.u32(0..4) == 0,
        }
    }

    /// Several moves on one name. Spread over all names, they would seldom meet a queue before it expires.
    pub(super) fn ticket_moves(&mut self) -> Vec<Move> {
        let target = self.target_and_owner().0;
        let is_rwlock = [&READER, &WRITER].contains(&target.spec);
        let sides: Vec<_> = self
            .targets
            .iter()
            .filter(|side| side.name == target.name && side.spec.kind == target.spec.kind)
            .filter(|side| is_rwlock || side.spec == target.spec)
            .cloned()
            .collect();

        let mut moves = Vec::new();
        if !target.queues_each_caller() {
            for _ in 0..20 {
                let side = &sides[self.random.usize(..sides.len())];
                moves.push(self.ticket_move(side));
            }
        }
        moves
    }

    fn ticket_move(&mut self, target: &Arc<Target>) -> Move {
        // Two kinds of holders must not share an owner id in one hash.
        let index = self.random.usize(0..2);
        let owner = match target.spec {
            spec if spec == &SEMAPHORE => self.permits[index].clone(),
            spec if spec == &WRITER => self.owners[index].writing(),
            spec if spec == &READER => self.owners[index].clone(),
            spec if spec == &ELECTION => Owner::from_text(&format!("{}:leads", self.owners[index].as_str())),
            _ => Owner::from_text(&format!("{}0", self.owners[index].as_str())),
        };

        Move::Step(match self.random.u32(0..24) {
            0 => return self.write_tickets(target),
            1 | 2 => return Move::Remove(target.key().to_owned()),
            3..7 => Step::Release(Release::new(target, &owner)),
            7..10 => Step::ReturnTicket(ReturnTicket {
                target: Arc::clone(target),
                ticket: self.ticket(),
            }),
            10 if [&MUTEX, &PLAIN_MUTEX].contains(&target.spec) => Step::Operate(Operation {
                served_ticket: Some(self.ticket()),
                ..Operation::new(
                    target,
                    Action::RaiseToken {
                        token: 7,
                        granted_at_us: 7,
                    },
                    &owner,
                )
            }),
            _ => Step::Acquire(Acquire {
                ticket_role: self.ticket_role(target),
                total_permits: (target.spec == &SEMAPHORE).then(|| self.random.u32(1..5)),
                ..Acquire::new(target, &owner, self.lease())
            }),
        })
    }

    /// Writes a queue that no keeper would write, or a value of another type.
    fn write_tickets(&mut self, target: &Target) -> Move {
        let member = ["nonsense", "0 none", "99999999999 many"][self.random.usize(0..3)].to_owned();
        let (value, life) = match self.random.u32(0..3) {
            0 => (Foreign::List, Some(1_000)),
            1 => (Foreign::Scores(vec![(member, -5)]), None),
            _ => (Foreign::Scores(vec![(member, 1 << 60)]), Some(9_000)),
        };
        Move::Write {
            key: target.own_tickets_key(),
            value,
            life,
        }
    }
}
