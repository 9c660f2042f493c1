//! Rounds of a latch: one client sets it, several count it down, and several wait.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures_util::future::join_all;
use lockkeeper::LatchEnd;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::checker::{Finding, Violation};
use super::scenario::{ms, one_of};
use super::state::World;

struct LatchRound {
    world: Rc<World>,
    name: String,
    count: u32,
    /// How many calls of `count_down` have begun.
    begun: Cell<u32>,
    /// What those that succeeded have returned.
    counts_left: RefCell<Vec<u64>>,
}

pub(crate) async fn play(world: &Rc<World>) -> Result<(), Finding> {
    let mut name = world.first_name();
    while world.needs_another_round().await {
        let count = fastrand::u32(1..=4);
        let set = world.call("setting", async |keeper| keeper.latch(&name).try_set_count(count).await);
        let is_certain = match set.await? {
            Some(true) => play_round(world, &name, count).await?,
            Some(false) => return Err((Violation::Miscounted, format!("the open latch {name} was not set"))),
            None => false,
        };

        // A call with an unknown outcome may still take effect, which would spoil the next round.
        if !is_certain {
            name = world.new_name();
        }
    }
    Ok(())
}

/// Returns whether the outcome of every call is known.
async fn play_round(world: &Rc<World>, name: &str, count: u32) -> Result<bool, Finding> {
    let round = Rc::new(LatchRound {
        world: Rc::clone(world),
        name: name.to_owned(),
        count,
        begun: Cell::new(0),
        counts_left: RefCell::default(),
    });

    let start = |number| {
        let round = Rc::clone(&round);
        spawn_local(async move {
            sleep(round.world.short_pause()).await;
            let result = if number < count {
                round.count_down().await
            } else {
                round.wait().await
            };
            result.unwrap_or_else(|finding| round.world.report(finding));
        })
    };

    // The first `count` tasks count down once each, and the others wait.
    let waiters = fastrand::u32(1..=4);
    join_all((0..count + waiters).map(start)).await;

    let mut counts_left = round.counts_left.take();
    counts_left.sort_unstable();

    // A task calls again only after an unknown outcome. Without that, each count below `count` is returned once.
    let is_certain = round.begun.get() == count;
    if is_certain && !counts_left.iter().copied().eq(0..count.into()) {
        return Err((
            Violation::Miscounted,
            format!("{name} went from {count} through {counts_left:?}"),
        ));
    }
    Ok(is_certain)
}

impl LatchRound {
    /// Counts down until one call is known to have succeeded.
    async fn count_down(&self) -> Result<(), Finding> {
        loop {
            self.begun.set(self.begun.get() + 1);
            let call = self.world.call("counting down", async |keeper| {
                keeper.latch(&self.name).count_down().await
            });
            if let Some(left) = call.await? {
                self.counts_left.borrow_mut().push(left.into());
                return Ok(());
            }
        }
    }

    async fn wait(&self) -> Result<(), Finding> {
        let world = &self.world;
        let called = self.world.now();
        let call = world.call("waiting", async |keeper| keeper.latch(&self.name).wait().await);
        let end = match one_of([None, None, None, Some(ms(fastrand::u64(..20)))]) {
            Some(after) => timeout(after, call).await.unwrap_or(Ok(None))?,
            None => call.await?,
        };

        let Some(end) = end else { return Ok(()) };
        world.count_hold();

        let detail = || format!("{end:?} after {} of {} calls", self.begun.get(), self.count);
        match end {
            _ if self.begun.get() < self.count => Err((Violation::LatchOpenedEarly, detail())),
            LatchEnd::Open => Ok(()),
            LatchEnd::Vanished if !world.is_calm_since(called) => Ok(()),
            _ => Err((Violation::FailedWithoutFault, detail())),
        }
    }
}
