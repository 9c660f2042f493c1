//! What becomes of a detached hold: random processes extend it, and then release it, race to resume it, or forget it.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::{DetachedHold, Error, Keeper, Layout, Lease, Mutex};
use tokio::time::{sleep, timeout};

use super::checker::{Finding, Violation};
use super::guard::{Guard, NAMES};
use super::scenario::{LEASE, Object, Store, ms, one_of};
use super::state::World;

/// The time for which holds are detached and extended.
pub(super) const TIME: Duration = LEASE;

fn mutex_of(world: &World, keeper: &Keeper) -> Mutex {
    let mutex = match world.scenario.object {
        Object::PlainMutex => keeper.mutex(NAMES[0]).layout(Layout::Plain),
        Object::FairMutex => keeper.fair_mutex(NAMES[0]),
        _ => keeper.mutex(NAMES[0]),
    };
    mutex.lease(Lease::renewed(LEASE))
}

/// Plays the rest of a hold's life. Its detach was called at `called`.
pub(super) async fn follow(world: &World, hold: &DetachedHold, called: Duration) -> Result<(), Finding> {
    world.checker.rely_on_detached(hold, world.now(), called + TIME)?;

    for _ in 0..one_of([0, 0, 1, 2]) {
        let pause = ms(one_of([0, fastrand::u64(..20), 1_000]));
        world.delays_others(pause + TIME);
        sleep(pause).await;

        let called = world.now();
        // The result goes into the trace. A hold has a time of the wall clock, which a replay would not repeat.
        let extend = async |keeper: &Keeper| mutex_of(world, keeper).extend(hold, TIME).await.map(drop);
        if world.call("extending", extend).await?.is_some() {
            world.checker.rely_on_detached(hold, world.now(), called + TIME)?;
        }
    }

    let has_ended = match fastrand::u8(..8) {
        0 => false,
        1..5 if world.scenario.store != Store::Quorum => race_to_resume(world, hold).await?,
        _ => {
            world.checker.stop_relying_on_detached(hold);
            let release = async |keeper: &Keeper| mutex_of(world, keeper).release(hold).await;
            world.call("releasing", release).await?.is_some()
        }
    };

    // On one node of a quorum, the release of another process can overtake a delayed request of the detach.
    let has_delays = world.faults().struck > 0 || world.scenario.max_jitter_ms > 0;
    let may_stay_on_a_node = world.scenario.store == Store::Quorum && has_delays;

    // An extension whose reply was lost may have taken effect too.
    if !has_ended || may_stay_on_a_node {
        world.delays_others(TIME);
        sleep(TIME + ms(100)).await;
    }
    Ok(())
}

/// Returns whether a resume has succeeded.
async fn race_to_resume(world: &World, hold: &DetachedHold) -> Result<bool, Finding> {
    world.checker.stop_relying_on_detached(hold);
    let called = world.now();
    let patience = [one_of([None, None, Some(ms(fastrand::u64(..12)))]), None];

    let outcomes = try_join_all(patience.map(|patience| resume(world, hold, patience))).await?;

    match outcomes.into_iter().filter(|has_resumed| *has_resumed).count() {
        2 => Err((Violation::TwoHolders, format!("{hold:?} was resumed twice"))),
        0 if patience[0].is_none() && world.is_calm_since(called) => {
            Err((Violation::FailedWithoutFault, format!("nobody has resumed {hold:?}")))
        }
        count => Ok(count == 1),
    }
}

/// Resumes in a random process, works briefly and unlocks. The call is cancelled after `patience`.
async fn resume(world: &World, hold: &DetachedHold, patience: Option<Duration>) -> Result<bool, Finding> {
    sleep(ms(one_of([0, fastrand::u64(..20)]))).await;
    let client = world.client(fastrand::usize(..world.scenario.clients));
    let mutex = mutex_of(world, &client.keeper);
    let called = world.now();

    let turn = async {
        let call = timeout(patience.unwrap_or(Duration::MAX), mutex.resume(hold));
        let guard = match world.within_bound(&client, "resuming", call).await? {
            Ok(Ok(guard)) => Guard::Mutex(guard),
            Err(_) | Ok(Err(Error::Lost { .. })) => return Ok(false),
            Ok(Err(error)) => return world.explain(called, &error).map(|()| false),
        };
        world.note(
            &client,
            format_args!("has resumed the hold with token {}", hold.token()),
        );

        let reliance = world.checker.resumed(&client.link, guard.names(), guard.view())?;
        sleep(ms(5)).await;
        world.check_stored_holds();
        drop(reliance);

        let unlocked = world.within_bound(&client, "releasing", guard.unlock()).await?;
        unlocked.or_else(|error| world.explain(called, &error)).map(|()| true)
    };
    client.until_crash(turn).await.unwrap_or(Ok(false))
}
