//! Renews the leases of a keeper's holds, and confirms the holds after a failover.
//!
//! All holds are in one *schedule*, ordered by when their next renewal is due. The wait queue adds and removes them. A
//! task on the keeper's thread, the *driver*, sleeps until the first is due. It then renews all holds that are due or
//! almost due in *batches*, so that many holds cost few requests.
//!
//! A successful renewal moves the hold's deadline. A failed one is retried until that deadline, at which the hold is
//! lost.
//!
//! After a failover, the new server may lack some holds. So all holds become *doubtful*, a state which tells their
//! holders that the lock may be gone. They are then *confirmed*: a renewal is sent at once to find out which still
//! exist.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::hold::Hold;
use super::hold_end::HoldEnd;
use super::meters::Timed;
use super::traffic::TrafficTable;
use super::{CLOCK_CHECK_INTERVAL, Timebase, lock};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::random::HashMap;
use crate::engine::{Answer, Cause, Engine, NewTtl, Renew, RenewalKind, Renewed, StepError, StepOrigin};
use crate::error::LossReason;

/// The most holds in one renewal step. The engine may split the step into several scripts.
const MAX_BATCH_SIZE: usize = 1_000;

/// How early any hold may be renewed in order to join a batch. A long lease allows more; see [`batch_window`].
const BATCH_WINDOW: Duration = Duration::from_millis(20);

/// The shortest time between two rounds of renewals that broken connections trigger.
///
/// Without it, a proxy that closes every connection would cause renewals without a pause.
const DISCONNECTION_PAUSE: Duration = Duration::from_secs(1);

/// Orders the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RenewalKey {
    due: Moment,
    serial: u64,
}

#[derive(Debug)]
struct Schedule {
    holds: BTreeMap<RenewalKey, Arc<Hold>>,
    /// When the driver plans to wake.
    wakes_at: Option<Moment>,
}

/// The engine's reply to a batch, with one result per hold.
type BatchAnswer = Result<Answer<Vec<Result<Renewed, StepError>>>, StepError>;

/// The renewal schedule of one keeper.
///
/// Normally the driver ([`drive`](Self::drive)) runs on the keeper's thread. A test with the embedded engine can
/// instead use *virtual time*, a clock that the test advances in jumps. That clock takes the driver's place, and calls
/// [`renew_at`](Self::renew_at) for each due time that a jump passes.
#[derive(Debug)]
pub(crate) struct Renewal {
    engine: Arc<dyn Engine>,
    time: Arc<dyn Timebase>,
    traffic: Arc<TrafficTable>,
    response_timeout: Duration,
    schedule: Mutex<Schedule>,
    /// Whether the engine reports failovers. The stores with sessions report a lost session as one.
    can_fail_over: bool,
    /// Whether the engine reports when the server may have lost holds, by a failover or a broken connection.
    reports_risks: bool,
    /// Counts failovers, so that a batch can tell whether one happened while its request was in flight.
    failovers: AtomicU64,
    last_failover: AtomicMoment,
    /// When a broken connection last made all holds due.
    last_disconnection: AtomicMoment,
    /// Wakes the driver when a hold is due before [`Schedule::wakes_at`].
    wake: Notify,
}

impl Renewal {
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        time: Arc<dyn Timebase>,
        traffic: Arc<TrafficTable>,
        response_timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            can_fail_over: engine.failovers().is_some(),
            reports_risks: engine.failovers().is_some() || engine.disconnections().is_some(),
            engine,
            time,
            traffic,
            response_timeout,
            schedule: Mutex::new(Schedule {
                holds: BTreeMap::new(),
                wakes_at: Some(Moment::ZERO),
            }),
            failovers: AtomicU64::new(0),
            last_failover: AtomicMoment::default(),
            last_disconnection: AtomicMoment::default(),
            wake: Notify::new(),
        })
    }

    /// Whether the hold belongs on the schedule. A fixed lease is there only to be checked after a failover or restart.
    fn tracks(&self, hold: &Hold) -> bool {
        hold.is_renewed() || (self.reports_risks && hold.target().spec.is_leased())
    }

    /// Starts renewing a hold.
    pub(super) fn add(&self, hold: &Arc<Hold>) {
        if !self.tracks(hold) {
            return;
        }

        // Some engines watch the hold on the server, and report its removal before the next renewal would notice it.
        if let Some(removal) = &hold.grant.removal {
            let hold = Arc::downgrade(hold);
            let clock = Arc::clone(self.engine.clock());
            removal.receive_with(move || {
                // The removal makes the hold lost, with two exceptions:
                //
                // - The hold is lost already, as when its deadline has passed. That stays the reason of the loss.
                // - It is a read hold that is being upgraded to a write hold (`is_converting`), which is expected to
                //   remove it. If the upgrade fails without effect, it calls `add` again, which repeats this check.
                if let Some(hold) = hold.upgrade()
                    && hold.is_kept_at(Moment::of(&*clock))
                    && !hold.is_converting.load(Ordering::Acquire)
                {
                    hold.end(&HoldEnd::GoneOnServer);
                }
            });
        }

        let since = hold.grant.since;
        if hold.is_provisional {
            // The lock came by a remote hand-off, so it has only a short provisional lease, and needs a renewal right
            // away. Waiting for `BATCH_WINDOW` first saves that request if the holder unlocks quickly.
            self.schedule(hold, since.plus(BATCH_WINDOW));
        } else {
            self.schedule_next(hold, since);
        }

        // `since` is when the acquire was sent. If a failover has happened since then, the grant may come from the old
        // server. The hold was not on the schedule yet, so `failed_over` has missed it. Confirm it here.
        if self.can_fail_over && since <= self.last_failover.get() {
            self.remove(hold);
            self.reconfirm(hold, self.clock_now());
        }
    }

    /// Stops renewing a hold. A renewal in flight is harmless, because the server checks the owner id.
    pub(super) fn remove(&self, hold: &Arc<Hold>) {
        if self.tracks(hold) {
            let mut schedule = lock(&self.schedule);
            schedule.holds.remove(&key_of(hold));
        }
    }

    /// Schedules every hold for confirmation on the new server.
    fn failed_over(&self) {
        let now = self.clock_now();
        self.last_failover.set(now);
        self.failovers.fetch_add(1, Ordering::AcqRel);

        let mut schedule = lock(&self.schedule);
        for hold in std::mem::take(&mut schedule.holds).into_values() {
            // On a store with sessions, a "failover" is the loss of one session. It does not affect the holds of other
            // sessions that are still alive. A hold without a session, as on Redis, is always affected.
            let session = hold.grant.session.as_ref();
            if session.is_none_or(|(session, _)| session.time_left(now).is_zero()) {
                hold.doubt();
                hold.renewal_due.set(now);
            }
            schedule.holds.insert(key_of(&hold), hold);
        }
    }

    /// Renews the holds at once whenever a connection breaks, because the server may be restarting without its data.
    ///
    /// The renewals are retried until the server replies, so a holder learns early of a lost lock. The holds do not
    /// become doubtful, because most broken connections are harmless.
    async fn follow_disconnections(&self) {
        let Some(disconnections) = self.engine.disconnections() else {
            return;
        };

        loop {
            disconnections.notified().await;

            let now = self.clock_now();
            self.last_disconnection.set(now);
            let not_due = lock(&self.schedule)
                .holds
                .split_off(&RenewalKey { due: now, serial: 0 });
            for hold in not_due.into_values() {
                self.schedule(&hold, now);
            }

            sleep(DISCONNECTION_PAUSE).await;
        }
    }

    /// Schedules a hold whose last confirmed request was sent at `sent`.
    ///
    /// While that was in flight, the hold was not on the schedule, and so has missed any disconnection.
    fn schedule_next(&self, hold: &Arc<Hold>, sent: Moment) {
        let has_missed_one = sent < self.last_disconnection.get();
        self.schedule(hold, if has_missed_one { sent } else { next_due(hold, sent) });
    }

    /// Makes a hold doubtful, and schedules a renewal at once to confirm it.
    fn reconfirm(&self, hold: &Arc<Hold>, now: Moment) {
        hold.doubt();
        self.schedule(hold, now);
    }

    /// Puts a hold on the schedule, and wakes the driver if the hold is due earlier than the driver would wake.
    fn schedule(&self, hold: &Arc<Hold>, mut due: Moment) {
        if hold.is_renewed() {
            // The driver must wake at `max_hold`, to mark the hold as lost.
            due = due.or_earlier(hold.max_deadline());
        }

        let mut schedule = lock(&self.schedule);
        // A hold may end while its renewal is in flight, and the reply must not put it back on the schedule. Ending a
        // hold first makes `is_kept` false, and then calls `remove`, which takes this lock. So either this check fails,
        // or `remove` runs after the insertion below.
        if !hold.is_kept() {
            return;
        }

        hold.renewal_due.set(due);
        schedule.holds.insert(key_of(hold), Arc::clone(hold));
        if schedule.wakes_at.is_none_or(|planned| due < planned) {
            schedule.wakes_at = Some(due);
            self.wake.notify_one();
        }
        drop(schedule);

        self.time.expect_renewal(due);
    }

    /// Decides when the driver wakes next.
    ///
    /// A planned time is kept even if the hold for which it was planned has ended. Suppose that a caller locks and
    /// unlocks in a loop. Each new hold is due after the planned time, so `schedule` need not wake the driver. If the
    /// plan were cleared with each unlock, every lock would wake the keeper's thread.
    fn plan_wake(&self, now: Moment) -> Option<Moment> {
        let mut schedule = lock(&self.schedule);
        let planned = schedule.wakes_at.filter(|planned| *planned > now);
        let first = schedule.holds.keys().next();
        schedule.wakes_at = first.map(|first| first.due.or_earlier(planned)).or(planned);
        schedule.wakes_at
    }

    /// Takes the holds that are due off the schedule, and returns those to renew. `window` says how long before its due
    /// time a hold may be taken.
    fn take_due(&self, now: Moment, window: fn(&Hold) -> Duration) -> Vec<Arc<Hold>> {
        let mut due = Vec::new();
        let mut schedule = lock(&self.schedule);
        while due.len() < MAX_BATCH_SIZE
            && let Some(entry) = schedule.holds.first_entry()
            && entry.key().due <= now.plus(window(entry.get()))
        {
            due.push(entry.remove());
        }
        drop(schedule);

        due.retain(|hold| hold.is_kept_at(now));
        for hold in due.extract_if(.., |hold| !hold.is_picked_up.load(Ordering::Acquire)) {
            self.schedule(&hold, now.plus(retry_pause(&hold, now)));
        }
        due
    }

    /// Applies the reply to a batch, and schedules the next renewal of each hold.
    fn apply(&self, batch: &[Arc<Hold>], answer: BatchAnswer, now: Moment) {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                for hold in batch {
                    self.retry(hold, &error, now);
                }
                return;
            }
        };

        for (hold, reply) in batch.iter().zip(answer.reply) {
            match reply {
                Ok(Renewed::Held) => {
                    // The short lease of a hand-off says nothing about the health of renewals.
                    if !hold.awaits_first_renewal() {
                        (hold.meters).time(Timed::RenewalSlack, hold.deadline().since(now), hold.users.label());
                    }
                    // The deadline of a fixed lease stays.
                    let trusted = hold.is_renewed().then(|| hold.spec().terms.trusted());
                    hold.confirm(answer.sent, trusted.unwrap_or_default(), now);
                    self.schedule_next(hold, answer.sent);
                }
                // This read hold is being upgraded, and the write hold may already have replaced it. That is no loss.
                // The hold stays off the schedule, and the upgrade calls `add` again if it fails without effect.
                Ok(Renewed::Gone) if hold.is_converting.load(Ordering::Acquire) => {}
                Ok(Renewed::Gone) => hold.end(&HoldEnd::GoneOnServer),
                Err(error) => self.retry(hold, &error, now),
            }
        }
    }

    fn retry(&self, hold: &Arc<Hold>, error: &StepError, now: Moment) {
        if let Cause::TwoMasters { .. } = error.cause {
            let error = error.clone().into_error("renewing", hold.target());
            return hold.end(&HoldEnd::Expired(LossReason::RenewalFailed(error.into())));
        }

        tracing::debug!(name = %hold.target().name, owner = %hold.owner(), ?error, "retrying a renewal");
        hold.renewals.failed(error, now);

        let pause = retry_pause(hold, now).min(Duration::from_millis(500));
        let again = now.plus(pause.mul_f64(0.5 + fastrand::f64() / 2.0));
        // The hold is due at its deadline at the latest. The driver then marks it as lost, even if the holder never
        // checks.
        self.schedule(hold, again.min(hold.deadline()));
    }

    /// Sends renewals as they become due. Runs until the executor shuts down.
    pub(crate) async fn drive(self: Arc<Self>) {
        join(self.follow_disconnections(), self.follow_schedule()).await;
    }

    /// The driver's loop: sleeps until a renewal is due or a failover happens.
    async fn follow_schedule(self: &Arc<Self>) {
        let mut failovers = self.engine.failovers();
        loop {
            if let Some(failovers) = &mut failovers
                && failovers.has_changed().unwrap_or(false)
            {
                failovers.mark_unchanged();
                self.failed_over();
            }

            let now = self.clock_now();
            let wakes_at = self.plan_wake(now);
            if wakes_at.is_some_and(|wakes_at| wakes_at <= now) {
                self.renew_due(now);
            } else {
                let timer = wakes_at.map(|at| sleep(at.since(now).min(CLOCK_CHECK_INTERVAL)));
                tokio::select! {
                    biased;
                    Some(()) = async { failovers.as_mut()?.changed().await.ok() } => self.failed_over(),
                    () = self.wake.notified() => {}
                    Some(()) = OptionFuture::from(timer) => {}
                }
            }
        }
    }

    /// Splits the due holds into batches, and starts a task for each, so that a slow request or shard delays no other.
    fn renew_due(self: &Arc<Self>, now: Moment) {
        let mut groups: HashMap<_, Vec<Arc<Hold>>> = HashMap::default();
        for hold in self.take_due(now, batch_window) {
            // A batch uses the shortest timeout of its holds. A hold whose last request was slow needs a longer one, so
            // it must not share a batch with the fast holds. The lease caps that longer timeout, so the slow holds are
            // also grouped by the length of their lease.
            let is_slow = hold.request_timeout(self.response_timeout) > self.response_timeout;
            let group = (
                hold.target().support.renewal_group,
                is_slow.then(|| hold.spec().terms.milliseconds),
            );
            groups.entry(group).or_default().push(hold);
        }

        for batch in groups.into_values() {
            tokio::spawn(Arc::clone(self).renew(batch, now).boxed());
        }
    }

    /// Sends one batch, and applies the reply.
    async fn renew(self: Arc<Self>, batch: Vec<Arc<Hold>>, now: Moment) {
        let failovers = self.failovers.load(Ordering::Acquire);
        let left = batch.iter().map(|hold| hold.deadline().since(now)).min();
        let left = left.unwrap_or_default().max(Duration::from_millis(5));
        let timeout = batch
            .iter()
            .map(|hold| hold.request_timeout(self.response_timeout))
            .fold(left, Ord::min);

        let longest = timeout.max(self.engine.needed_timeout(Duration::MAX));
        let steps = steps(&batch, now, longest);
        let answer = self.engine.ask(StepOrigin::Background, steps, timeout).await;

        let sent = now;
        let now = self.clock_now();
        for hold in &batch {
            hold.pace().note(now.since(sent));
        }
        if (answer.as_ref()).is_ok_and(|answer| answer.reply.iter().any(Result::is_ok)) {
            // All holds of a batch are on one server.
            self.traffic.of(&*self.engine, &batch[0].target().name).note_answer(now);
        }

        if self.failovers.load(Ordering::Acquire) == failovers {
            self.apply(&batch, answer, now);
        } else {
            // A failover happened meanwhile. The reply may come from the old server, so it confirms nothing.
            for hold in &batch {
                self.reconfirm(hold, now);
            }
        }
    }

    fn clock_now(&self) -> Moment {
        Moment::of(&**self.engine.clock())
    }

    pub(crate) fn next_due(&self) -> Option<Moment> {
        lock(&self.schedule).holds.keys().next().map(|first| first.due)
    }

    /// Renews the holds that are due at `at`, in virtual time. `perform` runs the step, and returns its reply at once.
    pub(crate) fn renew_at(&self, at: Moment, perform: impl FnOnce(Vec<Renew>) -> BatchAnswer) {
        let batch = self.take_due(at, |_| Duration::ZERO);
        if !batch.is_empty() {
            self.apply(&batch, perform(steps(&batch, at, self.response_timeout)), at);
        }
    }
}

fn key_of(hold: &Hold) -> RenewalKey {
    RenewalKey {
        due: hold.renewal_due.get(),
        serial: hold.serial,
    }
}

/// How early a hold may be renewed in order to join a batch: 1% of a renewed lease.
fn batch_window(hold: &Hold) -> Duration {
    let early = hold.is_renewed().then(|| hold.spec().terms.lease.duration() / 100);
    early.unwrap_or_default().max(BATCH_WINDOW)
}

/// Builds the steps of a request that ends within `timeout`.
fn steps(batch: &[Arc<Hold>], now: Moment, timeout: Duration) -> Vec<Renew> {
    let mut steps = Vec::with_capacity(batch.len());
    for hold in batch {
        if hold.deadline().since(now) >= hold.time_to_reply() {
            hold.renewals.sending(now, timeout);
        }
        let ttl = if hold.is_renewed() {
            NewTtl::AtLeast(hold.spec().terms.milliseconds)
        } else {
            NewTtl::Unchanged
        };
        steps.push(hold.renew_step(ttl, RenewalKind::Scheduled));
    }
    steps
}

/// The pause before a hold that could not be renewed is tried again.
///
/// It is an eighth of the renewal period, or an eighth of the time left if that is less. So the attempts become more
/// frequent as the deadline nears.
fn retry_pause(hold: &Hold, now: Moment) -> Duration {
    let left = hold.deadline().since(now);
    (hold.spec().terms.renewal_period() / 8).min((left / 8).max(Duration::from_millis(1)))
}

/// When a hold is due again if its last confirmed request was sent at `sent`.
fn next_due(hold: &Hold, sent: Moment) -> Moment {
    if hold.is_renewed() {
        sent.plus(hold.spec().terms.renewal_period())
    } else {
        // A fixed lease needs no renewal. It becomes due only so that the driver finds it lost, and drops it from the
        // schedule. That must happen after the deadline. The driver may take a hold one `BATCH_WINDOW` early, so the
        // hold is due two windows after its deadline.
        hold.deadline().plus(2 * BATCH_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::embedded::EmbeddedEngine;
    use crate::base::name::Name;
    use crate::base::process::ProcessId;
    use crate::engine::{MUTEX, Target};
    use crate::service::attempt::tests::request;
    use crate::service::attempt::{Attempt, WaitTimeout};
    use crate::service::executor::Executor;
    use crate::service::{Core, Settings};

    /// A core whose schedule has no driver.
    fn core() -> Arc<Core> {
        Core::new(
            ProcessId::random(),
            Arc::new(EmbeddedEngine::new()),
            Executor::thread_or_panic(),
            Settings::default(),
        )
    }

    fn at(milliseconds: u64) -> Moment {
        Moment::from_nanos(milliseconds * 1_000_000)
    }

    /// Adds a hold with the default lease, which is due 10 s after `since`.
    fn add(core: &Core, since: Moment) -> Arc<Hold> {
        let target = Arc::new(Target::new(&MUTEX, Name::new("seat").unwrap()));
        let attempt = Arc::new(Attempt::new(core, &target, &request(WaitTimeout::Try), 1));
        let hold = Arc::new(Hold::new(attempt.grant(since, 1, 1), Arc::clone(&core.meters)));
        core.renewal.add(&hold);
        hold
    }

    #[test]
    fn only_an_earlier_due_time_wakes_the_driver() {
        let core = core();
        let renewal = &core.renewal;
        assert_eq!(renewal.plan_wake(at(0)), None);

        for (since, wakes, planned) in [(5, true, 10_005), (6, false, 10_005), (4, true, 10_004)] {
            renewal.remove(&add(&core, at(since)));
            assert_eq!(renewal.wake.notified().now_or_never().is_some(), wakes);
            assert_eq!(renewal.plan_wake(at(7)), Some(at(planned)));
        }

        add(&core, at(900));
        assert_eq!(renewal.plan_wake(at(10_004)), Some(at(10_900)));
    }

    #[test]
    fn holds_that_are_almost_due_join_a_batch() {
        let core = core();
        for since in [0, 100, 300, 301] {
            add(&core, at(since));
        }
        assert_eq!(core.renewal.take_due(at(10_000), batch_window).len(), 3);
        assert_eq!(core.renewal.next_due(), Some(at(10_301)));
    }
}
