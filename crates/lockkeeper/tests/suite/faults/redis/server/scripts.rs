//! Flushed scripts, the traffic per call, and a client that dies between any two requests.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{HoldState, Keeper, Layout, Lease, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, Rule};
use redis::aio::MultiplexedConnection;
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::proxied_redis::locking;
use crate::fixture::{HOUR, LAYOUTS, ProxiedRedis, SOON, soon, wait_for};

/// Each step is one `EVALSHA`, but a release in Redisson's layout is three plain commands. No script's source is sent.
/// From mike-marcacci/node-redlock#77.
///
/// It is timed, because a stall adds a hedged request.
#[test(multi_thread, timed = LAYOUTS)]
async fn calls_carry_hashes_and_few_bytes(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let keeper = redis.behind_proxy().await;
    let mutex = redis.mutex(&keeper, "bytes");

    redis.proxy().clear_log();
    let requests = redis.proxy().requests();
    for _ in 0..100 {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    }
    let per_pair = if layout == Layout::Plain { 2 } else { 4 };
    assert_eq!(redis.proxy().requests() - requests, 100 * per_pair);

    // One more pair, with an extension.
    let guard = mutex.lock().await.unwrap();
    guard.extend(Duration::from_secs(40)).await.unwrap();
    guard.unlock().await.unwrap();
    assert_eq!(redis.proxy().requests() - requests, 101 * per_pair + 1);

    for request in redis.proxy().log() {
        assert!(
            ["EVALSHA", "HDEL", "PUBLISH", "EXISTS"].contains(&&*request.command),
            "{request:?}"
        );
        let bytes: usize = request.arguments.iter().map(Vec::len).sum();
        assert!(bytes < 300, "{bytes} bytes");
    }
}

/// Renewal and release reload flushed scripts. From mike-marcacci/node-redlock#77.
#[test(wire, multi_thread)]
async fn a_flush_while_held_is_not_noticed() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let clock = SteeredClock::running();
    let keeper = redis
        .behind_proxy_with(Keeper::builder().clock(clock.clone()), "")
        .await;
    let other = redis.direct().await;
    let lease = Lease::renewed(HOUR);
    let guard = redis.mutex(&keeper, "flushed").lease(lease).lock().await.unwrap();
    let flush = async || redis.ask::<()>(cmd("SCRIPT").arg("FLUSH")).await;

    flush().await;
    clock.wait_for_renewal(|| guard.remaining()).await;
    assert_eq!(guard.state(), HoldState::Held);
    assert!(redis.ttl("flushed").await > 0);

    flush().await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    flush().await;
    let guard = soon("the lock", redis.mutex(&other, "flushed").try_lock())
        .await
        .unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

async fn flush_scripts(connection: &mut MultiplexedConnection) {
    cmd("SCRIPT").arg("FLUSH").exec_async(connection).await.unwrap();
}

/// In each round, one of four callers flushes the scripts while the others use them.
#[test(wire, multi_thread)]
async fn flushes_all_the_time_are_not_noticed() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keepers = [redis.direct().await, redis.direct().await];
    let connection = redis.server().connection().await;

    let take_turns = async |task: usize| {
        let mutex = keepers[task % 2].mutex(format!("flushes{}", task / 2)).max_wait(SOON);
        for round in 0..60 {
            let guard = mutex.lock().await.unwrap();
            if round % 4 == task {
                flush_scripts(&mut connection.clone()).await;
            }
            guard.extend(Duration::from_secs(40)).await.unwrap();
            guard.unlock().await.unwrap();
        }
    };
    join_all((0..4).map(take_turns)).await;
}

/// Holds the reply to the next load of a script, so that a flush can run before the client's next request.
fn hold_next_load(proxy: &Proxy) -> Rule {
    let loads = proxy.log().into_iter().filter(|request| request.command == "SCRIPT");
    let last = loads.map(|request| request.number).max().unwrap_or_default();
    let later = Matcher::command("SCRIPT").when(move |request| request.number > last);
    proxy.on(later).nth(1).hold_replies()
}

/// Whenever the script was loaded, it is flushed before the call that needs it.
#[test(timed, multi_thread)]
async fn a_flush_right_before_the_call_every_time_is_not_noticed() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let mut connection = redis.server().connection().await;
    flush_scripts(&mut connection).await;

    let mut load = hold_next_load(redis.proxy());
    let call = locking(&redis.mutex(&keeper, "worst").max_wait(SOON));

    let mut flushes = 0;
    while flushes < 6 {
        wait_for("a load or the grant", async || {
            load.times_fired() > 0 || call.is_finished()
        })
        .await;
        if call.is_finished() {
            break;
        }

        flush_scripts(&mut connection).await;
        flushes += 1;
        let previous = std::mem::replace(&mut load, hold_next_load(redis.proxy()));
        previous.release();
    }

    load.release();
    assert!(flushes > 2, "{flushes} flushes show nothing");
    let (guard, _) = soon("the lock", call).await.unwrap().expect("nothing to be noticed");
    guard.unlock().await.unwrap();
}

/// The client dies after each of its requests in turn. Each step is one command, so none is left half done.
/// From redis/redis-py#818.
#[test(multi_thread, wire = LAYOUTS)]
async fn every_prefix_of_requests_leaves_only_keys_that_end(layout: Layout) {
    let redis = ProxiedRedis::new(layout);
    let mut seen = BTreeSet::new();
    let mut complete = false;
    for prefix in 1..=40 {
        // A new proxy, which clients of earlier rounds cannot use.
        let proxy = Proxy::start(redis.server().address());
        let cut = proxy.on(Matcher::any()).nth(prefix).cut_after_request();
        let name = format!("prefix{prefix}");

        let client_run = async {
            let keeper = Keeper::connect(&proxy.url()).await?;
            let mutex = redis.mutex(&keeper, &name);
            let scope = lockkeeper::Scope::new();
            let guard = scope.lock(&mutex).await?;
            guard.extend(Duration::from_secs(35)).await?;
            let inner = scope.lock(&mutex).await?;
            guard.unlock().await?;
            inner.unlock().await?;
            mutex.lock().await?.extend(Duration::from_secs(35)).await
        };

        let died = async {
            cut.fired().await;
            // Block the client's clean-up, as its death would.
            proxy.refuse_connections();
            proxy.reset_all();
        };

        tokio::select! {
            () = died => {}
            lived = client_run => {
                // If the cut never fired, every request of the sequence has been tried.
                complete = lived.is_ok() && cut.times_fired() == 0;
            }
        }
        drop(proxy);

        for key in redis.server().keys().await {
            let ttl = redis.ttl(&key).await;
            assert!(ttl != -1, "{key} never ends after {prefix} requests");
            if ttl > 0 && key.contains(&name) {
                seen.insert(key.replace(&name, "NAME"));
            }
        }

        if complete {
            break;
        }
    }

    assert!(complete, "more than 40 requests");
    // Make sure that the loop checked any keys at all.
    let expected = match layout {
        Layout::Plain => &["NAME", "lockkeeper_token:{NAME}"][..],
        _ => &["NAME"],
    };
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), expected);
}
