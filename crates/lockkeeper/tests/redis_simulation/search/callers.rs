//! The processes of a run, and the calls that each makes by its habit.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use lockkeeper_redis_model::ProcessId;
use tokio::time::sleep;

use super::calls::{Detour, Turn};
use super::context::RunContext;
use super::scenario::{CALM, Chance, Habit, LAST_FAULT, LAST_UNLOCK};
use crate::fixture::{Client, secs};

/// Plays one process until the calm, and returns its keeper.
pub(super) async fn live(context: Rc<RunContext>, process: ProcessId, mut chance: Rng) -> Option<Client> {
    let habit = context.scenario.keepers[usize::from(process)];
    let late_start = chance.millis(0..=LAST_FAULT.as_secs() * 1_000);
    if habit == Habit::Newcomer {
        sleep(late_start).await;
    }

    let client = start(&context, process, chance.one_in(4)).await?;
    if habit == Habit::Hasty {
        serve_requests(&context, &client, chance).await;
        return Some(client);
    }
    if habit == Habit::Unused {
        sleep(late_start).await;
    }

    let main_habit = match habit {
        Habit::Unused | Habit::Newcomer => chance.one_of(&[Habit::Busy, Habit::Holder]),
        habit => habit,
    };
    let main_calls = take_turns(&context, &client, main_habit, context.scenario.names, chance.fork());
    let side_calls = async {
        if habit == Habit::Holder {
            take_turns(&context, &client, Habit::Idle, &[&format!("own:{process}")], chance).await;
        }
    };
    join(main_calls, side_calls).await;
    Some(client)
}

/// A process that fails to connect exits.
async fn start(context: &RunContext, process: ProcessId, is_lazy: bool) -> Option<Client> {
    let model = &context.model;
    let url = model.url(process, &context.scenario.parameters());
    let keeper = match is_lazy {
        true => model.builder().connect_lazy(&url),
        false => model.builder().connect(&url).await,
    };
    let keeper = keeper.inspect_err(|_| model.kill(process)).ok()?;
    Some(Client { keeper, process })
}

/// Calls for a new name each time, and drops half of the calls after a short timeout. Some holds go on beside later calls.
async fn serve_requests(context: &RunContext, client: &Client, mut chance: Rng) {
    let model = &context.model;
    let mut turns = Vec::new();
    let mut start = model.now();
    while start < CALM {
        let is_long = chance.bool();
        let turn = Turn {
            name: format!("{{{}}}:{}:{}", context.scenario.names[0], client.process, turns.len()),
            reads: false,
            max_wait: secs(10),
            cancel_after: if chance.bool() {
                chance.millis(100..=1_200)
            } else {
                secs(60)
            },
            work: chance.millis(if is_long { 8_000..=12_000 } else { 0..=100 }),
            unlocks: chance.bool(),
            detour: None,
            looks: false,
        };
        turns.push(async move {
            sleep(start - model.now()).await;
            drop(context.take_turn(client, &turn).await);
        });
        start += chance.millis(1_500..=3_200);
    }
    join_all(turns).await;
}

async fn take_turns(context: &RunContext, client: &Client, habit: Habit, names: &[&str], mut chance: Rng) {
    let model = &context.model;
    while model.now() < CALM {
        let turn = random_turn(habit, names, LAST_UNLOCK - model.now(), &mut chance);
        drop(context.take_turn(client, &turn).await);

        let pause = chance.millis(match habit {
            Habit::Idle => 1_000..=15_000,
            _ => 50..=2_000,
        });
        sleep(pause.min(CALM.saturating_sub(model.now()))).await;
    }
}

fn random_turn(habit: Habit, names: &[&str], time_left: Duration, chance: &mut Rng) -> Turn {
    let max_wait = if chance.one_in(4) {
        Duration::ZERO
    } else {
        chance.millis(200..=10_000)
    };
    let is_long = habit == Habit::Holder || (habit == Habit::Idle && chance.one_in(3));
    let work = chance.millis(if is_long { 3_000..=40_000 } else { 0..=1_000 });
    Turn {
        name: chance.one_of(names).to_owned(),
        reads: chance.one_in(3),
        max_wait,
        cancel_after: match chance.u8(..8) {
            0 => chance.millis(0..=10),
            1 | 2 => chance.millis(10..=2_000),
            _ => secs(60),
        },
        work: work.min(time_left.saturating_sub(max_wait)),
        unlocks: chance.bool(),
        looks: chance.bool(),
        detour: match chance.u8(..10) {
            0 => Some(Detour::Detach),
            1 | 2 => Some(Detour::Resume),
            3 => Some(Detour::Release),
            _ => None,
        },
    }
}
