//! Runs two actions on two threads, in one order.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::action::Action;
use super::lock_under_test::{BLOCKED_AFTER, HUNG_AFTER, LockUnderTest, POLL_INTERVAL, Store};
use super::turn::Turn;
use crate::base::preemption::Point;

/// The action that is paused, and the *rival* that runs meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair(pub(super) Action, pub(super) Action);

/// Runs one trial. The error is a broken promise.
pub(super) fn run(store: &Store, Pair(paused, rival): Pair, point: usize) -> Result<Point> {
    let tested = Arc::new(LockUnderTest::new(store, format!("lock:{point}"))?);
    let (paused_call, rival_call) = if paused.needs_holder() {
        let rival_call = rival.prepare(&tested)?;
        (paused.prepare(&tested)?, rival_call)
    } else {
        (paused.prepare(&tested)?, rival.prepare(&tested)?)
    };

    let (paused_turn, rival_turn) = Turn::pair();
    let first = spawn(&tested, move |tested| {
        let (outcome, point) = paused_turn.run_first(point, || tested.keeper.block_on(paused_call));
        tested.check_outcome(outcome).map(|()| point)
    });
    let second = spawn(&tested, move |tested| {
        rival_turn.run_second(|| tested.check_outcome(tested.keeper.block_on(rival_call)))
    });

    wait_for_both(&tested, || [first.is_finished(), second.is_finished()])?;
    let point = join(first).context("the paused action")?;
    join(second).context("the rival")?;

    tested.check_end()?;
    Ok(point)
}

/// The thread is not scoped, so that a trial can report that it hangs.
fn spawn<T: Send + 'static>(
    tested: &Arc<LockUnderTest>,
    work: impl FnOnce(&LockUnderTest) -> T + Send + 'static,
) -> JoinHandle<T> {
    let tested = Arc::clone(tested);
    thread::spawn(move || work(&tested))
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("it has panicked"))?
}

/// Waits until both actions have ended. If one seems to wait for the other's guard, that guard is dropped.
fn wait_for_both(tested: &LockUnderTest, have_ended: impl Fn() -> [bool; 2]) -> Result<()> {
    let began = Instant::now();
    let mut both_ran_at = began;
    loop {
        match have_ended() {
            [true, true] => return Ok(()),
            [false, false] => both_ran_at = Instant::now(),
            _ if both_ran_at.elapsed() > BLOCKED_AFTER => tested.drop_guards(),
            _ => {}
        }

        ensure!(began.elapsed() < HUNG_AFTER, "an action hangs");
        thread::sleep(POLL_INTERVAL);
    }
}
