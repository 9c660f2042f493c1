//! Tests a caller whose future is not polled. Its reply stays unread, and that must not make a healthy server seem
//! unreachable to other callers.

use std::assert_matches;
use std::pin::pin;

use futures_util::poll;

use super::run::{Trace, run_with};
use super::scenario::{Object, Scenario, Store, ms};

/// The reply to the first caller has arrived, but is not read. The second caller must not take that for silence.
#[test]
fn a_stalled_caller_does_not_make_a_healthy_server_seem_unreachable() {
    let scenario = || Scenario::new(Store::Redis, Object::Mutex);
    let outcome = run_with(0, Trace::Off, scenario, async |world| {
        let mutex = world.client(0).keeper.mutex("a");
        let mut stalled = pin!(mutex.lock());
        assert!(poll!(&mut stalled).is_pending());

        let error = mutex.clone().max_wait(ms(700)).lock().await.unwrap_err();
        assert_matches!(error, lockkeeper::Error::TimedOut { .. });
        Ok(())
    });

    assert_eq!(outcome.finding, None);
}
