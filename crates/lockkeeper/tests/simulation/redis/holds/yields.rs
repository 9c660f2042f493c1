//! Tests *yields*: a mutex that its queue always wants is left free now and then, for waiters outside that queue.
//!
//! A yield lasts for an eighth of the time since the previous one while such a waiter is seen, and otherwise for a
//! 64th. An outside waiter that has asked once counts as seen for five seconds.

use std::ops::Range;

use lockkeeper::{Layout, Mutex};
use tokio::time::sleep;

use crate::fixture::{SimulatedRedis, ms, secs, spawn};

const NAME: &str = "row";

/// Ranges around those two shares, in thousandths of the time. The lock is also free for a round trip after each yield.
const FREE_FOR_NOBODY: Range<u32> = 10..30;
const FREE_FOR_OUTSIDER: Range<u32> = 80..170;

/// Starts four processes that lock again at once.
async fn contended() -> SimulatedRedis {
    let redis = SimulatedRedis::new(Layout::Redisson);
    for _ in 0..4 {
        let mutex = redis.client().mutex(NAME);
        spawn(async move {
            for _ in 0..10_000 {
                let guard = mutex.lock().await.unwrap();
                sleep(ms(20)).await;
                guard.unlock().await.unwrap();
            }
        });
    }

    sleep(secs(3)).await;
    redis
}

/// Watches the lock for three seconds.
async fn assert_free_share(redis: &SimulatedRedis, thousandths: Range<u32>) {
    let mut free = 0;
    for _ in 0..3_000 {
        free += u32::from(!redis.server().exists(NAME));
        sleep(ms(1)).await;
    }
    assert!(thousandths.contains(&(free / 3)), "free for {free} ms");
}

#[derive(PartialEq)]
enum State {
    Held,
    Free,
}

async fn wait_until_lock_is(redis: &SimulatedRedis, wanted: State) {
    for _ in 0..1_000 {
        if redis.server().exists(NAME) == (wanted == State::Held) {
            return;
        }
        sleep(ms(1)).await;
    }
    panic!("the lock has not changed its state");
}

#[derive(Clone, Copy, Debug)]
enum Visit {
    Try,
    FairTry,
    FencedTry,
    ShortWait,
    ForeignHold,
}

const VISITS: [Visit; 5] = [
    Visit::Try,
    Visit::FairTry,
    Visit::FencedTry,
    Visit::ShortWait,
    Visit::ForeignHold,
];

#[test(paused, model = VISITS)]
async fn an_outside_waiter_gets_long_yields_for_five_seconds(visit: Visit) {
    let redis = contended().await;
    let client = redis.client();

    let assert_try_fails = async |mutex: Mutex| {
        wait_until_lock_is(&redis, State::Held).await;
        assert!(mutex.try_lock().await.unwrap_err().is_busy());
    };

    wait_until_lock_is(&redis, State::Free).await;
    match visit {
        Visit::Try => assert_try_fails(client.mutex(NAME)).await,
        Visit::FairTry => assert_try_fails(client.fair_mutex(NAME)).await,
        Visit::FencedTry => assert_try_fails(client.redisson_fenced_mutex(NAME)).await,
        Visit::ShortWait => {
            wait_until_lock_is(&redis, State::Held).await;
            assert!(client.mutex(NAME).max_wait(ms(15)).lock().await.unwrap_err().is_busy());
        }
        Visit::ForeignHold => redis.server().occupy(NAME, Layout::Redisson, Some(ms(20))),
    }

    // The first watch covers seconds 0 to 3 after the visit, and the second covers seconds 6 to 9.
    assert_free_share(&redis, FREE_FOR_OUTSIDER).await;
    sleep(secs(3)).await;
    assert_free_share(&redis, FREE_FOR_NOBODY).await;
}

#[test(paused)]
async fn a_subscriber_gets_long_yields_while_it_listens() {
    let redis = contended().await;
    let java = redis.server().idle_subscriber("redisson_lock__channel:{row}");
    assert_free_share(&redis, FREE_FOR_OUTSIDER).await;

    drop(java);
    assert_free_share(&redis, FREE_FOR_NOBODY).await;
}

#[test(paused)]
async fn a_fair_waiter_gets_long_yields() {
    let redis = contended().await;
    redis
        .server()
        .set_items("redisson_lock_queue:{row}", vec!["a-java-service:17".to_owned()]);
    assert_free_share(&redis, FREE_FOR_OUTSIDER).await;
}
