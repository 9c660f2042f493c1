use std::future::{pending, ready};

use futures_util::FutureExt;
use tokio::time::sleep;

use super::ConnectUrgency::{Ordinary, Poll, Renewal, Signals};
use super::*;
use crate::error::Refusal;

const SECOND: Duration = Duration::from_secs(1);

const RENEWAL: ConnectUrgency = Renewal {
    interval: SECOND,
    max_backoff: Duration::from_millis(100),
};

const SILENT: SilentConnection = SilentConnection { replies: 0 };

fn begin(pace: &Arc<ConnectPace>) -> ConnectAttempt {
    pace.try_begin(Ordinary, None).unwrap()
}

/// How long a caller must wait. If it need not, its attempt begins and is dropped.
fn pause(pace: &Arc<ConnectPace>, urgency: ConnectUrgency, silent: Option<SilentConnection>) -> Duration {
    let due = pace.try_begin(urgency, silent).err();
    due.map_or(Duration::ZERO, |due| due - Instant::now())
}

fn unanswered() -> StepError {
    StepError::not_sent("no reply")
}

fn rejected() -> StepError {
    StepError::refused(Refusal::Other, "rejected".to_owned())
}

async fn pace_after_handshake(took: Duration) -> Arc<ConnectPace> {
    let pace = Arc::default();
    let attempt = begin(&pace);
    pace.note_handshake(took);
    attempt.run(ready(Ok(AttemptSuccess::Connected))).await;
    pace
}

async fn pace_after_many_failures(error: StepError) -> Arc<ConnectPace> {
    let pace = Arc::default();
    for _ in 0..10 {
        sleep(SECOND).await;
        begin(&pace).fail(error.clone());
    }
    pace
}

#[test(paused)]
async fn a_hanging_attempt_delays_the_next_by_the_callers_interval() {
    let pace = Arc::default();
    let hanging = begin(&pace);
    assert_eq!(pause(&pace, Ordinary, None), CONNECT_INTERVAL);
    assert_eq!(pause(&pace, RENEWAL, None), SECOND);

    drop(hanging);
    assert_eq!(pause(&pace, Ordinary, None), Duration::ZERO);
}

#[test(paused)]
async fn the_backoff_grows_except_for_a_renewal() {
    let pace = pace_after_many_failures(unanswered()).await;
    for urgency in [Ordinary, Poll, Signals] {
        assert!((SECOND / 2..=SECOND).contains(&pause(&pace, urgency, None)));
    }
    assert_eq!(pause(&pace, RENEWAL, None), Duration::from_millis(100));
}

#[cfg(feature = "postgres")]
#[test(paused)]
async fn the_backoff_grows_while_each_new_connection_breaks() {
    let pace = Arc::default();
    for _ in 0..10 {
        sleep(SECOND).await;
        begin(&pace).run(ready(Ok(AttemptSuccess::Unproven))).await;
        pace.note_broken(&unanswered());
    }
    assert!((SECOND / 2..=SECOND).contains(&pause(&pace, Ordinary, None)));
}

#[cfg(feature = "postgres")]
#[test(paused)]
async fn the_backoff_is_reset_only_after_a_calm_time() {
    for (calm, is_reset) in [(SECOND, false), (10 * SECOND, true)] {
        let pace = pace_after_many_failures(rejected()).await;
        sleep(calm).await;

        pace.reset_backoff_if_calm_for(10 * SECOND);

        pace.note_broken(&unanswered());
        assert_eq!(pause(&pace, Ordinary, None) < SECOND / 2, is_reset);
    }
}

#[test(paused)]
async fn a_poll_leaves_a_rejecting_server_alone_for_an_interval() {
    let pace = pace_after_many_failures(rejected()).await;
    assert_eq!(pause(&pace, Poll, None), CONNECT_INTERVAL);
}

#[test(paused)]
async fn callers_wait_for_a_later_attempt_unless_the_server_has_rejected_the_earlier() {
    for (error, is_reported) in [(unanswered(), false), (rejected(), true)] {
        let pace = Arc::default();
        let earlier = begin(&pace);
        sleep(CONNECT_INTERVAL).await;
        let _later = begin(&pace);
        let last_error = pace.last_error();

        earlier.fail(error);

        assert_eq!(last_error.has_changed().unwrap(), is_reported);
        assert_eq!(pause(&pace, Ordinary, None), CONNECT_INTERVAL);
    }
}

#[test(paused)]
async fn a_success_ends_the_other_attempts() {
    let pace = Arc::default();
    let earlier = begin(&pace);
    sleep(CONNECT_INTERVAL).await;
    let later = begin(&pace);

    earlier.run(ready(Ok(AttemptSuccess::Connected))).await;

    assert!(!pace.is_connecting());
    assert_eq!(later.run(pending()).now_or_never(), Some(()));
}

#[test(paused)]
async fn a_slow_connection_is_kept_for_as_long_as_replies_arrive() {
    let pace = Arc::default();
    begin(&pace).run(ready(Ok(AttemptSuccess::LateReply(SILENT)))).await;

    for replies in 1..=10 {
        sleep(SECOND).await;
        assert_eq!(
            pause(&pace, Ordinary, Some(SilentConnection { replies })),
            CONNECT_INTERVAL
        );
    }

    sleep(SECOND).await;
    let dead = Some(SilentConnection { replies: 10 });
    assert_eq!(pause(&pace, Ordinary, dead), CONNECT_INTERVAL - SECOND);
    assert_eq!(pause(&pace, RENEWAL, dead), Duration::ZERO);
    assert_eq!(pause(&pace, Ordinary, None), Duration::ZERO);
}

#[test(paused)]
async fn an_overload_delays_the_replacement_of_a_silent_connection() {
    let pace = pace_after_handshake(SECOND).await;
    assert_eq!(pause(&pace, Ordinary, Some(SILENT)), 16 * SECOND);
    assert_eq!(pause(&pace, RENEWAL, Some(SILENT)), 3 * SECOND);
}

#[test(paused)]
async fn an_overload_allows_one_attempt_without_a_connection_but_none_for_signals() {
    let pace = pace_after_handshake(SECOND).await;
    assert_eq!(pause(&pace, Signals, None), 16 * SECOND);

    let _hanging = begin(&pace);
    assert_eq!(pause(&pace, Ordinary, None), 16 * SECOND);
}

#[test(paused)]
async fn an_overload_lasts_at_most_a_minute() {
    let pace = pace_after_handshake(10 * SECOND).await;
    assert_eq!(pace.overloaded_until(), Some(Instant::now() + MAX_OVERLOAD));

    sleep(MAX_OVERLOAD).await;
    assert_eq!(pace.overloaded_until(), None);
}

#[test(paused)]
async fn a_quick_handshake_ends_an_overload() {
    let pace = pace_after_handshake(SECOND).await;
    pace.note_handshake(NO_REPLY_AFTER);
    assert_eq!(pause(&pace, Ordinary, Some(SILENT)), Duration::ZERO);
}

#[test(paused)]
async fn a_new_master_inherits_no_pause_and_no_error() {
    let pace = pace_after_many_failures(unanswered()).await;

    pace.reset();

    assert!(pace.last_error().borrow().is_none());
    assert_eq!(pause(&pace, Signals, None), Duration::ZERO);
}

#[test(paused)]
async fn a_new_master_inherits_an_overload() {
    let pace = pace_after_handshake(SECOND).await;

    pace.reset();

    assert_eq!(pause(&pace, Ordinary, None), Duration::ZERO);
    assert_eq!(pause(&pace, Ordinary, Some(SILENT)), 16 * SECOND);
}
