//! Stored keys and published messages. In Redisson's layout they must match Redisson's.

use std::collections::BTreeMap;

use futures_util::StreamExt;

use super::*;
use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::token::Token;

async fn ttl(stage: &Stage, key: &str) -> i64 {
    stage.ask(&["PTTL", key]).await
}

fn is_about(ttl: i64, wanted: i64) -> bool {
    (wanted - 2000..=wanted).contains(&ttl)
}

#[test(wire)]
async fn redissons_lock_is_a_hash_of_its_owner_and_its_grant_record() {
    let stage = Stage::new().await;
    let (target, owner) = (target(Layout::Redisson, "x"), owner());
    let (token, _) = stage.granted(&asking(&target, &owner)).await;
    let fields: BTreeMap<String, String> = stage.ask(&["HGETALL", "x"]).await;
    let record = (format!("{}:token", owner.as_str()), format!("{token} 1 {token}"));
    assert_eq!(
        fields,
        BTreeMap::from([(owner.as_str().to_owned(), "1".to_owned()), record])
    );
    assert!(is_about(ttl(&stage, "x").await, 30_000));
    assert!(
        stage
            .busy(&target)
            .await
            .is_some_and(|left| is_about(left.cast_signed(), 30_000))
    );

    assert_eq!(
        stage.release(&target, &owner).await,
        Ok(Released::Freed { receivers: 0 })
    );
    assert_eq!(
        stage.ask::<Vec<String>>(&["KEYS", "*"]).await,
        ["lockkeeper_clock:{aaaa}:"]
    );
    assert_eq!(stage.release(&target, &owner).await, Ok(Released::NotThere));
}

#[test(wire)]
async fn the_plain_lock_is_a_string_that_peers_understand() {
    let stage = Stage::new().await;
    let (target, owner) = (target(Layout::Plain, "x"), owner());
    stage.granted(&asking(&target, &owner)).await;
    assert_eq!(stage.ask::<String>(&["GET", "x"]).await, owner.as_str());
    assert!(is_about(ttl(&stage, "x").await, 30_000));
    let peer: Option<String> = stage.ask(&["SET", "x", "peer", "NX", "PX", "10000"]).await;
    assert_eq!(peer, None);
    assert_eq!(
        stage.release(&target, &owner).await,
        Ok(Released::Freed { receivers: 0 })
    );
    let peer: Option<String> = stage.ask(&["SET", "x", "peer", "NX", "PX", "10000"]).await;
    assert_eq!(peer.as_deref(), Some("OK"));
    assert!(stage.busy(&target).await.is_some_and(|left| left <= 10_000));
}

#[test(wire)]
async fn only_a_release_publishes_zero_on_the_lock_channel() {
    let stage = Stage::new().await;
    let client = redis::Client::open(stage.server.url()).unwrap();
    let mut subscriber = client.get_async_pubsub().await.unwrap();
    subscriber.psubscribe("*").await.unwrap();
    let mut messages = subscriber.on_message();
    for (layout, name, channel) in [
        (Layout::Redisson, "x", "redisson_lock__channel:{x}"),
        (Layout::Redisson, "{x}:y", "redisson_lock__channel:{x}:y"),
        (Layout::Plain, "z", "lockkeeper_channel:{z}"),
    ] {
        let (target, owner) = (target(layout, name), owner());
        for forced in [false, true] {
            stage.granted(&asking(&target, &owner)).await;
            stage.granted(&asking(&target, &owner)).await;
            stage.renew(vec![renewing(&target, &owner)]).await.unwrap();
            assert_eq!(stage.release(&target, &super::owner()).await, Ok(Released::NotThere));
            if forced {
                assert_eq!(stage.force_release(&target).await, Ok(true));
                assert_eq!(stage.force_release(&target).await, Ok(false));
            } else {
                assert_eq!(
                    stage.release(&target, &owner).await,
                    Ok(Released::Freed { receivers: 1 })
                );
                assert_eq!(stage.release(&target, &owner).await, Ok(Released::NotThere));
            }
            // Messages arrive in order, so an unwanted one would arrive first.
            let message = tokio::time::timeout(LONG_TIMEOUT, messages.next())
                .await
                .unwrap()
                .unwrap();
            assert_eq!(
                (message.get_channel_name(), message.get_payload_bytes()),
                (channel, &b"0"[..])
            );
        }
    }
    stage.ask::<u64>(&["PUBLISH", "end", "end"]).await;
    let message = tokio::time::timeout(LONG_TIMEOUT, messages.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(message.get_channel_name(), "end");
}

#[test(wire)]
async fn a_hold_of_redissons_keeps_us_out_and_stays_as_it_is() {
    let stage = Stage::new().await;
    let target = target(Layout::Redisson, "x");
    stage.ask::<u64>(&["HSET", "x", "uuid:5", "2"]).await;
    assert_eq!(stage.busy(&target).await, None, "a key without expiry");
    stage.ask::<u64>(&["PEXPIRE", "x", "5000"]).await;
    assert!(
        stage
            .busy(&target)
            .await
            .is_some_and(|left| (3000..=5000).contains(&left))
    );
    assert_eq!(stage.release(&target, &owner()).await, Ok(Released::NotThere));
    let inspection = stage.inspect(&target).await;
    assert_eq!(
        (inspection.kind, inspection.layout),
        (Some(ObjectKind::Mutex), Some(Layout::Redisson))
    );
    assert_eq!(
        (&*inspection.holders[0].owner, inspection.holders[0].holds),
        ("uuid:5", 2)
    );
    assert_eq!(stage.force_release(&target).await, Ok(true));
    stage.granted(&asking(&target, &owner())).await;
}

#[test(wire)]
async fn every_key_has_a_ttl() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, owner) = (target(layout, &format!("{layout:?}")), owner());
        stage.granted(&asking(&target, &owner)).await;
        stage.renew(vec![renewing(&target, &owner)]).await.unwrap();
    }
    for key in stage.server.keys().await {
        assert!(ttl(&stage, &key).await > 0, "{key}");
    }
}

#[test(wire)]
async fn inspection_reports_the_stored_state() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, owner) = (target(layout, &format!("{layout:?}")), owner());
        assert_eq!(stage.inspect(&target).await, Inspection::default());
        let acquire = Acquire {
            block: 20,
            ..asking(&target, &owner)
        };
        let (first, _) = stage.granted(&acquire).await;
        let held = stage.inspect(&target).await;
        assert_eq!(
            (held.kind, held.layout, held.token.map(Token::get)),
            (Some(ObjectKind::Mutex), Some(layout), Some(first + 19))
        );
        let [holder] = held.holders.as_slice() else {
            panic!("{held:?}")
        };
        assert_eq!((&*holder.owner, holder.holds), (owner.as_str(), 1));
        assert!(
            holder
                .time_left
                .map(whole_milliseconds)
                .is_some_and(|left| is_about(left.cast_signed(), 30_000))
        );
        stage.release(&target, &owner).await.unwrap();
        let free = stage.inspect(&target).await;
        assert_eq!((free.kind, free.token), (None, None));
    }
}

#[test(wire)]
async fn inspection_knows_other_kinds() {
    let stage = Stage::new().await;
    for (words, kind, holders) in [
        (vec!["SET", "k", "12"], Some(ObjectKind::Number), vec![]),
        (vec!["SET", "k", "-3"], Some(ObjectKind::Number), vec![]),
        (vec!["RPUSH", "k", "a"], Some(ObjectKind::Other("list")), vec![]),
        (vec!["SADD", "k", "a"], Some(ObjectKind::Other("set")), vec![]),
        (vec!["ZADD", "k", "1", "a"], Some(ObjectKind::Other("zset")), vec![]),
        (
            vec!["HSET", "k", "field", "text"],
            Some(ObjectKind::Other("hash")),
            vec![],
        ),
        (
            vec!["HSET", "k", "mode", "read", "u:2", "1", "u:1", "3"],
            Some(ObjectKind::RwLock),
            vec![("u:1", 3), ("u:2", 1)],
        ),
    ] {
        stage.ask::<()>(&["FLUSHALL"]).await;
        stage.ask::<redis::Value>(&words).await;
        stage.ask::<()>(&["SET", "redisson_lock_token:{k}", "77"]).await;
        let found = stage.inspect(&target(Layout::Redisson, "k")).await;
        let reported: Vec<_> = found
            .holders
            .iter()
            .map(|holder| (&*holder.owner, holder.holds))
            .collect();
        assert_eq!(
            (found.kind, reported, found.token.map(Token::get)),
            (kind, holders, Some(77)),
            "{words:?}"
        );
    }
}
