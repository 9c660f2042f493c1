//! Stored keys and published messages. In Redisson's layout they must match Redisson's.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::*;

/// The lease of 30 s, or up to 2 s less.
const FRESH_TTL_MS: RangeInclusive<u64> = 28_000..=30_000;

#[test(wire)]
async fn redissons_lock_is_a_hash_of_its_owner_and_its_grant_record() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "x");
    let owner = owner();
    let (token, _) = redis.granted(&asking(&target, &owner)).await;

    // The owner's field counts its holds. The grant record has the first token, the number of tokens, and the time of
    // the grant, which here is the token too.
    let fields: BTreeMap<String, String> = redis.ask(&["HGETALL", "x"]).await;
    let record = (format!("{}:token", owner.as_str()), format!("{token} 1 {token}"));
    assert_eq!(
        fields,
        BTreeMap::from([(owner.as_str().to_owned(), "1".to_owned()), record])
    );
    assert!(FRESH_TTL_MS.contains(&redis.ask::<u64>(&["PTTL", "x"]).await));
    assert!(FRESH_TTL_MS.contains(&redis.busy(&target).await.unwrap()));

    // A release leaves only the clock key, which all names share.
    assert_eq!(redis.release(&target, &owner).await, FREED);
    assert_eq!(
        redis.ask::<Vec<String>>(&["KEYS", "*"]).await,
        ["lockkeeper_clock:{aaaa}:"]
    );
    assert_eq!(redis.release(&target, &owner).await, Ok(Released::NotThere));
}

#[test(wire)]
async fn the_plain_lock_is_a_string_that_peers_understand() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Plain, "x");
    let owner = owner();
    redis.granted(&asking(&target, &owner)).await;
    assert_eq!(redis.ask::<String>(&["GET", "x"]).await, owner.as_str());
    assert!(FRESH_TTL_MS.contains(&redis.ask::<u64>(&["PTTL", "x"]).await));

    // A peer's `SET NX` fails while we hold the lock. After our release it succeeds, and keeps us out.
    let peer: Option<String> = redis.ask(&["SET", "x", "peer", "NX", "PX", "10000"]).await;
    assert_eq!(peer, None);

    assert_eq!(redis.release(&target, &owner).await, FREED);

    let peer: Option<String> = redis.ask(&["SET", "x", "peer", "NX", "PX", "10000"]).await;
    assert_eq!(peer.as_deref(), Some("OK"));
    assert!(redis.busy(&target).await.is_some_and(|left| left <= 10_000));
}

#[test(wire)]
async fn only_a_release_publishes_zero_on_the_lock_channel() {
    let redis = EngineOnRedis::new().await;
    let mut subscriber = Subscriber::new(&redis).await;

    for (layout, name, channel) in [
        (Layout::Redisson, "x", "redisson_lock__channel:{x}"),
        (Layout::Redisson, "{x}:y", "redisson_lock__channel:{x}:y"),
        (Layout::Plain, "z", "lockkeeper_channel:{z}"),
    ] {
        let target = target(layout, name);
        let owner = owner();
        for forced in [false, true] {
            // A grant, its retry, a renewal and a stranger's release publish nothing.
            redis.granted(&asking(&target, &owner)).await;
            redis.granted(&asking(&target, &owner)).await;
            redis.renew(vec![renewing(&target, &owner)]).await.unwrap();
            assert_eq!(redis.release(&target, &super::owner()).await, Ok(Released::NotThere));

            if forced {
                assert_eq!(redis.force_release(&target).await, Ok(true));
                assert_eq!(redis.force_release(&target).await, Ok(false));
            } else {
                assert_eq!(
                    redis.release(&target, &owner).await,
                    Ok(Released::Freed { receivers: 1 })
                );
                assert_eq!(redis.release(&target, &owner).await, Ok(Released::NotThere));
            }

            assert_eq!(subscriber.received(&redis).await, [published(channel, "0")]);
        }
    }
}

#[test(wire)]
async fn every_key_has_a_ttl() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let owner = owner();
        redis.granted(&asking(&target, &owner)).await;
        redis.renew(vec![renewing(&target, &owner)]).await.unwrap();
    }

    for key in redis.server.keys().await {
        assert!(redis.ask::<i64>(&["PTTL", &key]).await > 0, "{key}");
    }
}
