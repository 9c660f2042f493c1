//! The steps that need the embedded engine itself. `backend/tests/steps/` has the rules of both engines.

use std::sync::Arc;
use std::time::Duration;

use crate::backend::tests::clocked_engine::{ClockedEngine, EPOCH, Side, target};
use crate::engine::{Acquire, Engine, InFlightRequests, Layout, Released};

/// The holder has crashed, so no step has followed its grant.
#[test]
fn tokens_rise_when_the_clock_steps_back_into_an_old_block() {
    let engine = ClockedEngine::on(Side::Embedded);
    let target = target(Layout::Redisson, "a");
    let (first, size) = engine.granted(&target, &engine.owner(), 1000, 1500);

    // A day passes, and the clock steps back to 1 ms after the grant. Tokens are microseconds, so that time lies
    // within the block of 1,500 tokens.
    engine.pass(86_400_000);
    engine.embedded().step_back(Duration::from_millis(86_399_999));

    assert_eq!(
        engine.granted(&target, &engine.owner(), 1000, 1).0,
        first + u64::from(size)
    );
}

/// Tokens follow the server time in microseconds. Each millisecond, one name asks for three blocks of 1,500 tokens, and
/// a new name for one. The server shrinks a block that starts ahead of the clock, though not below 16 tokens.
#[test]
fn blocks_neither_outrun_the_clock_nor_pile_up() {
    let engine = ClockedEngine::on(Side::Embedded);
    let hot = target(Layout::Redisson, "hot");
    let owner = engine.owner();

    for round in 0..1000 {
        for target in [&hot, &hot, &hot, &target(Layout::Redisson, &round.to_string())] {
            let (first, size) = engine.granted(target, &owner, 1000, 1500);
            engine.release(target, &owner).unwrap();
            assert!(size >= 16);
            // A block ends at most its 1,500 tokens ahead of the clock, plus a few of the smallest blocks.
            assert!(first + u64::from(size) < EPOCH + round * 1000 + 1600);
        }
        engine.pass(1);
    }

    // The clock key keeps the high-water mark and the names that are still above it: "hot" and the last two.
    assert_eq!(engine.embedded().scores(hot.clock_key()).unwrap().len(), 4);
}

#[test]
fn a_release_signals_only_its_subscribers() {
    let engine = ClockedEngine::on(Side::Embedded);
    let target = target(Layout::Redisson, "a");
    let owner = engine.owner();
    let subscriptions = [(); 2].map(|()| engine.listen(target.channel()));
    let other = engine.listen(self::target(Layout::Plain, "a").channel());
    let count = || subscriptions[0].channel().count();
    assert!(subscriptions[0].channel().is_live());
    let before = count();
    let other_before = other.channel().count();

    engine.granted(&target, &owner, 1000, 1);
    assert_eq!(engine.release(&target, &engine.owner()), Ok(Released::NotThere));
    assert_eq!(count(), before, "nothing was freed yet");

    assert_eq!(engine.release(&target, &owner), Ok(Released::Freed { receivers: 2 }));
    assert_eq!(count(), before + 1);

    engine.granted(&target, &owner, 1000, 1);
    assert_eq!(engine.force_release(&target), Ok(true));
    assert_eq!(count(), before + 2);

    assert_eq!(engine.force_release(&target), Ok(false));
    assert_eq!(count(), before + 2);
    assert_eq!(other.channel().count(), other_before);

    drop(subscriptions);
    engine.granted(&target, &owner, 1000, 1);
    assert_eq!(engine.release(&target, &owner), Ok(Released::Freed { receivers: 0 }));
}

#[test]
fn an_answer_carries_its_times_and_leaves_no_request_in_flight() {
    let engine = ClockedEngine::on(Side::Embedded);
    engine.pass(250);

    let requests = Arc::new(InFlightRequests::new());
    let answer = engine.embedded().perform_now(Acquire {
        requests: Arc::clone(&requests),
        ..Acquire::new(&target(Layout::Redisson, "a"), &engine.owner(), 1000)
    });
    let answer = answer.unwrap();

    assert_eq!(answer.server_time_us.unwrap(), EPOCH + 250_000);
    assert_eq!(requests.first_sent(), Some(answer.sent));
    assert_eq!(requests.open_until(), None);
    assert_eq!(engine.embedded().round_trips(), 1);
}

#[test]
fn debug_output_has_no_owner_id() {
    let engine = ClockedEngine::on(Side::Embedded);
    let owner = engine.owner();
    engine.granted(&target(Layout::Redisson, "a"), &owner, 1000, 1);
    assert!(!format!("{:?}", engine.embedded()).contains(owner.as_str()));
}
