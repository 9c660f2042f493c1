use redis::{Cmd, Value};

use super::BarrierSteps;
use super::action::BARRIER_REST;
use crate::engine::object::calls::{Call, Calls, Window};
use crate::engine::script::{OPENING, Script, scripts};
use crate::engine::{
    Action, BarrierAction, BarrierSeat, BarrierState, IDEMPOTENCY_TTL, Operation, Outcome, ParticipantState, StepError,
};

const SHARED: &str = include_str!("shared.lua");

scripts! { "barrier":
    ARRIVE = "arrive" after (OPENING SHARED);
    ATTEND = "attend" after (OPENING SHARED);
    OPEN = "open" after (OPENING SHARED);
    LEAVE = "leave" after (OPENING SHARED);
    RESET = "reset" after (OPENING SHARED);
    TELL = "tell" after (OPENING SHARED);
}

impl Calls for BarrierSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        all()
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<Call, StepError> {
        let Action::Barrier(action) = step.action else {
            return Err(StepError::not_offered(&step.target));
        };
        let party = step.mark.as_str();
        Ok(match action {
            BarrierAction::Arrive { parties, lease, acts } => {
                let mut command = call(&ARRIVE, step, 9);
                command.arg(party).arg(parties);
                add_lives(&mut command, lease, window);
                command.arg(u8::from(acts));
                (&ARRIVE, command)
            }
            BarrierAction::Attend { lease } => {
                let mut command = call(&ATTEND, step, 7);
                command.arg(party);
                add_lives(&mut command, lease, window);
                (&ATTEND, command)
            }
            BarrierAction::Open => {
                let mut command = call(&OPEN, step, 2);
                command.arg(party).arg(BARRIER_REST);
                (&OPEN, command)
            }
            BarrierAction::Leave => {
                let mut command = call(&LEAVE, step, 2);
                command.arg(BARRIER_REST).arg(IDEMPOTENCY_TTL);
                (&LEAVE, command)
            }
            BarrierAction::Reset { parties } => {
                let mut command = call(&RESET, step, 5);
                command
                    .arg(parties)
                    .arg(BARRIER_REST)
                    .arg(window.use_by)
                    .arg(window.limit)
                    .arg(IDEMPOTENCY_TTL);
                (&RESET, command)
            }
            BarrierAction::Tell => {
                let (name, parties) = (step.target.name.as_str(), step.target.barrier_parties_key());
                let mut command = TELL.call(2, 0, name.len() + parties.len());
                command.arg(name).arg(parties);
                (&TELL, command)
            }
        })
    }

    fn outcome(&self, action: Action, reply: &[Value]) -> Option<Outcome> {
        let number = |value| redis::from_redis_value_ref(value).ok();
        let numbers: Vec<u64> = reply.iter().map(number).collect::<Option<_>>()?;
        Some(match (action, &*numbers) {
            (Action::Barrier(BarrierAction::Reset { .. }), [1]) => Outcome::Number(1),
            (Action::Barrier(BarrierAction::Tell), &[parties, waiting, broken]) => {
                Outcome::Barrier(BarrierState::new(parties, waiting, broken == 1))
            }
            (_, told) => Outcome::ParticipantState(match *told {
                [0, round, index, left] => ParticipantState::Waiting {
                    place: BarrierSeat { round, index },
                    time_left: Some(left),
                },
                [1, round, index] => ParticipantState::Acting(BarrierSeat { round, index }),
                [2, round, index] => ParticipantState::Opened(BarrierSeat { round, index }),
                [3] => ParticipantState::Broken,
                [4] => ParticipantState::Left,
                [5, parties] => ParticipantState::OtherParties(parties),
                [6, left] => ParticipantState::Full { time_left: Some(left) },
                _ => return None,
            }),
        })
    }

    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        let (parties, lease) = (2, 5_000);
        let actions = [
            BarrierAction::Tell,
            BarrierAction::Arrive {
                parties,
                lease,
                acts: true,
            },
            BarrierAction::Attend { lease },
            BarrierAction::Open,
            BarrierAction::Leave,
            BarrierAction::Reset { parties },
        ];
        actions.map(Action::Barrier).to_vec()
    }
}

/// The beginning of a call that has all keys.
fn call(script: &Script, operation: &Operation, arguments: usize) -> Cmd {
    let target = &*operation.target;
    let mut command = script.call(4, arguments, 4 * target.name.as_str().len() + 256);
    command
        .arg(target.name.as_str())
        .arg(target.barrier_parties_key())
        .arg(&*target.channel)
        .arg(target.result_key(&operation.mark));
    command
}

/// The lease, the lives that follow from it, and the window.
fn add_lives(command: &mut Cmd, lease: u64, window: Window) {
    command
        .arg(lease)
        .arg(lease.saturating_add(BARRIER_REST))
        .arg(lease.saturating_add(IDEMPOTENCY_TTL))
        .arg(BARRIER_REST)
        .arg(window.use_by)
        .arg(window.limit);
}
