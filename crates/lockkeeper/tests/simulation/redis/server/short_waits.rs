//! Tests which error a call reports if its wait ends while a request is unanswered.
//!
//! A short silence is only a timeout, because a healthy server may be that slow. A longer one is an outage. If the
//! server has not answered at all during the wait, a silence of 250 ms is enough for that.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Layout, Polling};
use tokio::time::sleep;

use super::{time_until_timeout, time_until_unreachable};
use crate::fixture::{SimulatedRedis, ms, secs};

const OBJECTS: [&str; 9] = [
    "mutex", "plain", "fair", "several", "reader", "writer", "permit", "leader", "latch",
];

/// Makes the waiting call of an object that is free.
async fn acquire(object: &str, keeper: &Keeper, wait: Duration) -> Result<(), Error> {
    match object {
        "mutex" => keeper.mutex("a").max_wait(wait).lock().await.map(drop),
        "plain" => (keeper.mutex("a").layout(Layout::Plain).max_wait(wait).lock().await).map(drop),
        "fair" => keeper.fair_mutex("a").max_wait(wait).lock().await.map(drop),
        "several" => keeper.multi_lock(["a", "b"]).max_wait(wait).lock().await.map(drop),
        "reader" => keeper.rwlock("a").max_wait(wait).read().await.map(drop),
        "writer" => keeper.rwlock("a").max_wait(wait).write().await.map(drop),
        "permit" => keeper.semaphore("a").max_wait(wait).acquire().await.map(drop),
        "leader" => keeper.election("a").max_wait(wait).campaign().await.map(drop),
        _ => keeper.latch("a").max_wait(wait).wait().await.map(drop),
    }
}

/// From leandromoreira/redlock-rb#108.
#[test(paused, model = OBJECTS)]
async fn a_wait_without_time_for_an_answer_is_no_outage(object: &'static str) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();

    // The server is healthy, but needs longer than the wait.
    let slow = client.link.on(Matcher::any()).delay_replies(ms(100));
    assert_eq!(time_until_timeout(acquire(object, &client, ms(10))).await, ms(10));

    // The server is frozen. A wait of 10 ms cannot tell that, but must not claim that the free object is busy.
    slow.remove();
    redis.network.freeze(0);
    let error = acquire(object, &client, ms(10)).await.unwrap_err();
    assert!(!error.is_busy(), "{error:?}");
    assert!(error.is_retryable(), "{error:?}");

    // A wait of 600 ms is long enough to report the outage.
    assert_eq!(time_until_unreachable(acquire(object, &client, ms(600))).await, ms(600));
}

/// A server that has answered during the wait is unreachable only after a response timeout of silence, which is two
/// seconds. Here it freezes `silence_ms` before the wait ends.
#[test(paused, model = [(400, false), (1_700, false), (2_100, true)])]
async fn a_slow_last_reply_is_no_outage((silence_ms, is_outage): (u64, bool)) {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let wait = secs(5);
    let client = redis.client();
    let holder = redis.client();
    let _held = holder.mutex("a").lock().await.unwrap();

    let mutex = client.mutex("a").polling(Polling::every(ms(50))).max_wait(wait);
    let (ended, ()) = tokio::join!(mutex.lock(), async {
        sleep(wait - ms(silence_ms)).await;
        redis.network.freeze(0);
    });

    let error = ended.unwrap_err();
    assert_eq!(error.is_unreachable(), is_outage, "{error:?}");
    assert_eq!(error.is_busy(), !is_outage, "{error:?}");
}

/// Two callers of one process want the same name. The second sends nothing, and learns from the requests of the first.
#[test(paused)]
async fn a_waiter_behind_another_caller_reports_what_that_meets() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();

    let error_of_second_caller = async |name| {
        let first = client.mutex(name).max_wait(secs(1));
        let second = client.mutex(name).max_wait(ms(600));
        let (_, second_result) = tokio::join!(biased; first.lock(), second.lock());
        second_result.unwrap_err()
    };

    // The server refuses the first caller's requests, and the second caller reports that.
    let refusing = client
        .link
        .on(Matcher::requests())
        .refuse(lockkeeper::Refusal::NotReady);
    let error = error_of_second_caller("refused").await;
    assert_matches!(error, Error::Refused { .. });

    // The server is frozen. The first caller's request has not failed yet, but its silence counts.
    refusing.remove();
    redis.network.freeze(0);
    let error = error_of_second_caller("frozen").await;
    assert_matches!(error, Error::Unreachable { .. });
}
