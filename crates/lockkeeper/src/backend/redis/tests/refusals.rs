//! Server errors, and the state that they leave.

use lockkeeper_testkit::RedisFeature;

use super::*;
use crate::backend::recipes::store::wrong_kind;
use crate::base::kind::ObjectKind;
use crate::engine::Cause;
use crate::error::{Effect, Refusal};

/// Waits until acquiring a free name is refused, and returns the refusal.
async fn refusal(stage: &Stage, name: &str) -> (Refusal, Effect, String) {
    lockkeeper_testkit::wait_until("a refusal", LONG_TIMEOUT, async || {
        match stage.acquire(&asking(&target(Layout::Redisson, name), &owner())).await {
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
    let stage = Stage::new().await;
    for layout in BOTH {
        let held = target(layout, &format!("{layout:?}"));
        let owner = owner();
        let first = stage.granted(&asking(&held, &owner)).await;
        stage.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;

        let free = target(layout, &format!("free{layout:?}"));
        let refused = asking(&free, &super::owner());
        let error = stage.acquire(&refused).await.unwrap_err();
        assert!(
            matches!(&error.cause, Cause::Refused(Refusal::OutOfMemory, _)),
            "{error:?}"
        );
        assert_eq!(error.effect, Effect::None);
        assert_eq!(refused.requests.open_until(), None);
        assert!(
            !stage.server.keys().await.iter().any(|key| key == free.grant_key()),
            "nothing is half written"
        );
        assert!(!stage.ask::<bool>(&["EXISTS", free.name.as_str()]).await);

        stage.ask::<u64>(&["PEXPIRE", held.name.as_str(), "5000"]).await;
        let entry = renewing(&held, &owner);
        assert_eq!(stage.renew(vec![entry]).await.unwrap(), [Ok(Renewed::Held)]);
        assert!(stage.ask::<u64>(&["PTTL", held.name.as_str()]).await > 25_000);

        assert_eq!(
            stage.granted(&asking(&held, &owner)).await,
            first,
            "a repeat needs no memory"
        );
        assert_eq!(stage.release(&held, &owner).await, Ok(Released::Freed { receivers: 0 }));

        stage.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]).await;
        stage.granted(&asking(&free, &super::owner())).await;
        assert_eq!(stage.force_release(&free).await, Ok(true));
    }
}

/// The model has no sets. `backend/tests/steps/` covers the other types.
#[test(wire)]
async fn a_set_is_reported_and_left_alone() {
    let stage = Stage::new().await;
    let target = target(Layout::Plain, "a");
    let owner = owner();
    stage.ask::<()>(&["SADD", "a", "x"]).await;
    let before: Vec<u8> = stage.ask(&["DUMP", "a"]).await;

    assert_eq!(stage.acquire(&asking(&target, &owner)).await, Err(wrong_kind("set")));
    assert_eq!(stage.release(&target, &owner).await, Err(wrong_kind("set")));
    assert_eq!(stage.force_release(&target).await, Err(wrong_kind("set")));
    let renewed = stage.renew(vec![renewing(&target, &owner)]).await;
    assert_eq!(renewed.unwrap(), [Ok(Renewed::Gone)]);
    assert_eq!(stage.ask::<Vec<u8>>(&["DUMP", "a"]).await, before);
    assert_eq!(stage.server.keys().await, ["a"]);

    stage.ask::<()>(&["SET", target.peer_token_key(), "77"]).await;
    let found = stage.inspect(&target).await;
    assert_eq!((found.kind, found.holders.len()), (Some(ObjectKind::Other("set")), 0));
    assert_eq!(found.token.unwrap().get(), 77);
}

#[test(wire)]
async fn server_states_have_distinct_errors() {
    let stage = Stage::new().await;
    if RedisFeature::MinReplicasInScripts.exists() {
        stage.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]).await;
        let (class, effect, _) = refusal(&stage, "a").await;
        assert_eq!((class, effect), (Refusal::Durability, Effect::None));
        stage.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    }

    // Make the server a replica of an unreachable master.
    stage.ask::<()>(&["REPLICAOF", "127.0.0.1", "1"]).await;
    let (class, effect, _) = refusal(&stage, "a").await;
    assert_eq!((class, effect), (Refusal::ReadOnly, Effect::None));

    // Only a connection from before the demotion sends a replica anything.
    stage.ask::<()>(&["REPLICAOF", "NO", "ONE"]).await;
    stage
        .granted(&asking(&target(Layout::Redisson, "while master"), &owner()))
        .await;
    stage.ask::<()>(&["REPLICAOF", "127.0.0.1", "1"]).await;
    stage
        .ask::<()>(&["CONFIG", "SET", "replica-serve-stale-data", "no"])
        .await;
    let (class, effect, _) = refusal(&stage, "a").await;
    assert_eq!((class, effect), (Refusal::NotReady, Effect::None));

    stage.ask::<()>(&["REPLICAOF", "NO", "ONE"]).await;
    stage.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;
}

#[test(wire)]
async fn a_server_busy_with_somebodys_script_is_not_ready() {
    let stage = Stage::new().await;
    stage.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;

    stage.ask::<()>(&["CONFIG", "SET", "lua-time-limit", "50"]).await;
    let mut connection = stage.server.connection().await;
    let endless = tokio::spawn(async move {
        let script = redis::cmd("EVAL").arg("while true do end").arg(0).to_owned();
        script.query_async::<redis::Value>(&mut connection).await
    });

    let (class, effect, _) = refusal(&stage, "b").await;
    assert_eq!((class, effect), (Refusal::NotReady, Effect::None));

    stage.ask::<()>(&["SCRIPT", "KILL"]).await;
    assert!(endless.await.unwrap().is_err());
    stage.granted(&asking(&target(Layout::Redisson, "c"), &owner())).await;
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
        .user("noset", &user("zadd", "&*"))
        .user("noread", &user("hstrlen", "&*"))
        .user("nochannel", &user("", "resetchannels"))
        .start();
    let address = server.address();
    let mut stage = Stage::through(server, &format!("redis://whole:hunter2@{address}"), |config| config).await;

    let held = target(Layout::Redisson, "held");
    let owner = owner();
    stage.granted(&asking(&held, &owner)).await;
    stage.renew(vec![renewing(&held, &owner)]).await.unwrap();
    let whole = Arc::clone(&stage.engine);

    let as_user = async |stage: &mut Stage, name: &str| {
        stage.engine = connecting(&format!("redis://{name}:hunter2@{address}"), &stage.keeper)
            .await
            .unwrap();
    };

    as_user(&mut stage, "noset").await;
    let (class, _, text) = refusal(&stage, "a").await;
    assert_eq!(class, Refusal::Permission, "{text}");
    assert!(!text.contains("hunter2") && !text.contains("noset"), "{text}");
    assert!(!stage.server.keys().await.contains(&"a".to_owned()));

    // A permission error is not a loss. The hold still exists.
    as_user(&mut stage, "noread").await;
    let results = stage.renew(vec![renewing(&held, &owner)]).await.unwrap();
    assert!(
        matches!(
            &results[0],
            Err(StepError {
                cause: Cause::Refused(Refusal::Permission, _),
                ..
            })
        ),
        "{results:?}"
    );

    // A release works without permission to publish.
    as_user(&mut stage, "nochannel").await;
    let release = Release {
        is_uncontended: true,
        ..Release::new(&held, &owner)
    };
    let released = stage.perform(release).await.unwrap().reply;
    assert_eq!(released.outcome, Released::Freed { receivers: 0 });

    stage.ask::<()>(&["SCRIPT", "FLUSH"]).await;
    as_user(&mut stage, "noload").await;
    let (class, effect, _) = refusal(&stage, "a").await;
    assert_eq!((class, effect), (Refusal::ScriptMissing, Effect::None));

    stage.engine = whole;
    stage
        .granted(&asking(&target(Layout::Redisson, "a"), &super::owner()))
        .await;

    as_user(&mut stage, "noload").await;
    stage
        .granted(&asking(&target(Layout::Redisson, "b"), &super::owner()))
        .await;
}

#[test(wire)]
async fn a_command_that_does_not_exist_is_named_and_nothing_is_written() {
    let server = RedisServer::builder().config("rename-command", "PEXPIRE \"\"").start();
    let stage = Stage::on(server, |config| config).await;
    let (class, effect, text) = refusal(&stage, "a").await;
    assert_eq!((class, effect), (Refusal::Unsupported, Effect::None), "{text}");
    assert!(text.contains("'pexpire'"), "{text}");
    assert_eq!(stage.server.keys().await, [""; 0]);
}
