//! Each rule of the read-write lock's steps.
//!
//! The lock is a hash with the field `mode` and a field for each holder. Each read hold also has a key whose TTL is its
//! lease, and a reader whose key has expired is *dead*. Times are milliseconds.

use std::assert_matches;
use std::sync::Arc;

use crate::backend::embedded::tests::Foreign;
use crate::backend::recipes::samples;
use crate::backend::recipes::store::wrong_kind;
use crate::backend::tests::clocked_engine::{ClockedEngine, Side, renewal};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Busy, Cause, ForceRelease, READER, Release, Released, Renewed, Step, StepError, Target,
    TicketRole, WRITER,
};

/// The grant of a read hold, which has no fencing token.
const READING: Acquired = Acquired::Granted {
    first_token: 0,
    block: 1,
};

pub(super) fn sides(name: &str) -> (Arc<Target>, Arc<Target>) {
    let side = |kind| Arc::new(Target::new(kind, Name::new(name).unwrap()));
    (side(&READER), side(&WRITER))
}

impl ClockedEngine {
    fn writer(&self) -> Owner {
        self.owner().writing()
    }

    fn ask(&self, acquire: Acquire) -> Acquired {
        self.reply(acquire).unwrap()
    }

    /// Upgrades or downgrades the hold of `from` to the side `target`.
    fn convert(&self, target: &Arc<Target>, from: &Owner, lease: u64) -> Result<Acquired, StepError> {
        let owner = match target.spec {
            spec if spec == &WRITER => from.writing(),
            _ => from.reading(),
        };
        let acquire = Acquire::new(target, &owner, lease);
        let from = Some(from.clone());
        self.reply(Acquire { from, ..acquire })
    }

    /// The TTL of a key, if it exists and has one.
    pub(super) fn left(&self, key: &str) -> Option<u64> {
        self.ttls().get(key).copied().flatten()
    }
}

fn busy(time_left: u64, retry_after_ms: Option<u64>) -> Acquired {
    Acquired::Busy(Busy {
        retry_after_ms,
        ..Busy::until(Some(time_left))
    })
}

const NOT_HELD: Result<Acquired, StepError> = Err(StepError {
    cause: Cause::NotHeld,
    effect: crate::error::Effect::None,
});

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn each_reader_has_its_own_ttl_and_the_hash_the_longest(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let one = engine.owner();
    let two = engine.owner();

    assert_eq!(engine.ask(Acquire::new(&read, &one, 10_000)), READING);
    assert_eq!(engine.ask(Acquire::new(&read, &two, 3_000)), READING);
    assert_eq!(engine.left("a"), Some(10_000));
    assert_eq!(engine.left(&read.hold_key(&one)), Some(10_000));
    assert_eq!(engine.left(&read.hold_key(&two)), Some(3_000));
    engine.pass(1_000);

    // After the longer hold is released, the hash expires with the shorter one.
    assert_eq!(engine.release(&read, &one), Ok(Released::Freed { receivers: 0 }));
    assert_eq!(engine.left("a"), Some(2_000));
    assert_eq!(
        engine.ask(Acquire::new(&write, &engine.writer(), 1_000)),
        busy(2_000, None)
    );

    assert_eq!(engine.release(&read, &two), Ok(Released::Freed { receivers: 0 }));
    assert!(engine.ttls().is_empty(), "nothing is left");
    assert_eq!(engine.release(&read, &two), Ok(Released::NotThere));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn asking_again_changes_nothing_and_shortens_nothing(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let one = engine.owner();
    engine.ask(Acquire::new(&read, &one, 10_000));
    engine.pass(2_000);

    assert_eq!(engine.ask(Acquire::new(&read, &one, 5_000)), READING);
    assert_eq!(engine.left(&read.hold_key(&one)), Some(8_000));

    assert_eq!(engine.ask(Acquire::new(&read, &one, 12_000)), READING);
    assert_eq!(engine.left(&read.hold_key(&one)), Some(12_000));
    assert_eq!(engine.left("a"), Some(12_000));
    assert_eq!(engine.release(&read, &one), Ok(Released::Freed { receivers: 0 }));

    // The same holds for a writer.
    let writer = engine.writer();
    let first = engine.ask(Acquire::new(&write, &writer, 10_000));
    engine.pass(1_000);
    assert_eq!(
        engine.ask(Acquire::new(&write, &writer, 2_000)),
        first,
        "the same token"
    );
    assert_eq!(engine.left("a"), Some(9_000));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_dead_reader_blocks_no_writer_despite_the_ttl_of_the_hash(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let dead = engine.owner();
    engine.ask(Acquire::new(&read, &dead, 1_000));

    // The state after a Redisson writer that also reads has released its longer write hold.
    let fields = vec![
        ("mode".to_owned(), "read".to_owned()),
        (dead.as_str().to_owned(), "1".to_owned()),
    ];
    engine.put_foreign("a", Foreign::Hash(fields), Some(60_000));
    assert_eq!(
        engine.ask(Acquire::new(&write, &engine.writer(), 1_000)),
        busy(60_000, None)
    );

    engine.pass(1_000);
    let writer = engine.writer();
    assert_matches!(
        engine.ask(Acquire::new(&write, &writer, 1_000)),
        Acquired::Granted { .. }
    );
    assert_eq!(engine.inspect(&read).holders.len(), 1, "the dead field is gone");
    assert_eq!(engine.release(&read, &dead), Ok(Released::NotThere));
    assert_eq!(engine.release(&write, &writer), Ok(Released::Freed { receivers: 0 }));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_last_live_reader_removes_the_fields_of_dead_readers(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let dead = engine.owner();
    let one = engine.owner();
    let two = engine.owner();
    engine.ask(Acquire::new(&read, &dead, 500));
    engine.ask(Acquire::new(&read, &one, 10_000));
    engine.ask(Acquire::new(&read, &two, 8_000));
    engine.pass(1_000);

    assert_eq!(engine.release(&read, &one), Ok(Released::Freed { receivers: 0 }));
    assert_eq!(engine.left("a"), Some(7_000));

    let holders = engine.inspect(&read).holders;
    let dead = holders
        .iter()
        .find(|holder| holder.owner == dead.as_str())
        .expect("still listed");
    assert_eq!(dead.time_left.map(whole_milliseconds), Some(0));

    assert_eq!(
        engine.ask(Acquire::new(&write, &engine.writer(), 1_000)),
        busy(7_000, None)
    );

    assert_eq!(engine.release(&read, &two), Ok(Released::Freed { receivers: 0 }));
    assert!(engine.ttls().is_empty());
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn among_many_readers_the_release_of_a_dead_one_removes_only_its_field(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, _) = sides("a");
    let live = engine.owner();
    let dead: Vec<_> = (0..10).map(|_| engine.owner()).collect();
    engine.ask(Acquire::new(&read, &live, 10_000));
    for owner in &dead {
        engine.ask(Acquire::new(&read, owner, 500));
    }

    // With that many other readers, the hash keeps the TTL of the released hold.
    engine.release(&read, &live).unwrap();
    engine.pass(1_000);

    // Nine other fields are too many to search.
    assert_eq!(engine.release(&read, &dead[0]), Ok(Released::NotThere));
    assert_eq!(engine.inspect(&read).holders.len(), 9);

    assert_eq!(engine.release(&read, &dead[1]), Ok(Released::NotThere));
    assert!(engine.ttls().is_empty(), "eight are searched, and none is alive");
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_reader_whose_own_key_is_gone_is_gone(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let one = engine.owner();
    let two = engine.owner();
    for owner in [&one, &two] {
        engine.ask(Acquire::new(&read, owner, 10_000));
    }

    engine.remove_key(&read.hold_key(&one));
    let entries = vec![renewal(&read, &one, 20_000), renewal(&read, &two, 20_000)];
    assert_eq!(engine.renew(entries), [Renewed::Gone, Renewed::Held]);
    assert_eq!(engine.left(&read.hold_key(&two)), Some(20_000));
    assert_eq!(engine.left("a"), Some(20_000));

    // The release removes its field, and reports the hold as lost.
    assert_eq!(engine.release(&read, &one), Ok(Released::NotThere));
    assert_eq!(engine.inspect(&read).holders.len(), 1);

    // A write renewal does not renew a read hold.
    assert_eq!(engine.renew(vec![renewal(&write, &two, 1_000)]), [Renewed::Gone]);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_renewal_touches_its_own_key_alone(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, _) = sides("a");
    let one = engine.owner();
    let two = engine.owner();
    for owner in [&one, &two] {
        engine.ask(Acquire::new(&read, owner, 10_000));
    }
    engine.pass(1_000);

    assert_eq!(engine.renew(vec![renewal(&read, &one, 30_000)]), [Renewed::Held]);
    assert_eq!(engine.left(&read.hold_key(&one)), Some(30_000));
    assert_eq!(engine.left(&read.hold_key(&two)), Some(9_000));
    assert_eq!(engine.left("a"), Some(30_000));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_writer_becomes_a_reader_in_one_step(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let subscription = engine.listen(read.channel());
    let writer = engine.writer();
    engine.ask(Acquire::new(&write, &writer, 30_000));
    engine.pass(1_000);

    // The message 1 wakes all waiters.
    assert_eq!(engine.convert(&read, &writer, 10_000), Ok(READING));
    assert_eq!(subscription.channel().last_message(), Some(1));
    let reader = writer.reading();
    assert_eq!(
        engine.left(&read.hold_key(&reader)),
        Some(29_000),
        "no less than the write hold had"
    );
    assert_eq!(engine.left("a"), Some(29_000));

    let before = subscription.channel().count();
    assert_eq!(engine.convert(&read, &writer, 40_000), Ok(READING), "the same again");
    assert_eq!(engine.left(&read.hold_key(&reader)), Some(40_000));
    assert_eq!(subscription.channel().count(), before);

    // The write hold is gone, and other readers may enter.
    assert_eq!(engine.release(&write, &writer), Ok(Released::NotThere));
    assert_eq!(engine.ask(Acquire::new(&read, &engine.owner(), 1_000)), READING);
    assert_eq!(engine.release(&read, &reader), Ok(Released::Freed { receivers: 0 }));
    assert_eq!(engine.convert(&read, &writer, 1_000), NOT_HELD);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_only_live_reader_becomes_the_writer_in_one_step(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let one = engine.owner();
    let two = engine.owner();
    let dead = engine.owner();
    engine.ask(Acquire::new(&read, &dead, 500));
    for owner in [&one, &two] {
        engine.ask(Acquire::new(&read, owner, 10_000));
    }
    engine.pass(1_000);

    assert_eq!(engine.convert(&write, &one, 10_000), Ok(busy(9_000, None)));
    assert_eq!(engine.convert(&write, &engine.owner(), 10_000), NOT_HELD);
    assert_eq!(engine.convert(&write, &dead, 10_000), NOT_HELD, "its hold has expired");

    engine.release(&read, &two).unwrap();
    let granted = engine.convert(&write, &one, 5_000).unwrap();
    assert_matches!(
        granted,
        Acquired::Granted {
            first_token: 1..,
            block: 1
        }
    );

    assert_eq!(engine.convert(&write, &one, 4_000), Ok(granted), "the same token");
    assert_eq!(engine.left("a"), Some(5_000));
    assert_eq!(engine.left(&read.hold_key(&one)), None);

    assert_eq!(engine.release(&read, &one), Ok(Released::NotThere));
    assert_eq!(
        engine.release(&write, &one.writing()),
        Ok(Released::Freed { receivers: 0 })
    );
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn each_side_is_freed_by_force_alone(side: Side) {
    let engine = ClockedEngine::on(side);
    let (read, write) = sides("a");
    let subscription = engine.listen(read.channel());
    assert_eq!(engine.force_release(&read), Ok(false));

    // As in Redisson, the end of a read lock publishes 0, and that of a write lock 1.
    engine.ask(Acquire::new(&read, &engine.owner(), 1_000));
    assert_eq!(engine.force_release(&write), Ok(false));
    assert_eq!(engine.force_release(&read), Ok(true));
    assert_eq!(subscription.channel().last_message(), Some(0));

    engine.ask(Acquire::new(&write, &engine.writer(), 1_000));
    assert_eq!(engine.force_release(&read), Ok(false));
    assert_eq!(engine.force_release(&write), Ok(true));
    assert_eq!(subscription.channel().last_message(), Some(1));
}

/// From redisson/redisson#4023.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn keys_of_other_kinds_are_refused_by_every_step(side: Side) {
    let engine = ClockedEngine::on(side);
    let pair = |field: &str, value: &str| (field.to_owned(), value.to_owned());
    for (found, value) in [
        ("string", Foreign::Text("5".to_owned())),
        ("list", Foreign::List),
        ("hash", Foreign::Hash(vec![pair("uuid:1", "1")])),
        ("hash", Foreign::Hash(vec![pair("mode", "dark"), pair("uuid:1", "1")])),
    ] {
        let (read, write) = sides("a");
        engine.put_foreign("a", value, Some(60_000));

        for target in [&read, &write] {
            let owner = engine.owner();
            let steps = [
                Step::Acquire(Acquire {
                    ticket_role: TicketRole::Joins(samples::ticket(&owner)),
                    ..Acquire::new(target, &owner, 1_000)
                }),
                Step::Acquire(Acquire {
                    from: Some(engine.owner()),
                    ..Acquire::new(target, &owner, 1_000)
                }),
                Step::Release(Release::new(target, &owner)),
                Step::ForceRelease(ForceRelease(Arc::clone(target))),
            ];

            for step in steps {
                assert_eq!(engine.reply(step), Err(wrong_kind(found)));
            }
            assert_eq!(engine.renew(vec![renewal(target, &owner, 1_000)]), [Renewed::Gone]);
        }

        assert_eq!(engine.ttls().len(), 1, "nothing beside it");
    }
}

/// A release looks for the longest remaining hold only if at most eight readers remain.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_release_shortens_the_hash_only_among_few_readers(side: Side) {
    let engine = ClockedEngine::on(side);
    for (others, ttl) in [(8, 1_000), (9, 60_000)] {
        let (read, write) = sides(&format!("beside {others}"));
        let longest = engine.owner();
        engine.ask(Acquire::new(&read, &longest, 60_000));
        for _ in 0..others {
            engine.ask(Acquire::new(&read, &engine.owner(), 1_000));
        }

        engine.release(&read, &longest).unwrap();
        assert_eq!(engine.left(read.key()), Some(ttl));
        engine.busy(&write);

        engine.pass(1_000);
        engine.granted(&write, &engine.writer(), 1_000, 1);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_last_live_reader_among_crashed_ones_frees_the_lock(side: Side) {
    let engine = ClockedEngine::on(side);
    for crashed in [9, 200, 1_000] {
        let (read, write) = sides(&format!("beside {crashed}"));
        let subscription = engine.listen(read.channel());
        let mut fields = vec![("mode".to_owned(), "read".to_owned())];
        fields.extend((0..crashed).map(|_| (engine.owner().as_str().to_owned(), "1".to_owned())));
        engine.put_foreign(read.key(), Foreign::Hash(fields), Some(60_000));
        let [first, last] = [engine.owner(), engine.owner()];
        for reader in [&first, &last] {
            engine.ask(Acquire::new(&read, reader, 60_000));
        }

        engine.release(&read, &first).unwrap();
        engine.busy(&write);
        assert_eq!(subscription.channel().messages(), 0);

        engine.release(&read, &last).unwrap();
        assert_eq!(engine.left(read.key()), None);
        assert_eq!(subscription.channel().messages(), 1);
    }
}
