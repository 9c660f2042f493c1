//! Server errors, and the state that they leave.

use std::assert_matches;

use lockkeeper_testkit::RedisFeature;

use super::*;
use crate::backend::recipes::store::wrong_kind;
use crate::base::kind::ObjectKind;
use crate::engine::Cause;
use crate::error::{Effect, Refusal};

/// Waits until acquiring a free name is refused, and returns the refusal.
async fn refusal(redis: &EngineOnRedis, name: &str) -> (Refusal, Effect, String) {
    wait_until("a refusal", LONG_TIMEOUT, async || {
        match redis.acquire(&asking(&target(Layout::Redisson, name), &owner())).await {
            Err(StepError {
                cause: Cause::Refused(refusal, text),
                effect,
            }) => Ok((refusal, effect, text)),
            other => Err(other),
        }
    })
    .await
}

#[test(wire)]
async fn a_full_server_grants_nothing_but_renews_and_releases() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let held = target(layout, &format!("{layout:?}"));
        let owner = owner();
        let first = redis.granted(&asking(&held, &owner)).await;
        redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;

        // A new grant is refused.
        let free = target(layout, &format!("free{layout:?}"));
        let refused = asking(&free, &super::owner());
        let error = redis.acquire(&refused).await.unwrap_err();
        assert_matches!(&error.cause, Cause::Refused(Refusal::OutOfMemory, _), "{error:?}");
        assert_eq!(error.effect, Effect::None);
        assert_eq!(refused.requests.open_until(), None);
        assert!(
            !redis.server.keys().await.iter().any(|key| key == free.grant_key()),
            "nothing is half written"
        );
        assert!(!redis.ask::<bool>(&["EXISTS", free.name.as_str()]).await);

        // A renewal raises the TTL from 5 s to its lease of 30 s again.
        redis.ask::<u64>(&["PEXPIRE", held.name.as_str(), "5000"]).await;
        let entry = renewing(&held, &owner);
        assert_eq!(redis.renew(vec![entry]).await.unwrap(), [Ok(Renewed::Held)]);
        assert!(redis.ask::<u64>(&["PTTL", held.name.as_str()]).await > 25_000);

        assert_eq!(
            redis.granted(&asking(&held, &owner)).await,
            first,
            "a repeat needs no memory"
        );
        assert_eq!(redis.release(&held, &owner).await, FREED);

        // With memory again, the refused name can be locked.
        redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]).await;
        redis.granted(&asking(&free, &super::owner())).await;
        assert_eq!(redis.force_release(&free).await, Ok(true));
    }
}

/// The model has no sets. `backend/tests/steps/` covers the other types.
#[test(wire)]
async fn a_set_is_reported_and_left_alone() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Plain, "a");
    let owner = owner();
    redis.ask::<()>(&["SADD", "a", "x"]).await;
    let before: Vec<u8> = redis.ask(&["DUMP", "a"]).await;

    assert_eq!(redis.acquire(&asking(&target, &owner)).await, Err(wrong_kind("set")));
    assert_eq!(redis.release(&target, &owner).await, Err(wrong_kind("set")));
    assert_eq!(redis.force_release(&target).await, Err(wrong_kind("set")));
    let renewed = redis.renew(vec![renewing(&target, &owner)]).await;
    assert_eq!(renewed.unwrap(), [Ok(Renewed::Gone)]);
    assert_eq!(redis.ask::<Vec<u8>>(&["DUMP", "a"]).await, before);
    assert_eq!(redis.server.keys().await, ["a"]);

    // An inspection reports the type, and still finds Redisson's token of the name.
    redis.ask::<()>(&["SET", target.peer_token_key(), "77"]).await;
    let found = redis.inspect(&target).await;
    assert_eq!(found.kind, Some(ObjectKind::Other("set")));
    assert_eq!(found.holders.len(), 0);
    assert_eq!(found.token.unwrap().get(), 77);
}

#[test(wire)]
async fn server_states_have_distinct_errors() {
    let redis = EngineOnRedis::new().await;
    if RedisFeature::MinReplicasInScripts.exists() {
        redis.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;
        let (class, effect, _) = refusal(&redis, "a").await;
        assert_eq!(class, Refusal::Durability);
        assert_eq!(effect, Effect::None);
        redis.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    }

    // Make the server a replica of an unreachable master.
    redis.ask::<()>(&["REPLICAOF", "127.0.0.1", "1"]).await;
    let (class, effect, _) = refusal(&redis, "a").await;
    assert_eq!(class, Refusal::ReadOnly);
    assert_eq!(effect, Effect::None);

    // The engine sends a step to a replica only on a connection from before the demotion. So it first reconnects to the
    // master, which then becomes a replica that serves no stale data.
    redis.ask::<()>(&["REPLICAOF", "NO", "ONE"]).await;
    redis
        .granted(&asking(&target(Layout::Redisson, "while master"), &owner()))
        .await;
    redis.ask::<()>(&["REPLICAOF", "127.0.0.1", "1"]).await;
    redis
        .ask::<()>(&["CONFIG", "SET", "replica-serve-stale-data", "no"])
        .await;
    let (class, effect, _) = refusal(&redis, "a").await;
    assert_eq!(class, Refusal::NotReady);
    assert_eq!(effect, Effect::None);

    redis.ask::<()>(&["REPLICAOF", "NO", "ONE"]).await;
    redis.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;
}

#[test(wire)]
async fn a_server_busy_with_somebodys_script_is_not_ready() {
    let redis = EngineOnRedis::new().await;
    redis.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;

    redis.ask::<()>(&["CONFIG", "SET", "lua-time-limit", "50"]).await;
    let mut connection = redis.server.connection().await;
    let endless = tokio::spawn(async move {
        let script = redis::cmd("EVAL").arg("while true do end").arg(0).to_owned();
        script.query_async::<redis::Value>(&mut connection).await
    });

    let (class, effect, _) = refusal(&redis, "b").await;
    assert_eq!(class, Refusal::NotReady);
    assert_eq!(effect, Effect::None);

    redis.ask::<()>(&["SCRIPT", "KILL"]).await;
    assert!(endless.await.unwrap().is_err());
    redis.granted(&asking(&target(Layout::Redisson, "c"), &owner())).await;
}

/// ACL rules with the commands that the scripts need, except one. The caller adds the channel rules.
fn user(without: &str, rest: &str) -> String {
    let needed = [
        "hello",
        "evalsha",
        "script|load",
        "time",
        "type",
        "hstrlen",
        "zadd",
        "zcount",
        "zscore",
        "hexists",
        "hset",
        "hdel",
        "hget",
        "getrange",
        "exists",
        "set",
        "del",
        "pexpire",
        "pttl",
        "publish",
        "subscribe",
        "unsubscribe",
        "ping",
    ];

    let granted: Vec<_> = needed
        .iter()
        .filter(|command| **command != without)
        .map(|command| format!("+{command}"))
        .collect();
    format!("on >hunter2 ~* -@all {} {rest}", granted.join(" "))
}

#[test(wire)]
async fn a_missing_permission_is_reported_and_nothing_is_written() {
    let server = RedisServer::builder()
        .user("whole", &user("", "&*"))
        .user("noload", &user("script|load", "&*"))
        .user("nozadd", &user("zadd", "&*"))
        .user("noread", &user("hstrlen", "&*"))
        .user("nochannel", &user("", "resetchannels"))
        .start();
    let address = server.address();
    let mut redis = EngineOnRedis::through(server, &format!("redis://whole:hunter2@{address}"), |config| config).await;

    let held = target(Layout::Redisson, "held");
    let owner = owner();
    redis.granted(&asking(&held, &owner)).await;
    redis.renew(vec![renewing(&held, &owner)]).await.unwrap();
    let whole = Arc::clone(&redis.engine);

    let as_user = async |redis: &mut EngineOnRedis, name: &str| {
        redis.engine = connecting(&format!("redis://{name}:hunter2@{address}"), &redis.keeper)
            .await
            .unwrap();
    };

    // An acquire without `ZADD` is refused, and the error shows no credentials.
    as_user(&mut redis, "nozadd").await;
    let (class, _, text) = refusal(&redis, "a").await;
    assert_eq!(class, Refusal::Permission, "{text}");
    assert!(!text.contains("hunter2"), "{text}");
    assert!(!text.contains("nozadd"), "{text}");
    assert!(!redis.server.keys().await.contains(&"a".to_owned()));

    // A permission error is not a loss. The hold still exists.
    as_user(&mut redis, "noread").await;
    let results = redis.renew(vec![renewing(&held, &owner)]).await.unwrap();
    assert_matches!(
        &results[0],
        Err(StepError {
            cause: Cause::Refused(Refusal::Permission, _),
            ..
        }),
        "{results:?}"
    );

    // A release works without permission to publish.
    as_user(&mut redis, "nochannel").await;
    let release = Release {
        is_uncontended: true,
        ..Release::new(&held, &owner)
    };
    let released = redis.perform(release).await.unwrap().reply;
    assert_eq!(released.outcome, Released::Freed { receivers: 0 });

    // A user who may not load scripts fails on a server that lacks them.
    redis.ask::<()>(&["SCRIPT", "FLUSH"]).await;
    as_user(&mut redis, "noload").await;
    let (class, effect, _) = refusal(&redis, "a").await;
    assert_eq!(class, Refusal::ScriptMissing);
    assert_eq!(effect, Effect::None);

    // Once another user has loaded them, that user works too.
    redis.engine = whole;
    redis
        .granted(&asking(&target(Layout::Redisson, "a"), &super::owner()))
        .await;

    as_user(&mut redis, "noload").await;
    redis
        .granted(&asking(&target(Layout::Redisson, "b"), &super::owner()))
        .await;
}

#[test(wire)]
async fn a_command_that_does_not_exist_is_named_and_nothing_is_written() {
    let server = RedisServer::builder().config("rename-command", "PEXPIRE \"\"").start();
    let redis = EngineOnRedis::on(server, |config| config).await;
    let (class, effect, text) = refusal(&redis, "a").await;
    assert_eq!(class, Refusal::Unsupported, "{text}");
    assert_eq!(effect, Effect::None, "{text}");
    assert!(text.contains("'pexpire'"), "{text}");
    assert_eq!(redis.server.keys().await, [""; 0]);
}
