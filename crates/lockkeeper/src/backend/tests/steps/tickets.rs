//! Each rule of the ticket queue, and of the order between readers and writers.
//!
//! The expected values, with times in milliseconds, follow from these rules of `recipes/turns/tickets.rs`:
//!
//! - The head polls every second, and the queue expires 2 s after the head's last request.
//! - Once the object is free for the head, another waiter's request cuts that time to the head's *turn* of 250 ms.
//! - A waiter behind a head that may be dead is told to ask again 1 ms after the queue expires.
//! - A waiter's *signals* are the releases that it must await: its position, less the free permits, and at least 1.

use std::sync::Arc;

use super::rwlock::sides;
use crate::backend::embedded::tests::Foreign;
use crate::backend::recipes::samples;
use crate::backend::tests::clocked_engine::{ClockedEngine, Side};
use crate::base::name::Name;
use crate::engine::{
    Acquire, Acquired, Busy, ELECTION, FENCED_MUTEX, MUTEX, ObjectSpec, PLAIN_MUTEX, SEMAPHORE, Target, Ticket,
    TicketRole, WRITER,
};

const LEASE_MS: u64 = 30_000;
const TOTAL_PERMITS: u32 = 3;

/// How long a free object is kept for the head.
const TURN_MS: u64 = 250;

/// How long the queue outlives the last request of its head.
const QUEUE_TTL_MS: u64 = 2_000;

/// What a busy reply tells a queued caller.
#[derive(Debug, PartialEq)]
struct Wait {
    signals: u64,
    retry_after_ms: Option<u64>,
}

impl Wait {
    fn signals(signals: u64) -> Self {
        Self {
            signals,
            retry_after_ms: None,
        }
    }

    fn retry_after(self, ms: u64) -> Self {
        Self {
            retry_after_ms: Some(ms),
            ..self
        }
    }
}

/// A caller that remembers its ticket's number, as a dispatcher does.
struct Caller<'a> {
    engine: &'a ClockedEngine,
    target: Arc<Target>,
    ticket: Ticket,
}

impl Caller<'_> {
    /// Sends an acquire. Returns the busy reply, or `None` for a grant.
    fn ask_as(&self, ticket_role: TicketRole) -> Option<Busy> {
        let step = Acquire {
            ticket_role,
            total_permits: Some(TOTAL_PERMITS),
            ..Acquire::new(&self.target, &self.ticket.id, LEASE_MS)
        };
        match self.engine.reply(step).unwrap() {
            Acquired::Busy(busy) => Some(busy),
            _ => None,
        }
    }

    /// Sends an acquire, and asserts that the caller is queued.
    #[track_caller]
    fn assert_waits(&mut self) -> Wait {
        let busy = self
            .ask_as(TicketRole::Joins(self.ticket.clone()))
            .expect("a busy reply");
        let rank = busy.rank.expect("a stored ticket");
        self.ticket.number = Some(rank.number);
        Wait {
            signals: rank.signals,
            retry_after_ms: busy.retry_after_ms,
        }
    }

    #[track_caller]
    fn assert_enters(&self) {
        assert_eq!(self.ask_as(TicketRole::Joins(self.ticket.clone())), None);
    }

    fn releases(&self) {
        self.engine.release(&self.target, &self.ticket.id).unwrap();
    }

    fn leaves(&self) {
        self.engine
            .reply(samples::return_ticket(&self.target, &self.ticket.id))
            .unwrap();
    }
}

impl ClockedEngine {
    fn caller(&self, target: &Arc<Target>, permits: u32) -> Caller<'_> {
        let id = target.spec.owner_ids.next(&self.owners, permits);
        Caller {
            engine: self,
            target: Arc::clone(target),
            ticket: Ticket {
                id,
                permits,
                number: None,
                waited_ms: 0,
                is_shared: false,
            },
        }
    }

    /// A new caller that has acquired one permit, or the lock.
    fn holder(&self, target: &Arc<Target>) -> Caller<'_> {
        let holder = self.caller(target, 1);
        holder.assert_enters();
        holder
    }

    /// Callers that join the queue 10 ms apart.
    fn waiters<const N: usize>(&self, targets: [&Arc<Target>; N]) -> [Caller<'_>; N] {
        targets.map(|target| {
            let mut waiter = self.caller(target, 1);
            waiter.assert_waits();
            self.pass(10);
            waiter
        })
    }
}

fn named(spec: &'static ObjectSpec) -> Arc<Target> {
    samples::target(spec, Name::new(&spec.to_string()).unwrap())
}

fn locks() -> [Arc<Target>; 5] {
    [&MUTEX, &PLAIN_MUTEX, &FENCED_MUTEX, &WRITER, &ELECTION].map(named)
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_free_lock_is_kept_for_the_head_against_all_but_tries(side: Side) {
    let engine = ClockedEngine::on(side);
    for lock in &locks() {
        let holder = engine.holder(lock);
        let [mut first, mut second, mut third] = engine.waiters([lock; 3]);
        assert_eq!(first.assert_waits(), Wait::signals(1).retry_after(1_000));
        assert_eq!(third.assert_waits().signals, 3);
        assert_eq!(engine.inspect(lock).waiting[1].owner, second.ticket.id.as_str());

        // The lock is kept for the head against a caller without a ticket too. Only a try ignores the queue.
        holder.releases();
        assert_eq!(second.assert_waits(), Wait::signals(1).retry_after(TURN_MS + 1));
        assert_eq!(holder.ask_as(TicketRole::Respects).unwrap().rank, None);
        assert_eq!(holder.ask_as(TicketRole::Ignores), None);
        holder.releases();

        first.assert_enters();
        assert_eq!(
            engine.left(lock.tickets_key()),
            Some(QUEUE_TTL_MS),
            "its turn has ended"
        );
        first.releases();
        for next in [second, third] {
            next.assert_enters();
            next.releases();
        }
        assert_eq!(engine.left(lock.tickets_key()), None);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_queue_binds_once_its_head_has_waited_for_ten_milliseconds(side: Side) {
    let engine = ClockedEngine::on(side);
    let lock = &named(&FENCED_MUTEX);
    let mut holder = engine.holder(lock);
    engine.caller(lock, 1).assert_waits();

    // After 9 ms, the holder can still overtake the head.
    engine.pass(9);
    holder.releases();
    holder.assert_enters();

    engine.pass(1);
    holder.releases();
    holder.assert_waits();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn all_dead_waiters_cost_one_turn_and_the_living_keep_their_order(side: Side) {
    let engine = ClockedEngine::on(side);
    let lock = &named(&FENCED_MUTEX);
    let holder = engine.holder(lock);

    // The three unnamed waiters are dead: they never ask again.
    let [_, _, mut first, _, mut second, mut third] = engine.waiters([lock; 6]);

    // The turn of the dead head begins, and the whole queue expires with it.
    holder.releases();
    assert_eq!(first.assert_waits(), Wait::signals(2).retry_after(TURN_MS + 1));
    engine.pass(200);
    assert_eq!(second.assert_waits(), Wait::signals(4).retry_after(TURN_MS - 200 + 1));
    engine.pass(TURN_MS - 200);

    // The living rebuild the queue with their old numbers, so `second` gets ahead of `third` again.
    first.assert_enters();
    assert_eq!(third.assert_waits().signals, 1);
    assert_eq!(second.assert_waits().signals, 1);
    assert_eq!(third.assert_waits().signals, 2);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn only_the_head_reserves_all_of_its_permits(side: Side) {
    let engine = ClockedEngine::on(side);
    let semaphore = &named(&SEMAPHORE);
    let holders = [(); 3].map(|()| engine.holder(semaphore));
    let [mut head, mut pair, mut single] = [2, 2, 1].map(|permits| engine.caller(semaphore, permits));
    assert_eq!(head.assert_waits().signals, 1);
    assert_eq!(pair.assert_waits().signals, 2);
    assert_eq!(single.assert_waits().signals, 3);
    engine.pass(10);

    // One free permit is not enough for the head.
    holders[0].releases();
    assert_eq!(
        single.assert_waits(),
        Wait::signals(2).retry_after(QUEUE_TTL_MS - 10 + 1),
        "the head's turn has not begun"
    );

    // All three permits are free. The head reserves two and `pair` only one, which leaves none for `single`.
    holders[1].releases();
    holders[2].releases();
    assert_eq!(single.assert_waits(), Wait::signals(1).retry_after(TURN_MS + 1));
    head.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_call_for_more_than_the_total_takes_no_ticket(side: Side) {
    let engine = ClockedEngine::on(side);
    let semaphore = &named(&SEMAPHORE);
    let greedy = engine.caller(semaphore, TOTAL_PERMITS + 1);

    assert_eq!(
        greedy.ask_as(TicketRole::Joins(greedy.ticket.clone())).unwrap().rank,
        None
    );
    assert_eq!(engine.left(semaphore.tickets_key()), None);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_queue_key_of_another_type_stays_and_blocks_nobody(side: Side) {
    let engine = ClockedEngine::on(side);
    for lock in &locks() {
        engine.put_foreign(lock.tickets_key(), Foreign::Text("data".to_owned()), None);
        let holder = engine.holder(lock);
        let waiter = engine.caller(lock, 1);
        let before = engine.dump();

        assert_eq!(
            waiter.ask_as(TicketRole::Joins(waiter.ticket.clone())).unwrap().rank,
            None
        );
        waiter.leaves();
        assert_eq!(engine.dump(), before);

        holder.releases();
        waiter.assert_enters();
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn readers_come_after_a_writer_that_waits(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let reader = engine.holder(read);
    let [writer, mut late] = engine.waiters([write, read]);
    let writes: Vec<_> = engine
        .inspect(read)
        .waiting
        .iter()
        .map(|waiter| waiter.writes)
        .collect();
    assert_eq!(writes, [true, false]);

    // Even a try of a new reader is busy.
    assert!(engine.caller(read, 1).ask_as(TicketRole::Ignores).is_some());

    // The late reader awaits two releases. The writer's last request was 20 ms ago.
    let retry_after_ms = QUEUE_TTL_MS - 20 + 1;
    assert_eq!(late.assert_waits(), Wait::signals(2).retry_after(retry_after_ms));

    // A current reader's retry is still granted.
    reader.assert_enters();
    reader.releases();

    assert_eq!(late.assert_waits(), Wait::signals(1).retry_after(retry_after_ms));
    writer.assert_enters();
    writer.releases();
    late.assert_enters();
    assert!(engine.inspect(read).waiting.is_empty());
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_ticket_of_a_dead_writer_expires(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    engine.holder(read);
    let [_, mut late] = engine.waiters([write, read]);

    // The writer's last request was 20 ms ago.
    engine.pass(QUEUE_TTL_MS - 20 - 1);
    late.assert_waits();
    engine.pass(1);
    late.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn each_writer_and_the_last_of_a_group_of_readers_signal_when_they_leave(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let subscription = engine.listen(read.channel());
    engine.holder(read);
    let [first_writer, second_writer, reader, last_reader] = engine.waiters([write, write, read, read]);

    // Each row has the waiter that leaves, and the total of messages afterwards. Leaving twice signals once.
    for (waiter, messages) in [
        (&reader, 0),
        (&last_reader, 1),
        (&second_writer, 2),
        (&second_writer, 2),
        (&first_writer, 3),
    ] {
        waiter.leaves();
        assert_eq!(subscription.channel().messages(), messages);
    }

    // No writer waits any more, so a new reader enters.
    engine.caller(read, 1).assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn readers_that_wait_together_enter_together_before_the_next_writer(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    let [first_reader, mut next_writer, second_reader] = engine.waiters([read, write, read]);
    writer.releases();
    next_writer.assert_waits();

    // The group may now enter, so it takes no newcomer.
    first_reader.assert_enters();
    let [mut late_reader] = engine.waiters([read]);
    second_reader.assert_enters();
    first_reader.releases();
    second_reader.releases();

    late_reader.assert_waits();
    next_writer.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn readers_that_died_waiting_cost_writers_one_turn(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    engine.waiters([read; 3]);
    writer.releases();

    assert_eq!(writer.ask_as(TicketRole::Respects).unwrap().time_left_ms, Some(TURN_MS));
    engine.pass(TURN_MS);
    writer.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_reader_that_enters_does_not_prolong_the_turn_of_a_dead_one(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    let [_dead, living] = engine.waiters([read; 2]);
    writer.releases();
    assert_eq!(writer.ask_as(TicketRole::Respects).unwrap().time_left_ms, Some(TURN_MS));

    living.assert_enters();
    living.releases();
    engine.pass(TURN_MS);

    assert_eq!(writer.ask_as(TicketRole::Respects), None);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_reader_keeps_its_turn_when_the_clock_has_stepped_back(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let mut writer = engine.holder(write);
    let mut reader = engine.caller(read, 1);

    // A ticket's number is its time of arrival, here one from when the clock was an hour ahead.
    let hour_in_micros = 3_600_000_000;
    reader.ticket.number = Some(engine.now() + hour_in_micros);
    reader.assert_waits();
    engine.pass(1);

    writer.releases();
    writer.assert_waits();
    reader.assert_enters();
}
