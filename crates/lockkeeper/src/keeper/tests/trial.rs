//! Runs two actions on two threads, in one order.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::action::Action;
use super::lock_under_test::{BLOCKED_AFTER, HUNG_AFTER, LockUnderTest, POLL_INTERVAL, Store};
use super::turn::Turn;
use crate::base::preemption::{Point, end_plan};
use crate::base::task::run_on;

/// The action that starts first, and the *rival* that runs during the pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair(pub(super) Action, pub(super) Action);

/// The thread that a trial pauses.
#[derive(Clone, Copy, Debug)]
pub(super) enum PausedThread {
    /// The thread that runs the first action.
    Caller,
    /// The keeper's own thread, which runs background tasks such as the dispatcher.
    Keeper,
}

/// Runs one trial. The error is a broken promise.
pub(super) fn run(store: &Store, Pair(first, rival): Pair, paused: PausedThread, point: usize) -> Result<Point> {
    let tested = Arc::new(LockUnderTest::new(store, format!("lock:{point}"))?);
    let (first_call, rival_call) = if first.needs_holder() {
        let rival_call = rival.prepare(&tested)?;
        (first.prepare(&tested)?, rival_call)
    } else {
        (first.prepare(&tested)?, rival.prepare(&tested)?)
    };

    let (paused_turn, rival_turn) = Turn::pair();
    let first = spawn(&tested, move |tested| {
        let call = || tested.keeper.block_on(first_call);
        let (outcome, point) = match paused {
            PausedThread::Caller => paused_turn.run_first(point, call),
            PausedThread::Keeper => {
                on_keepers_thread(tested, move || paused_turn.take_until(point))?;
                (call(), Point::NotReached)
            }
        };
        tested.check_outcome(outcome).map(|()| point)
    });
    let second = spawn(&tested, move |tested| {
        rival_turn.run_second(|| tested.check_outcome(tested.keeper.block_on(rival_call)))
    });

    wait_for_both(&tested, || [first.is_finished(), second.is_finished()])?;
    let point_of_caller = join(first).context("the first action")?;
    join(second).context("the rival")?;
    let point = match paused {
        PausedThread::Caller => point_of_caller,
        PausedThread::Keeper => on_keepers_thread(&tested, end_plan)?,
    };

    tested.check_end()?;
    Ok(point)
}

fn on_keepers_thread<T: Send + 'static>(
    tested: &LockUnderTest,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    let executor = &tested.keeper.core.executor;
    Ok(run_on(executor.handle(), async { work() }).blocking_recv()?)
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
