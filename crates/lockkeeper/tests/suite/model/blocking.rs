//! The times of the blocking API, on a manual clock.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Lease, LossReason, ManualClock, Unlocked};

use super::manual_clock::two_processes;
use crate::fixture::{LAYOUTS, ms};

const SPAN: Duration = ms(300);

/// Runs a call of `keeper` on another thread, and asserts that it waits for exactly [`SPAN`].
fn assert_ends_after_span<T: Send>(clock: &ManualClock, keeper: &Keeper, call: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let caller = scope.spawn(call);
        while keeper.stats().waiting == 0 && !caller.is_finished() {
            thread::yield_now();
        }

        clock.blocking_advance(SPAN.saturating_sub(ms(1))).unwrap();
        assert!(!caller.is_finished());

        clock.blocking_advance(ms(1)).unwrap();
        caller.join().unwrap()
    })
}

fn assert_timed_out(result: &Result<(), Error>) {
    assert_matches!(result, Err(Error::TimedOut { waited: SPAN, .. }));
}

#[test(model = LAYOUTS)]
fn a_wait_ends_on_time(layout: Layout) {
    let (clock, first, second) = two_processes();
    let _guard = first.mutex("a").layout(layout).blocking_lock().unwrap();
    let mutex = second.mutex("a").layout(layout).max_wait(SPAN);

    let waited = assert_ends_after_span(&clock, &second, || mutex.blocking_lock().map(drop));
    assert_timed_out(&waited);
}

#[test]
fn the_wait_of_a_reader_ends_on_time() {
    let (clock, first, second) = two_processes();
    let _writer = first.rwlock("a").blocking_write().unwrap();
    let lock = second.rwlock("a").max_wait(SPAN);

    let waited = assert_ends_after_span(&clock, &second, || lock.blocking_read().map(drop));
    assert_timed_out(&waited);
}

#[test(model = LAYOUTS)]
fn a_fixed_lease_ends(layout: Layout) {
    let (clock, first, second) = two_processes();
    let fixed = first.mutex("a").layout(layout).lease(Lease::fixed(SPAN));
    let guard = fixed.blocking_lock().unwrap();

    let mutex = second.mutex("a").layout(layout);
    let next = assert_ends_after_span(&clock, &second, || mutex.blocking_lock().unwrap().into_async());
    assert!(next.token() > guard.token());

    assert_lost!(guard.extend(Duration::from_secs(1)), LossReason::DeadlinePassed);
    assert_lost!(guard.unlock(), LossReason::DeadlinePassed);
    assert_eq!(second.block_on(next.unlock()).unwrap(), Unlocked::Freed);
}

#[test]
fn a_threads_own_hold_fails_a_call_for_any_kind_and_reports_its_loss() {
    let (clock, keeper, _) = two_processes();
    let _guard = keeper.mutex("a").lease(Lease::fixed(SPAN)).blocking_lock().unwrap();
    assert_matches!(keeper.fair_mutex("a").blocking_lock(), Err(Error::Invalid { .. }));

    clock.blocking_advance(SPAN).unwrap();
    assert!(keeper.mutex("a").blocking_try_lock().unwrap_err().is_lost());
}
