//! Each rule of the latch's and the semaphores' steps.
//!
//! Leases and TTLs are milliseconds, and the server's time is microseconds. A `SEMAPHORE` has permits with leases, and
//! a `COUNTING_SEMAPHORE` is only a number. `set` and `add` reply 1 if they took effect. A semaphore publishes its
//! available permits when they rise.

use std::assert_matches;
use std::ops::Deref;
use std::sync::Arc;

use crate::backend::embedded::tests::Foreign;
use crate::backend::recipes::stored::NEVER;
use crate::backend::tests::clocked_engine::{ClockedEngine, EPOCH, Side, renewal};
use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Action, Busy, COUNTING_SEMAPHORE, Cause, Inspection, LATCH, LatchState, ObjectSpec, Operation,
    Outcome, Released, Renewed, SEMAPHORE, StepError, Target,
};

/// An engine whose steps all go to one semaphore or latch.
struct ClockedCounter {
    engine: ClockedEngine,
    target: Arc<Target>,
}

impl Deref for ClockedCounter {
    type Target = ClockedEngine;

    fn deref(&self) -> &ClockedEngine {
        &self.engine
    }
}

impl ClockedCounter {
    fn on(side: Side, kind: &'static ObjectSpec) -> Self {
        Self {
            engine: ClockedEngine::on(side),
            target: Arc::new(Target::new(kind, Name::new("s").unwrap())),
        }
    }

    fn acquire(&self, owner: &Owner, lease: u64, permits: u32) -> Acquired {
        let step = Acquire {
            permits,
            ..Acquire::new(&self.target, owner, lease)
        };
        self.reply(step).unwrap()
    }

    /// Acquires `count` permits for a new owner.
    fn take(&self, count: u32, lease: u64) -> Owner {
        let owner = self.owners.next_permits(count);
        assert_eq!(self.acquire(&owner, lease, count), GRANTED);
        owner
    }

    /// Declares the total in an acquire of one permit, and releases that permit again.
    fn declare(&self, total: u32) -> Result<(), Cause> {
        let owner = self.owners.next_permits(1);
        let step = Acquire {
            total_permits: Some(total),
            ..Acquire::new(&self.target, &owner, 1000)
        };

        assert_eq!(self.reply(step).map_err(|error| error.cause)?, GRANTED);
        assert_eq!(self.release(&owner), FREED);
        Ok(())
    }

    /// Asserts that `count` permits are not available, and returns the time until the next one expires.
    fn busy(&self, count: u32) -> Option<u64> {
        match self.acquire(&self.owners.next_permits(count), 1000, count) {
            Acquired::Busy(busy) => busy.time_left_ms,
            granted => panic!("{granted:?}"),
        }
    }

    fn release(&self, owner: &Owner) -> Released {
        self.engine.release(&self.target, owner).unwrap()
    }

    /// Raises the TTL of the owner's permits to `lease`.
    fn renew(&self, owner: &Owner, lease: u64) -> Renewed {
        self.reply(renewal(&self.target, owner, lease)).unwrap()
    }

    fn operate_as(&self, action: Action, idempotency_key: &Owner) -> Result<i64, StepError> {
        let step = Operation::new(&self.target, action, idempotency_key);
        self.reply(step).map(|outcome| outcome.number())
    }

    fn operate(&self, action: Action) -> i64 {
        self.operate_as(action, &self.owners.next()).unwrap()
    }

    /// The state of the latch for a waiter that last polled at the server time `since`.
    fn latch_since(&self, since: Option<u64>) -> LatchState {
        let step = Operation::new(&self.target, Action::AwaitLatch { since }, &self.owners.next());
        match self.reply(step) {
            Ok(Outcome::Latch { state, .. }) => state,
            other => panic!("{other:?}"),
        }
    }

    /// The available permits, and the held ones that have a lease.
    fn counts(&self) -> (i64, i64) {
        let step = Operation::new(&self.target, Action::CountPermits, &self.owners.next());
        match self.reply(step) {
            Ok(Outcome::Permits { available, acquired }) => (available, acquired),
            other => panic!("{other:?}"),
        }
    }

    fn inspect(&self) -> Inspection {
        self.engine.inspect(&self.target)
    }
}

const GRANTED: Acquired = Acquired::Granted {
    first_token: 0,
    block: 1,
};
const FREED: Released = Released::Freed { receivers: 0 };
const UNKNOWN_NUMBER: Result<(), Cause> = Err(Cause::WrongKind(ObjectKind::Number));
const DAY: u64 = 24 * 60 * 60 * 1000;

fn set(permits: u64) -> Action {
    Action::TrySetPermits { permits, life_ms: None }
}

fn add(permits: i64) -> Action {
    Action::AddPermits {
        permits,
        if_there: false,
    }
}

/// Shares three permits with a Redisson client. An expired permit returns with the next step, one without an expiry
/// never does, and only the release of a held permit counts.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn leased_permits_go_as_redissons_do(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    let channel = counter.listen(counter.target.channel());
    let last_message = || channel.channel().last_message();

    assert_eq!(counter.operate(set(3)), 1);
    assert_eq!(last_message(), Some(3));

    let short = counter.take(1, 200);
    assert_eq!(counter.counts(), (2, 1));

    // A Redisson client takes the other two permits without an expiry. The set is rewritten, so it includes `short`.
    let never = counter.owners.next_permits(2);
    let ids = never.permits().chain(short.permits()).map(str::to_owned);
    let end = i64::try_from(EPOCH / 1000).unwrap() + 200;
    let ends = [NEVER, NEVER, end];
    let key = counter.target.permits_key();
    counter.put_foreign(&key, Foreign::Permits(ids.zip(ends).collect()), None);
    counter.operate(add(-2));
    assert_eq!(counter.busy(1), Some(200));

    counter.pass(199);
    assert_eq!(counter.busy(1), Some(1), "it ends at its moment, not before");

    // This acquire first returns the expired permit, and publishes that.
    counter.pass(1);
    let next = counter.take(1, 30_000);
    assert_eq!(last_message(), Some(1));
    assert_eq!(counter.counts(), (0, 3));
    assert_eq!(
        counter.busy(1),
        Some(30_000),
        "a permit without expiry is not the next to expire"
    );

    assert_eq!(counter.release(&short), Released::NotThere);
    assert_eq!(counter.release(&next), Released::Freed { receivers: 1 });
    assert_eq!(last_message(), Some(1));
    assert_eq!(counter.counts(), (1, 2));

    assert_eq!(counter.release(&never), Released::Freed { receivers: 1 });
    assert_eq!(
        last_message(),
        Some(3),
        "the available count, where Redisson publishes the released count"
    );
    assert_eq!(counter.counts(), (3, 0));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_same_ids_are_granted_once_and_never_shortened(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.operate(set(3));
    let held = counter.take(2, 10_000);

    assert_eq!(counter.acquire(&held, 1_000, 2), GRANTED);
    assert_eq!(
        counter.inspect().holders[0].time_left.map(whole_milliseconds),
        Some(10_000)
    );

    assert_eq!(counter.acquire(&held, 20_000, 2), GRANTED);
    assert_eq!(
        counter.inspect().holders[0].time_left.map(whole_milliseconds),
        Some(20_000)
    );
    assert_eq!(counter.counts(), (1, 2));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn renewal_is_for_those_who_hold_all_of_their_permits(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.operate(set(3));
    let held = counter.take(2, 10_000);

    counter.pass(5_000);
    assert_eq!(counter.renew(&held, 10_000), Renewed::Held);
    assert_eq!(
        counter.inspect().holders[0].time_left.map(whole_milliseconds),
        Some(10_000)
    );

    counter.pass(10_000);
    assert_eq!(counter.renew(&held, 10_000), Renewed::Gone);
    assert_eq!(counter.counts(), (3, 0));
    assert_eq!(counter.release(&held), Released::NotThere);
    assert_eq!(counter.release(&held), Released::NotThere);
    assert_eq!(counter.counts(), (3, 0), "given back once");
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_batch_renews_all_permits_of_its_live_holds_alone(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.operate(set(10));
    let held = counter.take(2, 5_000);
    let ended = counter.take(2, 1);
    counter.pass(1);
    assert_eq!(counter.counts(), (8, 2));

    let unknown = counter.owners.next_permits(1);
    let batch = [&ended, &held, &unknown].map(|owner| renewal(&counter.target, owner, 30_000));
    assert_eq!(
        counter.engine.renew(batch.into()),
        [Renewed::Gone, Renewed::Held, Renewed::Gone]
    );

    let holders = counter.inspect().holders;
    let left: Vec<_> = holders
        .iter()
        .map(|one| one.time_left.map(whole_milliseconds))
        .collect();
    assert_eq!(left, [Some(30_000); 2]);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn both_keys_of_a_semaphore_with_a_ttl_expire_together(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    let life_ms = Some(5_000);
    assert_eq!(counter.operate(Action::TrySetPermits { permits: 2, life_ms }), 1);
    let held = counter.take(1, 60_000);
    counter.operate(add(1));

    counter.pass(4_999);
    assert_eq!(counter.counts(), (2, 1));

    counter.pass(1);
    assert_eq!(counter.counts(), (0, 0));
    assert_eq!(counter.release(&held), Released::NotThere);
    assert_eq!(counter.counts(), (0, 0), "nothing is made by giving back");
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_declared_total_leaves_an_unknown_number_alone(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    for (number, life) in [("5000", None), ("2", Some(DAY)), ("0", None), ("-3", None)] {
        counter.put_foreign("s", Foreign::Text(number.to_owned()), life);
        let before = counter.dump();

        assert_eq!(counter.declare(3), UNKNOWN_NUMBER, "{number}");
        assert_eq!(counter.dump(), before);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_declared_total_adopts_an_equal_number_and_can_then_change_it(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.put_foreign("s", Foreign::Text("3".to_owned()), None);

    for total in [3, 5] {
        assert_eq!(counter.declare(total), Ok(()));
        assert_eq!(counter.counts(), (total.into(), 0));
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn leased_permits_prove_a_semaphore_even_if_they_have_expired(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.operate(set(2));
    counter.take(1, 1000);

    for (total, held) in [(4, 1), (6, 0)] {
        counter.remove_key(&counter.target.kind_record_key());

        assert_eq!(counter.declare(total), Ok(()));
        assert_eq!(counter.counts(), (i64::from(total) - held, held));
        counter.pass(1000);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_declared_total_can_change_for_forty_days_after_the_last_acquire(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    assert_eq!(counter.declare(3), Ok(()));

    for total in [4, 5] {
        counter.pass(39 * DAY);
        assert_eq!(counter.declare(total), Ok(()));
    }

    counter.pass(41 * DAY);
    assert_eq!(counter.declare(6), UNKNOWN_NUMBER);
    assert_eq!(counter.declare(5), Ok(()));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn only_a_semaphores_kind_record_lasts_longer_than_a_day(side: Side) {
    for (spec, action, days) in [
        (&SEMAPHORE, set(3), 40),
        (&COUNTING_SEMAPHORE, set(3), 1),
        (&LATCH, Action::SetCount(3), 1),
    ] {
        let counter = ClockedCounter::on(side, spec);
        counter.operate(action);

        assert_eq!(counter.ttls()[&counter.target.kind_record_key()], Some(days * DAY));
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn data_under_the_name_of_an_expired_semaphore_is_left_alone(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    let life_ms = Some(2 * DAY);
    counter.operate(Action::TrySetPermits { permits: 2, life_ms });
    assert_eq!(counter.declare(3), Ok(()));

    counter.pass(2 * DAY);
    counter.put_foreign("s", Foreign::Text("5000".to_owned()), None);

    assert_eq!(counter.declare(3), UNKNOWN_NUMBER);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_retried_change_is_answered_and_not_made_again(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    let idempotency_key = counter.owners.next();
    for _ in 0..3 {
        assert_eq!(counter.operate_as(add(5), &idempotency_key), Ok(1));
    }

    let idempotency_key = counter.owners.next();
    for _ in 0..3 {
        assert_eq!(counter.operate_as(Action::DrainPermits, &idempotency_key), Ok(5));
    }
    assert_eq!(counter.counts(), (0, 0));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn numbers_stay_exact_or_are_refused(side: Side) {
    let counter = ClockedCounter::on(side, &COUNTING_SEMAPHORE);
    let most = (1 << 53) - 1;
    assert_eq!(counter.operate(add(most)), 1);

    let refused = counter.operate_as(add(1), &counter.owners.next()).unwrap_err();
    assert_matches!(refused.cause, Cause::Refused(..), "{refused:?}");
    assert_eq!(counter.counts(), (most, 0));

    // Texts that are no canonical integer below 2^53.
    for text in ["007", "+1", "-0", "1.5", "9007199254740992", "x", ""] {
        counter.put_foreign("s", Foreign::Text(text.to_owned()), None);
        let refused = counter.operate_as(add(1), &counter.owners.next()).unwrap_err();
        assert_eq!(refused.cause, Cause::WrongKind(ObjectKind::Other("string")), "{text}");
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_cancelled_grant_is_returned_once(side: Side) {
    let counter = ClockedCounter::on(side, &COUNTING_SEMAPHORE);
    counter.operate(set(3));
    let taker = counter.owners.next();
    let early = counter.owners.next();

    assert_eq!(counter.acquire(&taker, 1000, 2), GRANTED);
    assert_eq!(counter.acquire(&taker, 1000, 2), GRANTED);
    assert_eq!(counter.counts(), (1, 0));

    assert_eq!(counter.release(&taker), FREED);
    assert_eq!(counter.release(&taker), Released::NotThere);
    assert_eq!(counter.counts(), (3, 0));

    // This release comes before the request that it undoes.
    assert_eq!(counter.release(&early), Released::NotThere);
    for owner in [&taker, &early] {
        assert_eq!(
            counter.acquire(owner, 1000, 2),
            Acquired::Busy(Busy::until(None)),
            "a late duplicate"
        );
    }
    assert_eq!(counter.counts(), (3, 0));
}

/// A counting semaphore refuses the name of a semaphore with leases, and leaves its permits alone.
///
/// From redisson/redisson#4023.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn leased_permits_are_no_plain_number(side: Side) {
    let counter = ClockedCounter::on(side, &SEMAPHORE);
    counter.operate(set(2));
    let held = counter.take(1, 1000);

    let plain = ClockedCounter {
        target: Arc::new(Target::new(&COUNTING_SEMAPHORE, Name::new("s").unwrap())),
        ..counter
    };
    let refused = plain.operate_as(add(1), &plain.owners.next()).unwrap_err();
    assert_eq!(refused.cause, Cause::WrongKind(ObjectKind::Semaphore));

    let counter = ClockedCounter {
        target: Arc::new(Target::new(&SEMAPHORE, Name::new("s").unwrap())),
        ..plain
    };
    assert_eq!(counter.release(&held), FREED);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_waiter_learns_how_a_latch_ended_since_its_last_poll(side: Side) {
    let counter = ClockedCounter::on(side, &LATCH);
    assert_eq!(counter.latch_since(None), LatchState::Opened);

    counter.operate(Action::SetCount(1));
    assert_eq!(counter.latch_since(None), LatchState::Closed(1));

    let last_poll = counter.now();
    counter.pass(1);
    counter.operate(Action::CountDown);
    counter.operate(Action::SetCount(7));
    assert_eq!(
        counter.latch_since(Some(last_poll)),
        LatchState::Opened,
        "though it is closed again"
    );

    counter.pass(1);
    assert_eq!(
        counter.latch_since(Some(counter.now())),
        LatchState::Closed(7),
        "for a later waiter"
    );

    counter.pass(1);
    counter.operate(Action::RemoveLatch);
    assert_eq!(counter.latch_since(Some(last_poll)), LatchState::Removed);

    // Another client sets and deletes the key, which leaves no record of how the latch ended.
    counter.pass(1);
    let last_poll = counter.now();
    counter.put_foreign("s", Foreign::Text("1".to_owned()), None);
    assert_eq!(counter.latch_since(Some(last_poll)), LatchState::Closed(1));

    counter.remove_key("s");
    assert_eq!(counter.latch_since(Some(last_poll)), LatchState::Gone);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_latch_publishes_zero_only_when_it_opens(side: Side) {
    let counter = ClockedCounter::on(side, &LATCH);
    let channel = counter.listen(counter.target.channel());
    // The number of messages so far, and the last one. Setting and removing the latch publish 1.
    let published = || (channel.channel().messages(), channel.channel().last_message());

    counter.operate(Action::CountDown);
    counter.operate(Action::RemoveLatch);
    counter.operate(Action::SetCount(0));
    assert_eq!(published(), (0, None));

    counter.operate(Action::SetCount(2));
    assert_eq!(published(), (1, Some(1)));

    counter.operate(Action::CountDown);
    assert_eq!(published(), (1, Some(1)));

    counter.operate(Action::CountDown);
    assert_eq!(published(), (2, Some(0)));

    counter.operate(Action::SetCount(2));
    counter.operate(Action::RemoveLatch);
    assert_eq!(published(), (4, Some(1)));
}

/// A waiter says since when it waits, so that it learns how its own latch has ended. On Redis that is the server's
/// time. The embedded engine's time can stand still, so it uses the latch's version instead.
#[test]
fn the_ends_of_a_latch_are_told_apart_while_the_time_stands_still() {
    let counter = ClockedCounter::on(Side::Embedded, &LATCH);
    let version_when_closed = || {
        let step = Operation::new(
            &counter.target,
            Action::AwaitLatch { since: None },
            &Owner::from_text("waiter"),
        );
        let answer = counter.embedded().perform_now(step).unwrap();
        match answer.reply {
            Outcome::Latch {
                state: LatchState::Closed(1),
                version,
                ..
            } => version.or(answer.server_time_us),
            other => panic!("{other:?}"),
        }
    };

    counter.operate(Action::SetCount(1));
    for (action, end) in [
        (Action::CountDown, LatchState::Opened),
        (Action::RemoveLatch, LatchState::Removed),
    ]
    .repeat(2)
    {
        let since = version_when_closed();
        assert_eq!(counter.latch_since(since), LatchState::Closed(1));

        counter.operate(action);
        counter.operate(Action::SetCount(1));
        assert_eq!(counter.latch_since(since), end);
    }
}
