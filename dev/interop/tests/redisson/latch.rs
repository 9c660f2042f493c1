//! `RCountDownLatch` and the count-down latch.

use std::time::Duration;

use lockkeeper::{Keeper, LatchEnd};
use redis::cmd;

use super::redis_with_java::{LONG, messages_until, shared_redis, soon};

/// The latch's channel. Redisson always adds braces here, also to a name that has some.
fn channel(name: &str) -> String {
    format!("redisson_countdownlatch__channel__{{{name}}}")
}

/// Starts a waiter of ours, and returns once it has subscribed.
async fn start_waiter(keeper: &Keeper, name: &str) -> tokio::task::JoinHandle<LatchEnd> {
    let latch = keeper.latch(name);
    let waiting = tokio::spawn(async move { latch.wait().await.unwrap() });
    shared_redis().wait_for_subscribers(&channel(name), 1).await;
    waiting
}

#[tokio::test]
async fn counts_agree() {
    let redis = shared_redis();
    let java = redis.thread("latch-1");
    let keeper = redis.keeper().await;
    let latch = keeper.latch("latch-1");

    // We set the count in the first round, and Java sets it in the second. Neither side can then overwrite it.
    for round in 0..2 {
        let set = if round == 0 {
            latch.try_set_count(4).await.unwrap()
        } else {
            java.ask("latch trySetCount latch-1 4").await
        };
        assert!(set, "round {round}: an open latch may be set again");
        assert!(!java.ask::<bool>("latch trySetCount latch-1 9").await);
        assert!(!latch.try_set_count(9).await.unwrap());

        // The sides count down in turns, so each pass takes two off the count of 4.
        for left in [2, 0] {
            java.tell("latch countDown latch-1").await;
            assert_eq!(latch.count().await.unwrap(), left + 1);
            assert_eq!(latch.count_down().await.unwrap(), left);
            assert_eq!(java.ask::<u32>("latch getCount latch-1").await, left);
        }

        // A latch at zero stays there, and nobody has to wait.
        java.tell("latch countDown latch-1").await;
        assert_eq!(latch.count_down().await.unwrap(), 0);
        assert_eq!(java.ask::<u64>("latch getCount latch-1").await, 0);
        assert!(java.ask::<bool>("latch await latch-1 0").await);
        assert_eq!(latch.wait().await.unwrap(), LatchEnd::Open);
    }
}

#[tokio::test]
async fn java_opens_and_we_continue() {
    let redis = shared_redis();
    let java = redis.thread("latch-2");
    let keeper = redis.keeper().await;

    for name in ["latch-2", "{latch}-2"] {
        java.tell(format!("latch trySetCount {name} 2")).await;
        let waiting = start_waiter(&keeper, name).await;

        java.tell(format!("latch countDown {name}")).await;
        assert!(!waiting.is_finished());

        java.tell(format!("latch countDown {name}")).await;
        let end = soon("the end by Java's message", waiting).await.unwrap();
        assert_eq!(end, LatchEnd::Open);
    }
}

#[tokio::test]
async fn we_open_and_java_continues() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;

    for name in ["latch-3", "{latch}-3"] {
        let latch = keeper.latch(name);
        latch.try_set_count(2).await.unwrap();
        let mut waiters = Vec::new();
        for thread in [format!("{name}-a"), format!("{name}-b")] {
            waiters.push(redis.thread(&thread).start(format!("latch await {name} 60000")));
        }
        redis.wait_for_subscribers(&channel(name), 1).await;

        latch.count_down().await.unwrap();
        assert!(waiters.iter().all(lockkeeper_interop::Pending::is_under_way));

        latch.count_down().await.unwrap();
        for waiter in waiters {
            assert!(soon("the end by our message", waiter.value::<bool>()).await);
        }
    }
}

/// An early `0` makes Redisson's waiters spin, so only the step that reaches zero may publish it.
#[tokio::test]
async fn zero_is_published_once_and_only_at_zero() {
    let redis = shared_redis();
    let java = redis.thread("latch-4");
    let keeper = redis.keeper().await;
    let latch = keeper.latch("latch-4");

    // Record what both sides publish. A message on the second channel will end the recording.
    let client = redis::Client::open(redis.server.url()).unwrap();
    let mut listener = client.get_async_pubsub().await.unwrap();
    listener.subscribe(channel("latch-4")).await.unwrap();
    listener.subscribe("latch-4-over").await.unwrap();

    // Setting the count publishes `1`, and the third count-down `0`. Counting down at zero publishes nothing.
    latch.try_set_count(3).await.unwrap();
    latch.count_down().await.unwrap();
    java.tell("latch countDown latch-4").await;
    latch.count_down().await.unwrap();
    latch.count_down().await.unwrap();
    java.tell("latch countDown latch-4").await;

    // Java's new count publishes `1`, and our count-down `0`.
    java.tell("latch trySetCount latch-4 1").await;
    latch.count_down().await.unwrap();

    // Setting the count publishes `1`, and so does the removal.
    latch.try_set_count(1).await.unwrap();
    latch.remove().await.unwrap();

    let _: i64 = redis.server.query(cmd("PUBLISH").arg("latch-4-over").arg("over")).await;
    let received = messages_until(listener, "over").await;
    assert_eq!(received, ["1", "0", "1", "0", "1", "1"]);
}

#[tokio::test]
async fn a_latch_that_java_deletes_is_reported_as_removed() {
    let redis = shared_redis();
    let java = redis.thread("latch-5");
    let keeper = redis.keeper().await;

    keeper.latch("latch-5").try_set_count(1).await.unwrap();
    let waiting = start_waiter(&keeper, "latch-5").await;

    assert!(java.ask::<bool>("latch delete latch-5").await);
    let end = soon("the end by Java's message", waiting).await.unwrap();
    assert_eq!(end, LatchEnd::Removed);

    assert!(!keeper.latch("latch-5").remove().await.unwrap());
    assert!(!java.ask::<bool>("latch delete latch-5").await);
}

/// A removal by either side wakes no Redisson waiter. A timed wait runs to its timeout and then reports success.
#[tokio::test]
async fn a_latch_that_we_remove_is_gone_for_java() {
    let redis = shared_redis();
    let java = redis.thread("latch-6");
    let waiter = redis.thread("latch-6-waiter");
    let keeper = redis.keeper().await;

    java.tell("latch trySetCount latch-6 1").await;
    let waiting = waiter.start("latch await latch-6 2000");
    redis.wait_for_subscribers(&channel("latch-6"), 1).await;

    assert!(keeper.latch("latch-6").remove().await.unwrap());
    assert_eq!(java.ask::<u64>("latch getCount latch-6").await, 0);
    assert!(soon("the end of its time", waiting.value::<bool>()).await);
}

#[tokio::test]
async fn a_killed_java_process_disturbs_nobody() {
    let redis = shared_redis();
    let java = redis.another_java();
    let keeper = redis.keeper().await;
    let thread = java.thread("latch");

    thread.tell("latch trySetCount latch-7 2").await;
    thread.tell("latch countDown latch-7").await;
    let _waiting = thread.start(format!("latch await latch-7 {}", LONG.as_millis()));
    redis.wait_for_subscribers(&channel("latch-7"), 1).await;

    java.kill();
    redis.wait_for_subscribers(&channel("latch-7"), 0).await;

    let ours = start_waiter(&keeper, "latch-7").await;
    let failed = keeper
        .latch("latch-7")
        .max_wait(Duration::from_millis(100))
        .wait()
        .await;
    assert!(failed.is_err(), "{failed:?}: the count is still one");

    assert_eq!(keeper.latch("latch-7").count_down().await.unwrap(), 0);
    assert_eq!(soon("the end", ours).await.unwrap(), LatchEnd::Open);
}
