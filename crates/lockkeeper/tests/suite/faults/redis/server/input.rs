//! Unusual input from users and other programs: durations, names and numbers.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use lockkeeper::{Error, InvalidInput, Keeper, Layout, Lease, Refusal, Unlocked};
use lockkeeper_testkit::{RedisServer, assert_invalid, wait_until};
use redis::cmd;

use crate::fixture::proxied_redis::{CLOCK_KEY, reserve_tokens};
use crate::fixture::scripts::{is_acquire, is_renewal, owners_and_numbers};
use crate::fixture::{HOUR, LAYOUTS, ProxiedRedis, SOON, ms, soon, spawn};

#[test(multi_thread, wire = LAYOUTS)]
async fn accepted_leases_reach_the_server_whole(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.behind_proxy().await;

    // Each row has what is added to a lease of an hour, and the milliseconds that are sent, which are rounded up.
    for (longer, expected) in [
        (Duration::from_micros(1), 3_600_001),
        (ms(250), 3_600_250),
        (Duration::from_nanos(999_999_999), 3_601_000),
        (HOUR * 23, 86_400_000),
    ] {
        redis.proxy().clear_log();
        let name = format!("{longer:?}");
        let mutex = redis.mutex(&keeper, &name).lease(Lease::fixed(HOUR + longer));
        let guard = mutex.lock().await.unwrap();
        assert!(guard.remaining() < HOUR + longer);

        let log = redis.proxy().log();
        let acquire = log.iter().find(|request| is_acquire(request)).unwrap();
        let (_, numbers) = owners_and_numbers(acquire);
        assert_eq!(numbers[0], expected.to_string());

        let ttl = redis.ttl(&name).await;
        assert!((expected - 60_000..=expected).contains(&ttl), "{ttl} of {expected}");

        guard.unlock().await.unwrap();
        redis.wait_until_empty().await;
    }
}

#[test(multi_thread, wire = LAYOUTS)]
async fn numbers_travel_as_decimal_text(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = Keeper::connect(&redis.url()).await.unwrap();
    let guard = redis.mutex(&keeper, "digits").lock().await.unwrap();
    for micros in [1_234_567, 123_456_789] {
        guard.extend(Duration::from_micros(micros)).await.unwrap();
    }

    let is_decimal = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let mut checked = 0;
    for request in redis.proxy().log() {
        if is_acquire(&request) || is_renewal(&request) {
            let (owners, mut numbers) = owners_and_numbers(&request);
            assert_eq!(owners, [guard.owner()]);
            if is_renewal(&request) && layout == Layout::Redisson {
                assert_eq!(numbers.pop().as_deref(), Some(""), "the mode of a mutex is no number");
            }
            for number in numbers {
                assert!(is_decimal(&number), "{number:?}");
                checked += 1;
            }
        }
    }
    assert!(checked >= 15, "too few numbers to prove anything: {checked}");
}

/// The highest token. Above it, Lua's numbers no longer tell all integers apart.
const LAST: u64 = (1 << 53) - 1;

fn is_exhausted<T>(result: &Result<T, Error>) -> bool {
    matches!(
        result,
        Err(Error::Refused {
            refusal: Refusal::TokenExhausted,
            ..
        })
    )
}

#[test(multi_thread, wire = LAYOUTS)]
async fn the_last_tokens_are_exact_and_then_exhausted(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.cold().await;

    // A token must exceed both the name's entry in the clock key and Redisson's counter, so either can exhaust them.
    // Each row has a name, the key that limits it, and the command that leaves three tokens.
    let peer = "redisson_lock_token:{peer}";
    for (name, key, start) in [
        ("ours", CLOCK_KEY, reserve_tokens("ours", LAST - 3)),
        ("peer", peer, cmd("SET").arg(peer).arg(LAST - 3).take()),
    ] {
        let _: () = redis.ask(&start).await;
        let mutex = redis.mutex(&keeper, name);

        for expected in LAST - 2..=LAST {
            let guard = mutex.lock().await.unwrap();
            assert_eq!(guard.token().get(), expected, "each number is exact");
            assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
        }

        let before: Vec<u8> = redis.ask(cmd("DUMP").arg(key)).await;
        for failed in [mutex.try_lock().await, mutex.clone().max_wait(SOON).lock().await] {
            assert!(is_exhausted(&failed), "{failed:?}");
        }
        assert!(!redis.is_locked(name).await, "nothing is taken");
        assert_eq!(
            redis.ask::<Vec<u8>>(cmd("DUMP").arg(key)).await,
            before,
            "nothing is written"
        );
    }
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_record_that_holds_no_token_is_reported_and_left_alone(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.cold().await;
    let mutex = redis.mutex(&keeper, "odd");
    let peer = "redisson_lock_token:{odd}";
    // Lists the clock key and the helper keys of the name, which all contain a brace.
    let written = async || redis.ask::<Vec<String>>(cmd("KEYS").arg("*{*")).await;

    // The clock key must be a sorted set, and Redisson's counter a plain decimal number below 2^53.
    for (key, text) in [
        (CLOCK_KEY, "5"),
        (peer, "0x10"),
        (peer, "3.99"),
        (peer, "1e3"),
        (peer, " 7"),
        (peer, "nan"),
        (peer, "9007199254740993"),
        (peer, "99999999999999999999999"),
    ] {
        let _: () = redis.ask(cmd("SET").arg(key).arg(text)).await;
        let failed = mutex.try_lock().await;
        assert!(is_exhausted(&failed), "{text:?}: {failed:?}");
        assert_eq!(written().await, [key], "nothing is written for {text:?}");
        assert_eq!(redis.ask::<String>(cmd("GET").arg(key)).await, text);
        let _: () = redis.ask(cmd("DEL").arg(key)).await;
    }

    // A record of another type is no token either.
    for key in [CLOCK_KEY, peer] {
        let _: () = redis.ask(cmd("RPUSH").arg(key).arg("1")).await;
        assert_matches!(mutex.try_lock().await, Err(Error::Refused { .. }));
        assert_eq!(written().await, [key]);
        let _: () = redis.ask(cmd("DEL").arg(key)).await;
    }

    drop(mutex.try_lock().await.unwrap());
}

fn is_invalid_name<T>(result: &Result<T, Error>) -> bool {
    matches!(
        result,
        Err(Error::Invalid {
            what: InvalidInput::Name,
            ..
        })
    )
}

/// The cluster slots of `keys`, as `node` computes them.
async fn slots_of(keys: &[String], node: &RedisServer) -> BTreeSet<u16> {
    let mut slots = BTreeSet::new();
    for key in keys {
        slots.insert(node.query(cmd("CLUSTER").arg("KEYSLOT").arg(key)).await);
    }
    slots
}

#[test(multi_thread, wire = LAYOUTS)]
async fn strange_names_work_or_are_rejected(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let cluster_node = RedisServer::builder().cluster_node().start();
    let keeper = redis.cold().await;
    let other = redis.cold().await;
    let long = "n".repeat(512);
    let wide = "é".repeat(256);

    let names = [
        " ",
        "a b c",
        "NUL\0inside",
        "line\r\nbreak\r\n$3\r\nDEL",
        "tab\tand\u{1b}[31m",
        "ключ замка",
        "鍵🔑",
        "{tag}:1",
        "before{tag}after",
        "{a}b{c}d",
        "*",
        "lock:{order:1}",
        "lockkeeper_queue",
        long.as_str(),
        wide.as_str(),
    ];

    for name in names {
        assert_name_works(&redis, layout, &keeper, &other, &cluster_node, name).await;
    }

    assert_invalid_names_are_rejected(&redis, &keeper).await;
}

/// Asserts that `name` excludes and wakes a waiter, and that its keys and channels share one cluster slot.
async fn assert_name_works(
    redis: &ProxiedRedis,
    layout: Layout,
    keeper: &Keeper,
    other: &Keeper,
    cluster_node: &RedisServer,
    name: &str,
) {
    let first = redis.mutex(keeper, name);
    let second = redis.mutex(other, name);
    let guard = soon("a strange lock", first.lock())
        .await
        .unwrap_or_else(|error| panic!("{name:?}: {error}"));
    assert_eq!(redis.holder(name).await.as_deref(), Some(guard.owner()), "{name:?}");
    assert_matches!(second.try_lock().await, Err(Error::Busy { .. }));
    assert!(other.inspect(name).await.unwrap().is_held());

    let waiting = spawn(async move { second.lock().await });
    let keys = wait_for_keys_and_channels_of_a_waiter(redis, layout).await;
    let slots = slots_of(&keys, cluster_node).await;
    assert_eq!(slots.len(), 1, "{name:?} is spread: {keys:?}");

    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let next = soon("the strange lock's waiter", waiting).await.unwrap().unwrap();
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
    redis.wait_until_empty().await;
    let _: () = redis.ask(&cmd("FLUSHALL")).await;
}

/// Waits until the server has all keys and channels of a held lock with one waiter, and returns them.
async fn wait_for_keys_and_channels_of_a_waiter(redis: &ProxiedRedis, layout: Layout) -> Vec<String> {
    let expected = match layout {
        // The lock, its channel, the grant record, the record of a waiter and the ticket queue.
        Layout::Plain => 5,
        // The lock, its channel, the queue and the process channel.
        _ => 4,
    };

    wait_until("a waiter", SOON, async || {
        let mut keys = redis.server().keys().await;
        keys.extend(redis.server().pubsub_channels().await);
        if keys.len() == expected { Ok(keys) } else { Err(keys) }
    })
    .await
}

/// These names are empty, have braces that form no hash tag, or are too long.
async fn assert_invalid_names_are_rejected(redis: &ProxiedRedis, keeper: &Keeper) {
    let sent = keeper.round_trips();
    let too_long = "n".repeat(513);
    for name in ["", "a{b", "}x", "a}b{c}", "{}", "{}x", too_long.as_str()] {
        let rejected = redis.mutex(keeper, name).lock().await;
        assert!(is_invalid_name(&rejected), "{name:?}: {rejected:?}");
        assert!(is_invalid_name(&keeper.inspect(name).await));
    }

    assert_invalid(
        keeper.mutex(&too_long).try_lock().await,
        "name: it has 513 bytes, and at most 512",
    );
    assert_eq!(keeper.round_trips(), sent, "nothing was sent");
}

/// A grant overwrites such keys, so none may be a lock.
#[test]
async fn names_like_helper_keys_are_rejected() {
    let keeper = Keeper::embedded();
    for name in ["redisson_lock_token:{a}", "lockkeeper_queue:{a}", CLOCK_KEY] {
        assert_invalid(keeper.mutex(name).try_lock().await, "name: keys that start with");
    }
}
