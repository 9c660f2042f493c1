//! Builds the script calls of the barrier, and parses their replies.

use redis::Value;

use super::{BARRIER_IDLE_TTL, BarrierSteps, MAX_BROKEN_ROUNDS, REVOKED_SEAT, ROUND_CHANGED};
use crate::backend::recipes::calls::{Calls, Window};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::script::{Script, ScriptCall, scripts};
use crate::backend::recipes::stored::BARRIER_MODE;
use crate::engine::{
    Action, BarrierAction, BarrierSeat, BarrierState, Operation, Outcome, ParticipantState, StepError,
};

// The numbers by which the scripts' replies encode each variant of `ParticipantState`.
const WAITING: u64 = 0;
const ACTING: u64 = 1;
const OPENED: u64 = 2;
const BROKEN: u64 = 3;
const LEFT: u64 = 4;
const OTHER_PARTIES: u64 = 5;
const FULL: u64 = 6;

const BARRIER_LUA: LuaLibrary = library!(
    "shared.lua",
    BARRIER_MODE,
    BARRIER_IDLE_TTL,
    MAX_BROKEN_ROUNDS,
    REVOKED_SEAT,
    ROUND_CHANGED,
    WAITING,
    ACTING,
    OPENED,
    BROKEN,
    LEFT,
    OTHER_PARTIES,
    FULL
);

scripts! { "barrier" with [BARRIER_LUA];
    ARRIVE = "arrive";
    HEARTBEAT = "heartbeat";
    OPEN = "open";
    LEAVE = "leave";
    RESET = "reset";
    QUERY = "query";
}

impl Calls for BarrierSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        SCRIPTS.to_vec()
    }

    fn operate(&self, step: &Operation, window: Window) -> Result<ScriptCall, StepError> {
        let Action::Barrier(action) = step.action else {
            return Err(StepError::not_offered(&step.target));
        };

        // All steps of one participant have the same idempotency key, so that key serves as its id. Other operations
        // store their result under a key made from that id. A barrier stores the participant's seat there instead.
        let target = &*step.target;
        let id = &step.idempotency_key;
        let participants = target.barrier_parties_key();
        let seat = target.result_key(id);
        let keys = &[target.key(), &participants, target.channel(), &seat];

        // `LEAVE` needs no id, because the key of the seat identifies the participant.
        Ok(match action {
            BarrierAction::Arrive {
                parties,
                lease_ms,
                acts,
            } => ARRIVE.call(keys, &[id, &lease_ms, &window, &parties, &acts]),
            BarrierAction::Heartbeat { lease_ms } => HEARTBEAT.call(keys, &[id, &lease_ms, &window]),
            BarrierAction::Open { .. } => OPEN.call(keys, &[id]),
            BarrierAction::Leave { .. } => LEAVE.call(keys, &[]),
            BarrierAction::Reset { parties } => RESET.call(keys, &[&window, &parties]),
            BarrierAction::Query => QUERY.call(&keys[..2], &[]),
        })
    }

    fn outcome(&self, action: Action, reply: &[Value]) -> Option<Outcome> {
        let numbers: Vec<u64> = reply
            .iter()
            .map(|value| redis::from_redis_value_ref(value).ok())
            .collect::<Option<_>>()?;

        Some(match (action, &*numbers) {
            (Action::Barrier(BarrierAction::Reset { .. }), [1]) => Outcome::Number(1),
            (Action::Barrier(BarrierAction::Query), &[parties, waiting, broken]) => {
                Outcome::Barrier(BarrierState::new(parties, waiting, broken == 1))
            }
            (_, state) => Outcome::ParticipantState(match *state {
                [WAITING, round, index, time_left] => ParticipantState::Waiting {
                    seat: BarrierSeat { round, index },
                    time_left_ms: Some(time_left),
                },
                [ACTING, round, index] => ParticipantState::Acting(BarrierSeat { round, index }),
                [OPENED, round, index] => ParticipantState::Opened(BarrierSeat { round, index }),
                [BROKEN] => ParticipantState::Broken,
                [LEFT] => ParticipantState::Left,
                [OTHER_PARTIES, parties] => ParticipantState::OtherParties(parties),
                [FULL, time_left] => ParticipantState::Full {
                    time_left_ms: Some(time_left),
                },
                _ => return None,
            }),
        })
    }
}
