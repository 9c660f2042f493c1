//! Runs the callers of an object that can be held. Each caller takes turns: it acquires, works and releases.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, poll};
use lockkeeper::{DetachedHold, Error, HoldState};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::checker::{Finding, Reliance, Violation};
use super::detached;
use super::guard::{Guard, NAMES};
use super::scenario::{EXTENDED_LEASE, LEASE, ms};
use super::state::{Client, World};
use super::turn::{End, Extension, Turn, Wait};

/// The least number of turns of a caller without a script.
const MIN_TURNS: usize = 4;

/// A hold of this length is long enough to delay the other callers, and to lose a fixed lease.
const LONG_WORK: Duration = LEASE.checked_div(3).unwrap();

/// For each caller, when its latest served turn began. Without a script, the run ends once all began after the faults.
///
/// A turn is served if it has waited without a timeout and got a grant, and completes at least [`MIN_TURNS`].
type LastServed = Rc<RefCell<Vec<Option<Duration>>>>;

enum TurnOutcome {
    Granted,
    /// The hold goes on without its process. Its detach was called at this time.
    Detached(DetachedHold, Duration),
    /// The object was busy, the wait timed out or was cancelled, or a fault has failed the call.
    NotGranted,
}

/// Runs all callers to their end.
pub(crate) async fn play(world: &Rc<World>) -> Result<(), Finding> {
    let scenario = &world.scenario;
    Guard::prepare(&world.observer, scenario.object).await;

    let callers = scenario.clients * scenario.callers_per_client;
    let served = Rc::new(RefCell::new(vec![None; callers]));
    let start = |caller| spawn_local(take_turns(Rc::clone(world), caller, Rc::clone(&served)));
    join_all((0..callers).map(start)).await;
    Ok(())
}

/// Runs one caller until it has no further turn, or finds a violation.
async fn take_turns(world: Rc<World>, caller: usize, served: LastServed) {
    let clients = world.scenario.clients;
    let client_number = caller % clients;
    let number_in_client = caller / clients;

    for number in 0.. {
        let turn = match world.scenario.script {
            Some(script) => script(client_number, number_in_client, number),
            None => random_turn(&world, number, &served),
        };
        let Some(turn) = turn else { return };

        if !turn.pause.is_zero() {
            sleep(turn.pause).await;
        }

        let client = world.client(client_number);
        let began = world.now();
        match client.until_crash(take_turn(&world, &client, &turn)).await {
            Some(Ok(TurnOutcome::Detached(hold, called))) => {
                if let Err(finding) = detached::follow(&world, &hold, called).await {
                    return world.report(finding);
                }
            }
            Some(Ok(TurnOutcome::Granted)) => {
                if number + 1 >= MIN_TURNS && turn.wait.is_unbounded() {
                    served.borrow_mut()[caller] = Some(began);
                }
            }
            // A failed attempt or a crash may take no time. Without a pause, this loop would stop the virtual clock.
            Some(Ok(TurnOutcome::NotGranted)) | None => sleep(ms(1)).await,
            Some(Err(finding)) => return world.report(finding),
        }
    }
}

/// The next turn of a caller without a script. Returns `None` once all callers have been served after the last fault.
fn random_turn(world: &World, number: usize, served: &LastServed) -> Option<Turn> {
    if number < MIN_TURNS || world.is_stormy() {
        return Some(Turn::random());
    }

    // A caller that has been served goes on contending, so that it could starve the others.
    let is_done = |began: &Option<Duration>| began.is_some_and(|began| world.is_after_all_faults(began));
    let are_all_done = served.borrow().iter().all(is_done);
    (!are_all_done).then(Turn::slow)
}

/// Acquires, works and releases. An error that neither the turn nor a fault explains is a finding.
async fn take_turn(world: &World, client: &Client, turn: &Turn) -> Result<TurnOutcome, Finding> {
    let called = world.now();
    world.note(client, format_args!("begins {turn:?}"));

    let acquiring = world.within_bound(client, "acquiring", acquire(world, client, turn));
    let guard = match acquiring.await? {
        Some(Ok(guard)) => guard,
        Some(Err(error)) if turn.wait.is_unbounded() => return Err((Violation::FailedWithoutFault, error.to_string())),
        Some(Err(error)) if error.is_unreachable() && world.scenario.is_distant() => {
            return Ok(TurnOutcome::NotGranted);
        }
        Some(Err(error)) if !error.is_busy() && !matches!(error, Error::TimedOut { .. }) => {
            return world.explain(called, &error).map(|()| TurnOutcome::NotGranted);
        }
        _ => return Ok(TurnOutcome::NotGranted),
    };

    world.count_hold();

    // A fixed lease ends by itself, and a stalled caller may get a guard at the end of its lease.
    let may_lose = (!turn.lease.is_renewed() && turn.work >= LONG_WORK) || matches!(turn.wait, Wait::Stalled(_));
    let judge = |result: Result<(), Error>| match result {
        Err(error) if !(may_lose && error.is_lost()) => world.explain(called, &error),
        _ => Ok(()),
    };

    let reliance = work(world, client, &guard, turn, judge).await?;
    if let (End::LeftToView(time), Some(_)) = (turn.end, guard.view()) {
        reliance.go_on_without_guard();
        drop(guard);
        world.delays_others(time);
        sleep(time).await;
        world.check_stored_holds();
        return Ok(TurnOutcome::Granted);
    }

    drop(reliance);
    let releasing = end_turn(world, client, guard, turn.end, judge);
    world.within_bound(client, "releasing", releasing).await?
}

/// Gives up a guard in the way that its turn has chosen. `judge` decides whether an error is a violation.
async fn end_turn(
    world: &World,
    client: &Client,
    guard: Guard,
    end: End,
    judge: impl Fn(Result<(), Error>) -> Result<(), Finding>,
) -> Result<TurnOutcome, Finding> {
    let can_detach = world.scenario.object.can_be_detached_on(world.scenario.store);
    let called = world.now();
    let judged = match (end, guard) {
        (End::Detach, Guard::Mutex(guard)) if can_detach => match guard.detach(detached::TIME).await {
            Ok(hold) => return Ok(TurnOutcome::Detached(hold, called)),
            Err(error) => judge(Err(error)),
        },
        (End::CancelledDetach(after), Guard::Mutex(guard)) if can_detach => {
            match timeout(after, guard.detach(detached::TIME)).await {
                Ok(Ok(hold)) => return Ok(TurnOutcome::Detached(hold, called)),
                Ok(Err(error)) => judge(Err(error)),
                Err(_cancelled) => Ok(()),
            }
        }
        (_, guard @ Guard::Counted(..)) => judge(guard.unlock().await),
        (End::Drop, _) => Ok(()),
        (End::CancelledUnlock, guard) => guard.unlock().now_or_never().map_or(Ok(()), judge),
        (End::CancelledConvert(after), guard) => match timeout(after, guard.convert(world)).await {
            Ok(converted) => judge(converted.map(drop)),
            Err(_cancelled) => Ok(()),
        },
        (End::Convert, guard @ (Guard::Read(_) | Guard::Write(_))) => {
            let token = world.checker.last_token(NAMES[0]);
            let guard = match guard.convert(world).await {
                Ok(guard) => guard,
                Err(error) => return judge(Err(error)).map(|()| TurnOutcome::Granted),
            };

            // A new token shows that a writer has come between the two holds.
            let is_valid = guard
                .view()
                .is_some_and(|hold| !matches!(hold.state(), HoldState::Lost(_)));
            if is_valid && !world.checker.has_excuses() && world.checker.last_token(NAMES[0]) != token {
                return Err((Violation::WriterBesideReader, format!("{guard:?} after token {token}")));
            }

            work(world, client, &guard, &Turn::working(ms(2)), &judge).await?;
            judge(guard.unlock().await)
        }
        (_, guard) => judge(guard.unlock().await),
    };
    judged.map(|()| TurnOutcome::Granted)
}

/// Returns `None` if the call was cancelled.
async fn acquire(world: &World, client: &Client, turn: &Turn) -> Option<Result<Guard, Error>> {
    let store = world.scenario.store;
    let object = world.scenario.object;

    let mut call = pin!(Guard::acquire(&client.keeper, store, object, turn));
    match turn.wait {
        Wait::Cancelled(after) => return timeout(after, call).await.ok(),
        Wait::Stalled(time) => {
            if let std::task::Poll::Ready(result) = poll!(&mut call) {
                return Some(result);
            }
            world.delays_others(time);
            sleep(time).await;
        }
        _ => {}
    }
    Some(call.await)
}

/// Registers the hold with the checker, and keeps it for the work of a turn. A loss meanwhile goes to `judge`.
async fn work<'a>(
    world: &'a World,
    client: &Client,
    guard: &Guard,
    turn: &Turn,
    judge: impl Fn(Result<(), Error>) -> Result<(), Finding>,
) -> Result<Reliance<'a>, Finding> {
    let names = guard.names();
    let view = guard.view();
    world.note(client, format_args!("holds {names:?}"));
    let reliance = world.checker.granted(&client.link, names, view.clone())?;

    if turn.work >= LONG_WORK {
        world.delays_others(turn.work);
    }

    let mut work_left = turn.work;
    if let Some(extension) = turn.extension {
        match extension {
            Extension::After(time) => {
                work_left -= time;
                sleep(time).await;
            }
            Extension::BehindCancelledCall => drop(guard.extend(LEASE).now_or_never()),
        }

        // If the holder crashes, the others wait for the longer lease.
        world.delays_others(EXTENDED_LEASE - LEASE);
        judge(guard.extend(EXTENDED_LEASE).await)?;
    }
    if !work_left.is_zero() {
        sleep(work_left).await;
    }

    // A reply may have moved the deadline since the servers' last step.
    world.check_stored_holds();
    reliance.check_loss()?;
    let state = view.map(|hold| hold.state());
    world.note(client, format_args!("ends its work, {state:?}"));
    if let Some(HoldState::Lost(reason)) = state {
        judge(Err(lockkeeper::simulation::lost_error(reason)))?;
    }
    Ok(reliance)
}
