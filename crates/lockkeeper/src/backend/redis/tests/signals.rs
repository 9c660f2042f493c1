//! The signal connection, which carries the subscriptions.
//!
//! A channel is *live* while the server has confirmed its subscription. Its count rises with each message, and also
//! when the connection is lost.

use lockkeeper_testkit::{Matcher, Proxy, RedisFeature, real_time};
use tokio::runtime::Handle;

use super::*;
use crate::backend::recipes::script::PubSubKind;
use crate::engine::{Channel, Subscription};

async fn wait_until_live(channel: &Channel) {
    real_time::timeout(LONG_TIMEOUT, channel.becomes_live())
        .await
        .expect("the channel to be live");
}

async fn subscribed(redis: &EngineOnRedis, name: &str) -> Subscription {
    let subscription = redis.engine.listen(name);
    wait_until_live(subscription.channel()).await;
    subscription
}

async fn wait_for_signal(channel: &Channel, seen: u64) {
    real_time::timeout(LONG_TIMEOUT, channel.changed(seen))
        .await
        .expect("a signal");
}

/// Publishes on a subscribed channel and waits for the signal.
async fn assert_delivered(server: &RedisServer, channel: &Channel) {
    let seen = channel.count();
    let _: u64 = server.query(&redis::Cmd::publish(&**channel.name(), 0)).await;
    wait_for_signal(channel, seen).await;
}

async fn wait_for_channels(redis: &EngineOnRedis, wanted: &[&str]) {
    wait_until("the subscriptions on the server", LONG_TIMEOUT, async || {
        let mut channels = redis.server.pubsub_channels().await;
        channels.sort();
        if channels == wanted { Ok(()) } else { Err(channels) }
    })
    .await;
}

#[test(wire)]
async fn messages_reach_their_channel_and_nothing_stays_subscribed() {
    let redis = EngineOnRedis::new().await;
    let a = subscribed(&redis, "a").await;
    let b = subscribed(&redis, "b").await;
    let again = redis.engine.listen("a");
    assert!(again.channel().is_live());
    wait_for_channels(&redis, &["a", "b"]).await;

    let quiet = b.channel().count();
    assert_delivered(&redis.server, a.channel()).await;
    assert_eq!(b.channel().count(), quiet);

    drop(a);
    assert_delivered(&redis.server, again.channel()).await;

    drop(again);
    wait_for_channels(&redis, &["b"]).await;
    assert_delivered(&redis.server, b.channel()).await;

    drop(b);
    wait_for_channels(&redis, &[]).await;
}

#[test(wire)]
async fn a_lock_that_is_freed_wakes_its_waiters() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let owner = owner();
        redis.granted(&asking(&target, &owner)).await;
        let subscription = subscribed(&redis, target.channel()).await;
        let seen = subscription.channel().count();

        assert_eq!(
            redis.release(&target, &owner).await,
            Ok(Released::Freed { receivers: 1 })
        );
        wait_for_signal(subscription.channel(), seen).await;
    }
}

#[test(wire)]
async fn a_cut_connection_is_reported_and_every_channel_is_resubscribed() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let redis = EngineOnRedis::through(server, &proxy.url(), |config| config).await;

    let mut subscriptions = Vec::new();
    for number in 0..300 {
        subscriptions.push(redis.engine.listen(&format!("channel{number}")));
    }
    for subscription in &subscriptions {
        wait_until_live(subscription.channel()).await;
    }

    // Cut the one signal connection three times. Each channel reports that, and becomes live again.
    for _ in 0..3 {
        let counts: Vec<_> = subscriptions
            .iter()
            .map(|subscription| subscription.channel().count())
            .collect();
        assert_eq!(proxy.reset(&Matcher::subscribers()), 1);
        for (subscription, seen) in subscriptions.iter().zip(counts) {
            wait_for_signal(subscription.channel(), seen).await;
            wait_until_live(subscription.channel()).await;
        }
    }

    let any_channel = subscriptions[123].channel();
    assert_delivered(&redis.server, any_channel).await;
    subscriptions.truncate(1);
    wait_for_channels(&redis, &["channel0"]).await;
}

#[test(wire)]
async fn a_server_that_was_away_is_listened_to_again() {
    let redis = EngineOnRedis::new().await;
    let subscription = subscribed(&redis, "a").await;
    let seen = subscription.channel().count();

    redis.server.kill();
    wait_for_signal(subscription.channel(), seen).await;
    assert!(!subscription.channel().is_live());

    // Subscribe while the server is down.
    let later = redis.engine.listen("b");
    redis.server.restart_empty();
    for subscription in [&subscription, &later] {
        wait_until_live(subscription.channel()).await;
        assert_delivered(&redis.server, subscription.channel()).await;
    }
}

/// A channel that the user may not access stays silent, without affecting other channels.
#[test(wire)]
async fn a_refused_subscription_does_not_spoil_the_next() {
    RedisFeature::ChannelRules.require();
    let server = RedisServer::builder()
        .user("bob", "on >hunter2 ~* +@all resetchannels &allowed*")
        .start();
    let url = format!("redis://bob:hunter2@{}", server.address());
    let redis = EngineOnRedis::through(server, &url, |config| config).await;

    let refused = redis.engine.listen("forbidden");
    let allowed = subscribed(&redis, "allowed").await;
    assert_delivered(&redis.server, allowed.channel()).await;

    let next = subscribed(&redis, "allowed2").await;
    assert_delivered(&redis.server, next.channel()).await;
    assert!(!refused.channel().is_live());

    // The subscription is retried. Changing a user's channels disconnects its subscribers, so this also reconnects.
    redis.ask::<()>(&["ACL", "SETUSER", "bob", "&forbidden"]).await;
    wait_until_live(refused.channel()).await;
    assert_delivered(&redis.server, refused.channel()).await;
}

/// After rapid subscribes and unsubscribes, the last one decides the channel's state.
#[test(wire)]
async fn channels_that_come_and_go_quickly_end_as_wanted() {
    let redis = EngineOnRedis::new().await;
    let other = subscribed(&redis, "other").await;

    // Each round subscribes and unsubscribes. Some wait for the subscription or let other tasks run in between.
    for round in 0..200 {
        let subscription = redis.engine.listen("a");
        if round % 3 == 0 {
            wait_until_live(subscription.channel()).await;
            assert_delivered(&redis.server, subscription.channel()).await;
        }
        if round % 5 == 0 {
            tokio::task::yield_now().await;
        }
        drop(subscription);
    }

    let last = subscribed(&redis, "a").await;
    assert_delivered(&redis.server, last.channel()).await;

    drop(last);
    wait_for_channels(&redis, &["other"]).await;
    assert_delivered(&redis.server, other.channel()).await;
}

/// The subscriber task shares the test's thread, so it finds all changes of a round at once.
#[test(wire, paused)]
async fn batches_that_subscribe_and_unsubscribe_keep_the_connection() {
    RedisFeature::ShardedChannels.require();
    let _stopped = stop_timers();
    let server = RedisServer::start();
    let mut config = RedisConfig::from_url(&server.url()).unwrap();
    config.pub_sub = PubSubKind::Sharded;
    let engine = RedisEngine::connect(config, Arc::new(SystemClock), Handle::current())
        .await
        .unwrap();

    for round in 0..3 {
        let listen = |number| engine.listen(&format!("{round}:{number}"));
        let subscriptions: Vec<_> = (0..1_000).map(listen).collect();
        for subscription in &subscriptions {
            wait_until_live(subscription.channel()).await;
        }

        // These unsubscribes share a batch with the subscribes of the next round.
        drop(subscriptions);
    }

    // Each of the 3 * 1,000 channels is subscribed once. A reconnect would subscribe some again.
    wait_until("all unsubscribes", LONG_TIMEOUT, async || {
        server.calls("sunsubscribe").await == 3_000
    })
    .await;
    assert_eq!(server.calls("ssubscribe").await, 3_000);
}

#[test(wire)]
async fn an_engine_that_is_gone_leaves_no_connection() {
    let redis = EngineOnRedis::new().await;
    let subscription = subscribed(&redis, "a").await;
    redis.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;

    let EngineOnRedis { engine, keeper, server } = redis;

    // The subscription still works without the engine. The connections close once it is dropped too.
    drop(engine);
    assert_delivered(&server, subscription.channel()).await;

    drop(subscription);
    wait_for_our_connections(&server, 0).await;
    drop(keeper);
}
