//! Each rule of the ticket queue, and of the order between readers and writers.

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

/// A caller that remembers its ticket's number, as a dispatcher does.
struct Caller<'a> {
    engine: &'a ClockedEngine,
    target: Arc<Target>,
    ticket: Ticket,
}

impl Caller<'_> {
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

    /// Expects a busy reply, and returns its signals and the time within which to ask again.
    #[track_caller]
    fn waits(&mut self) -> (u64, Option<u64>) {
        let busy = self
            .ask_as(TicketRole::Joins(self.ticket.clone()))
            .expect("a busy reply");
        let rank = busy.rank.expect("a stored ticket");
        self.ticket.number = Some(rank.number);
        (rank.signals, busy.retry_after_ms)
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
            },
        }
    }

    fn holder(&self, target: &Arc<Target>) -> Caller<'_> {
        let holder = self.caller(target, 1);
        holder.assert_enters();
        holder
    }

    /// Callers that join the queue 10 ms apart.
    fn waiters<const N: usize>(&self, targets: [&Arc<Target>; N]) -> [Caller<'_>; N] {
        targets.map(|target| {
            let mut waiter = self.caller(target, 1);
            waiter.waits();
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
        assert_eq!(first.waits(), (1, Some(1_000)));
        assert_eq!(third.waits().0, 3);
        assert_eq!(engine.inspect(lock).waiting[1].owner, second.ticket.id.as_str());

        holder.releases();
        assert_eq!(second.waits(), (1, Some(251)));
        assert_eq!(holder.ask_as(TicketRole::Respects).unwrap().rank, None);
        assert_eq!(holder.ask_as(TicketRole::Ignores), None);
        holder.releases();

        first.assert_enters();
        assert_eq!(engine.left(lock.tickets_key()), Some(2_000), "its turn has ended");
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
    engine.caller(lock, 1).waits();

    engine.pass(9);
    holder.releases();
    holder.assert_enters();

    engine.pass(1);
    holder.releases();
    holder.waits();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn all_dead_waiters_cost_one_turn_and_the_living_keep_their_order(side: Side) {
    let engine = ClockedEngine::on(side);
    let lock = &named(&FENCED_MUTEX);
    let holder = engine.holder(lock);
    let [_, _, mut first, _, mut second, mut third] = engine.waiters([lock; 6]);

    holder.releases();
    assert_eq!(first.waits(), (2, Some(251)));
    engine.pass(200);
    assert_eq!(second.waits(), (4, Some(51)));
    engine.pass(50);

    first.assert_enters();
    assert_eq!(third.waits().0, 1);
    assert_eq!(second.waits().0, 1);
    assert_eq!(third.waits().0, 2);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn only_the_head_reserves_all_of_its_permits(side: Side) {
    let engine = ClockedEngine::on(side);
    let semaphore = &named(&SEMAPHORE);
    let holders = [(); 3].map(|()| engine.holder(semaphore));
    let [mut head, mut pair, mut single] = [2, 2, 1].map(|permits| engine.caller(semaphore, permits));
    assert_eq!(head.waits().0, 1);
    assert_eq!(pair.waits().0, 2);
    assert_eq!(single.waits().0, 3);
    engine.pass(10);

    holders[0].releases();
    assert_eq!(single.waits(), (2, Some(1_991)), "the head's turn has not begun");
    holders[1].releases();
    holders[2].releases();
    assert_eq!(single.waits(), (1, Some(251)));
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
    assert!(engine.caller(read, 1).ask_as(TicketRole::Ignores).is_some());
    assert_eq!(late.waits(), (2, Some(1_981)));

    // A current reader's retry is still granted.
    reader.assert_enters();
    reader.releases();

    assert_eq!(late.waits(), (1, Some(1_981)));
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

    engine.pass(1_979);
    late.waits();
    engine.pass(1);
    late.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn each_writer_and_the_last_of_a_group_of_readers_signal_when_they_leave(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let heard = engine.listen(read.channel());
    engine.holder(read);
    let [one, two, reader, last_reader] = engine.waiters([write, write, read, read]);

    for (waiter, messages) in [(&reader, 0), (&last_reader, 1), (&two, 2), (&two, 2), (&one, 3)] {
        waiter.leaves();
        assert_eq!(heard.channel().messages(), messages);
    }
    engine.holder(read);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn readers_that_wait_together_enter_together_before_the_next_writer(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    let [one, mut next, two] = engine.waiters([read, write, read]);
    writer.releases();
    next.waits();

    // The group may now enter, so it takes no newcomer.
    one.assert_enters();
    let [mut late] = engine.waiters([read]);
    two.assert_enters();
    one.releases();
    two.releases();

    late.waits();
    next.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn readers_that_died_waiting_cost_writers_one_turn(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    engine.waiters([read; 3]);
    writer.releases();

    assert_eq!(writer.ask_as(TicketRole::Respects).unwrap().time_left_ms, Some(250));
    engine.pass(250);
    writer.assert_enters();
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_reader_that_enters_does_not_prolong_the_turn_of_a_dead_one(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let writer = engine.holder(write);
    let [_dead, living] = engine.waiters([read; 2]);
    writer.releases();
    assert_eq!(writer.ask_as(TicketRole::Respects).unwrap().time_left_ms, Some(250));

    living.assert_enters();
    living.releases();
    engine.pass(250);

    assert_eq!(writer.ask_as(TicketRole::Respects), None);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_reader_keeps_its_turn_when_the_clock_has_stepped_back(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = &sides("a");
    let mut writer = engine.holder(write);
    let mut reader = engine.caller(read, 1);
    reader.ticket.number = Some(engine.now() + 3_600_000_000);
    reader.waits();
    engine.pass(1);

    writer.releases();
    writer.waits();
    reader.assert_enters();
}
