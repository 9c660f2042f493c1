//! A barrier over a bad network.

use std::time::Duration;

use lockkeeper::{Error, Layout};
use lockkeeper_testkit::Matcher;

use crate::fixture::scripts::is_leave;
use crate::fixture::{Bed, soon};

/// Matches a participant's leave request.
fn leaves(name: &str) -> Matcher {
    Matcher::scripts().containing(name).when(is_leave)
}

/// A participant that times out leaves and breaks the round. If the reply is lost, the retry finds the round broken.
/// The call must still report its own timeout.
#[test(wire, multi_thread)]
async fn a_lost_reply_to_a_leave_still_reports_the_timeout() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    // Load the script.
    let warm = keeper.barrier("warm", 2).limit(Duration::ZERO).wait().await;
    assert!(matches!(warm, Err(Error::TimedOut { .. })), "{warm:?}");
    let lost = bed.proxy().on(leaves("left")).times(1).swallow_reply_then_reset();
    let barrier = keeper.barrier("left", 2);
    let left = soon("a timed wait", barrier.clone().limit(Duration::from_millis(50)).wait()).await;
    lost.fired().await;
    assert!(matches!(left, Err(Error::TimedOut { .. })), "{left:?}");
    assert_eq!(barrier.is_broken().await, Ok(true));
}
