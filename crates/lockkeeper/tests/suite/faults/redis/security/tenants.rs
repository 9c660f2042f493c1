//! Two users, each with the ACL rule that the doctor prints for its prefix.

use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{RedisFeature, RedisServer, wait_until};
use redis::{Value, cmd};

use crate::faults::redis::doctor::LONG_CONNECT;

/// These keys have random names, and belong to no lock.
const SHARED: [&str; 2] = ["lockkeeper_probe:", "lockkeeper_process:"];

/// Creates a user for a prefix, and returns its rule.
async fn confine(server: &RedisServer, user: &str, prefix: &str) -> Result<String, Error> {
    let url = format!("{}?prefix={prefix}&{LONG_CONNECT}", server.url());
    let rule = Keeper::builder()
        .diagnose(&url, None)
        .await?
        .into_vec()
        .remove(0)
        .acl_rule
        .unwrap();

    let words: Vec<_> = rule.split(' ').collect();
    let () = server
        .query(cmd("ACL").arg(("SETUSER", user, "on", ">secret", words)))
        .await;
    Ok(rule)
}

/// Either a prefix is rejected, or its user reaches nothing of the other tenant.
///
/// Each row has the intruder's prefix and the other tenant's, which overlap or resemble the start of a helper key.
#[test(
    wire = ["tenant1: tenant12:", "tenant2 tenant23:"],
    stores = ["a: a:b:", "c: {c:d}:", "e: {e}:", "{f}: f:", "lockkeeper_queue: a:", "redisson_sc: a:", "t?: t1:"]
)]
async fn a_tenant_reaches_no_key_or_channel_of_another(prefixes: &'static str) {
    let (own, other) = prefixes.split_once(' ').unwrap();
    let server = RedisServer::start();
    let rules = tokio::try_join!(confine(&server, "own", own), confine(&server, "other", other));

    // The prefixes of these three rows must be accepted.
    let may_be_rejected = !["tenant1: tenant12:", "e: {e}:", "{f}: f:"].contains(&prefixes);
    let (own_rule, other_rule) = match rules {
        Err(Error::Invalid { .. }) if may_be_rejected => return,
        rules => rules.unwrap(),
    };

    // The other tenant holds and waits, which creates its keys and channels.
    let url = format!(
        "redis://other:secret@{}?prefix={other}&{LONG_CONNECT}",
        server.address()
    );
    let (holder, waiter) = tokio::try_join!(Keeper::connect(&url), Keeper::connect(&url)).unwrap();

    let mut guards = Vec::new();
    for name in ["job", "{job}:1"] {
        guards.push(holder.redisson_fenced_mutex(name).try_lock().await.unwrap());
        let waiter = waiter.mutex(name);
        tokio::spawn(async move { drop(waiter.lock().await) });
    }
    let permits = holder.semaphore("permits");
    permits.try_set_permits(1).await.unwrap();
    let _permit = permits.acquire().await.unwrap();

    let channels = wait_until("both waiters listen", Duration::from_mins(1), async || {
        let channels = server.pubsub_channels().await;
        if channels.len() >= 2 {
            Ok(channels)
        } else {
            Err(channels)
        }
    })
    .await;

    let mut keys: Vec<String> = server.query(cmd("KEYS").arg("*")).await;
    keys.retain(|key| !SHARED.iter().any(|start| key.starts_with(start)));
    assert!(keys.len() >= 8, "too few keys to prove anything: {keys:?}");

    let mut intruder = server
        .connection_by(&format!("redis://own:secret@{}", server.address()))
        .await;

    // The intruder tries to delete each key, and to publish on each channel if the server has rules for channels.
    let deletions = keys.iter().map(|key| cmd("DEL").arg(key).take());
    let protected = channels.iter().filter(|_| RedisFeature::ChannelRules.exists());
    let messages = protected.map(|channel| cmd("PUBLISH").arg(channel).arg(0).take());
    for command in deletions.chain(messages) {
        let reply = command.query_async::<Value>(&mut intruder).await;
        assert!(reply.is_err_and(|error| error.code() == Some("NOPERM")), "{command:?}");
    }

    // The rules have no other pattern in common, which also covers the keys that exist only for a moment.
    let shared: Vec<_> = own_rule
        .split(' ')
        .filter(|word| word.starts_with(['~', '&']) && other_rule.contains(word))
        .collect();
    assert_eq!(shared, SHARED.map(|start| format!("~{start}*")));
}
