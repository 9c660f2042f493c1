//! Tests using one name for two kinds of object. The call fails with `Error::WrongKind` and changes nothing.

use std::assert_matches;

use lockkeeper::{Error, Layout, ObjectKind, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use crate::fixture::{HOUR, LAYOUTS, ProxiedRedis, SOON, soon, spawn};

/// Commands that each create a key which is not a mutex of this layout.
fn commands_for_other_kinds(layout: Layout) -> Vec<Vec<&'static str>> {
    let mut commands = vec![
        vec!["RPUSH", "K", "a", "b"],
        vec!["SADD", "K", "a"],
        vec!["ZADD", "K", "1", "a"],
        vec!["XADD", "K", "1-1", "f", "v"],
        vec!["HSET", "K", "mode", "read", "uuid:1", "1"],
        vec!["HSET", "K", "mode", "write", "uuid:1:write", "1"],
    ];
    commands.push(match layout {
        Layout::Plain => vec!["HSET", "K", "uuid:1", "1"],
        _ => vec!["SET", "K", "uuid:1"],
    });
    commands
}

/// A key "K" that is not a mutex.
struct ForeignKey {
    command: Vec<&'static str>,
    /// Whether the key gets an expiry of an hour after `command` has created it.
    expires: bool,
}

fn foreign_keys(layout: Layout) -> Vec<ForeignKey> {
    let mut keys = Vec::new();
    for command in commands_for_other_kinds(layout) {
        for expires in [true, false] {
            let command = command.clone();
            keys.push(ForeignKey { command, expires });
        }
    }

    // With an expiry, a hash without a mode may count as a held lock, so these have none.
    for command in [
        vec!["HSET", "K", "colour", "red"],
        vec!["HSET", "K", "shirts", "5", "shoes", "7"],
    ] {
        keys.push(ForeignKey {
            command,
            expires: false,
        });
    }
    keys
}

/// From redisson/redisson#4023.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_key_of_another_kind_is_rejected_and_kept(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.cold().await;

    for ForeignKey { command, expires } in foreign_keys(layout) {
        let _: redis::Value = redis.ask(cmd(command[0]).arg(&command[1..])).await;
        if expires {
            let _: () = redis.ask(cmd("PEXPIRE").arg("K").arg("3600000")).await;
        }
        let before: redis::Value = redis.ask(cmd("DUMP").arg("K")).await;

        let mutex = redis.mutex(&keeper, "K");
        for failed in [
            soon("a try", mutex.try_lock()).await.map(drop),
            soon("a lock", mutex.lock()).await.map(drop),
            soon("a wait", mutex.clone().max_wait(HOUR).lock()).await.map(drop),
        ] {
            let Err(Error::WrongKind {
                name, wanted, found, ..
            }) = failed
            else {
                panic!("{command:?}: {failed:?}")
            };
            assert_eq!(name.as_str(), "K");
            assert_eq!(wanted, ObjectKind::Mutex);
            assert_ne!(found, ObjectKind::Mutex);
        }

        // The key keeps its value, and its expiry or lack of one.
        let after: redis::Value = redis.ask(cmd("DUMP").arg("K")).await;
        assert_eq!(before, after, "{command:?}");
        let ttl = redis.ttl("K").await;
        assert!(if expires { ttl > 1_800_000 } else { ttl == -1 }, "{command:?}: {ttl}");
        assert_eq!(redis.server().keys().await, ["K"], "nothing beside it");

        // The handle works again once the key is gone.
        let _: () = redis.ask(cmd("DEL").arg("K")).await;
        let guard = soon("the lock without the key", mutex.lock()).await.unwrap();
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        let _: () = redis.ask(&cmd("FLUSHALL")).await;
    }
}

/// From redisson/redisson#4023.
#[test(multi_thread, stores = LAYOUTS)]
async fn a_key_that_turns_into_another_kind_ends_the_wait(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.cold().await;
    let other = redis.cold().await;

    let guard = redis.mutex(&keeper, "K").lock().await.unwrap();
    let waiter = redis.mutex(&other, "K");
    let waiting = spawn(async move { waiter.lock().await });
    wait_until("a subscriber", SOON, async || {
        !redis.server().pubsub_channels().await.is_empty()
    })
    .await;

    // A list replaces the lock, and a message wakes the waiter.
    let channel = match layout {
        Layout::Plain => "lockkeeper_channel:{K}",
        _ => "redisson_lock__channel:{K}",
    };
    let mut replaced = redis::pipe();
    replaced.atomic().del("K").rpush("K", "a").publish(channel, "0");
    let mut connection = redis.server().connection().await;
    let _: () = replaced.query_async(&mut connection).await.unwrap();

    let ended = soon("the end of the wait", waiting).await.unwrap();
    assert_matches!(ended, Err(Error::WrongKind { .. }));

    let unlocked = guard.unlock().await;
    assert_matches!(unlocked, Err(Error::ReleaseUnconfirmed { .. }));
    let list: Vec<String> = redis.ask(cmd("LRANGE").arg("K").arg("0").arg("-1")).await;
    assert_eq!(list, ["a"]);
}

/// From redisson/redisson#4023.
#[test(multi_thread, stores = LAYOUTS)]
async fn the_other_layout_is_rejected_and_kept(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.cold().await;
    let other_layout = match layout {
        Layout::Plain => Layout::Redisson,
        _ => Layout::Plain,
    };

    let guard = redis.mutex(&keeper, "shared").lock().await.unwrap();
    let twin = keeper.mutex("shared").layout(other_layout);
    for rejected in [
        twin.try_lock().await,
        soon("a rejection", twin.clone().max_wait(HOUR).lock()).await,
    ] {
        assert_matches!(rejected, Err(Error::WrongKind { .. }));
    }

    assert_eq!(redis.holder("shared").await.as_deref(), Some(guard.owner()));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let next = twin.lock().await.unwrap();
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}
