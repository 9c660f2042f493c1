//! Rounds of a barrier, whose participants may give up or crash.
//!
//! A participant that drops out may or may not have arrived. A substitute takes its place, so that the round must
//! either open or break.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{BarrierRound, Error, Keeper, Lease};
use tokio::sync::SetOnce;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::checker::{Finding, Violation};
use super::scenario::{LEASE, ms};
use super::state::World;

/// How long a participant tries to leave after its `max_wait`. With several round trips and others' writes in between,
/// that may be too short without any fault. The call then fails with the documented `Unreachable`.
const TIME_TO_LEAVE: Duration = ms(250);

/// One round of the barrier, with what its participants have done so far.
struct Gathering {
    world: Rc<World>,
    name: String,
    parties: u32,
    has_action: bool,
    began: Duration,
    /// The calls that have begun, including the drop-outs of earlier rounds on this name.
    arrivals: Cell<u32>,
    drop_outs: Cell<u32>,
    finished_actions: Cell<u32>,
    is_broken: Cell<bool>,
    passed: RefCell<Vec<BarrierRound>>,
    /// Set when the round has opened with a drop-out. That may have left a participant over, who then gives up.
    is_over: SetOnce<()>,
}

/// How one call of a participant has ended.
enum Attendance {
    /// The participant knows that its round has opened or is broken.
    SawEnd,
    /// The participant gave up, or a fault hid the result.
    DroppedOut,
}

/// Plays rounds until the simulation needs no more, and checks each of them.
pub(crate) async fn play(world: &Rc<World>) -> Result<(), Finding> {
    let parties = fastrand::u32(2..=4);
    let mut name = world.first_name();
    let mut drop_outs = 0;
    let mut last_round = None;

    while world.needs_another_round().await {
        let gathering = Rc::new(Gathering {
            world: Rc::clone(world),
            name: name.clone(),
            parties,
            has_action: fastrand::bool(),
            began: world.now(),
            arrivals: Cell::new(drop_outs),
            drop_outs: Cell::new(drop_outs),
            finished_actions: Cell::new(0),
            is_broken: Cell::new(false),
            passed: RefCell::default(),
            is_over: SetOnce::new(),
        });

        join_all((0..parties).map(|_| spawn_local(Rc::clone(&gathering).take_part()))).await;
        last_round = gathering.check_seats(last_round)?;

        drop_outs = gathering.drop_outs.get();

        // After a drop-out or a break, the barrier is reset, or the next round takes a new name.
        if drop_outs > 0 || gathering.is_broken.get() {
            let reset = async |keeper: &Keeper| keeper.barrier(&name, parties).reset().await;
            if fastrand::bool() || world.call("resetting", reset).await?.is_none() {
                name = world.new_name();
                drop_outs = 0;
                last_round = None;
            }
        }
    }

    Ok(())
}

impl Gathering {
    /// Plays one party of the round. After each drop-out, the loop goes on as the substitute.
    async fn take_part(self: Rc<Self>) {
        sleep(self.world.short_pause()).await;
        let mut gives_up_after = (fastrand::u8(..12) == 0).then(|| ms(fastrand::u64(..20)));

        loop {
            let outcome = tokio::select! {
                biased;
                () = self.is_over.wait() => return self.drop_out(),
                outcome = self.arrive(gives_up_after.take()) => outcome,
            };

            match outcome {
                Ok(Attendance::SawEnd) => return,
                Ok(Attendance::DroppedOut) => self.drop_out(),
                Err(finding) => return self.world.report(finding),
            }
        }
    }

    fn drop_out(&self) {
        self.drop_outs.set(self.drop_outs.get() + 1);
        self.end_if_opened_with_drop_out();
    }

    fn end_if_opened_with_drop_out(&self) {
        if self.drop_outs.get() > 0 && !self.passed.borrow().is_empty() {
            let _ = self.is_over.set(());
        }
    }

    /// Waits at the barrier once, in a random process.
    async fn arrive(&self, gives_up_after: Option<Duration>) -> Result<Attendance, Finding> {
        self.arrivals.set(self.arrivals.get() + 1);

        // A participant gives up either by cancelling its call, or by its `max_wait`.
        let cancels = fastrand::bool();
        let cancel_after = gives_up_after.filter(|_| cancels);
        let max_wait = gives_up_after.filter(|_| !cancels);

        let call = self.world.call("waiting", async |keeper| {
            let mut barrier = keeper.barrier(&self.name, self.parties).lease(Lease::renewed(LEASE));
            let called = self.world.now();
            if let Some(wait_timeout) = max_wait {
                barrier = barrier.max_wait(wait_timeout);
            }

            let action = async || {
                sleep(ms(fastrand::u64(..5))).await;
                self.finished_actions.set(self.finished_actions.get() + 1);
                Ok::<(), Error>(())
            };
            let result = if self.has_action {
                barrier.wait_with(action).await
            } else {
                barrier.wait().await
            };

            // `World::call` demands a fault for each error. The errors that need none pass through it inside `Ok`.
            let is_leaving_late = max_wait.is_some_and(|wait| self.world.now() >= called + wait + TIME_TO_LEAVE);
            match result {
                Err(Error::BarrierBroken { .. } | Error::TimedOut { .. }) => Ok(result),
                Err(Error::Unreachable { .. }) if is_leaving_late => Ok(result),
                result => result.map(Ok),
            }
        });

        // This is `None` if the call was cancelled, or if a fault has left its outcome unknown.
        let result = match cancel_after {
            Some(after) => timeout(after, call).await.unwrap_or(Ok(None))?,
            None => call.await?,
        };

        match result {
            Some(Ok(round)) => {
                self.pass(round)?;
                Ok(Attendance::SawEnd)
            }
            Some(Err(Error::BarrierBroken { .. })) => {
                self.is_broken.set(true);

                // After a fault, this error may only mean that the result of the round was lost.
                let barrier = self.world.observer.barrier(&self.name, self.parties);
                if self.world.is_calm_since(self.began) || matches!(barrier.is_broken().await, Ok(true)) {
                    Ok(Attendance::SawEnd)
                } else {
                    Ok(Attendance::DroppedOut)
                }
            }
            _ => Ok(Attendance::DroppedOut),
        }
    }

    /// Records that a participant has passed, and checks that the round did not open too early.
    fn pass(&self, round: BarrierRound) -> Result<(), Finding> {
        self.world.count_hold();

        let arrivals = self.arrivals.get();
        let actions = self.finished_actions.get();
        // A drop-out of an earlier round may arrive last, without an action.
        let lacks_action = self.has_action && actions == 0 && self.drop_outs.get() == 0;
        if arrivals < self.parties || lacks_action {
            let detail = format!("{round:?} after {arrivals} arrivals and {actions} actions");
            return Err((Violation::BarrierOpenedShort, detail));
        }

        self.passed.borrow_mut().push(round);
        self.end_if_opened_with_drop_out();
        Ok(())
    }

    /// Checks that no two participants had one *seat*, an index in a round. Returns the number of the latest round.
    fn check_seats(&self, last_round: Option<u64>) -> Result<Option<u64>, Finding> {
        let mut seats: Vec<_> = self
            .passed
            .borrow()
            .iter()
            .map(|seat| (seat.round, seat.index))
            .collect();
        seats.sort_unstable();

        let detail = || format!("{} gave {seats:?} after round {last_round:?}", self.name);
        let is_clean = self.drop_outs.get() == 0;

        if self.is_broken.get() && is_clean && self.world.is_calm_since(self.began) {
            return Err((Violation::FailedWithoutFault, format!("broken: {}", detail())));
        }

        // A seat must be of a new round and within the parties. Without a drop-out, all seats are of one round.
        let is_wrong = |(round, index): &(u64, u32)| {
            Some(*round) <= last_round || *index >= self.parties || (is_clean && *round != seats[0].0)
        };
        if seats.iter().any(is_wrong) || seats.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err((Violation::Miscounted, detail()));
        }

        Ok(seats.last().map(|(round, _)| *round).or(last_round))
    }
}
