//! Flushed scripts, a server busy with another client's script, and the traffic per call.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, Refusal, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, wait_until};
use redis::cmd;

use crate::fixture::bed::{locking, traffic};
use crate::fixture::{Bed, LAYOUTS, SOON, soon};

/// Each operation is one `EVALSHA`. The script source is not sent again.
/// From mike-marcacci/node-redlock#77.
#[test(multi_thread, wire = LAYOUTS)]
async fn calls_carry_hashes_and_few_bytes(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy().await;
    let mutex = bed.mutex(&keeper, "bytes");
    bed.proxy().clear_log();
    let requests = bed.proxy().requests();
    for _ in 0..100 {
        mutex.lock().await.unwrap().unlock().await.unwrap();
    }
    assert_eq!(bed.proxy().requests() - requests, 200);
    let guard = mutex.lock().await.unwrap();
    guard.extend(Duration::from_secs(40)).await.unwrap();
    guard.unlock().await.unwrap();
    assert_eq!(bed.proxy().requests() - requests, 203);
    for request in bed.proxy().log() {
        assert_eq!(request.command, "EVALSHA", "{request:?}");
        let bytes: usize = request.arguments.iter().map(Vec::len).sum();
        assert!(bytes < 300, "{bytes} bytes");
    }
}

/// Renewal and release reload flushed scripts. From mike-marcacci/node-redlock#77.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_flush_while_held_is_not_noticed(layout: Layout) {
    let bed = Bed::new(layout);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    let lease = Lease::renewed(Duration::from_secs(1));
    let guard = bed.mutex(&keeper, "flushed").lease(lease).lock().await.unwrap();
    let flush = async || bed.ask::<()>(cmd("SCRIPT").arg("FLUSH")).await;
    flush().await;
    // Well beyond the lease, so that only renewals can have kept it.
    let held_until = Instant::now() + Duration::from_millis(1500);
    wait_until("a hold kept by renewals", SOON, async || Instant::now() > held_until).await;
    assert!(!matches!(guard.state(), HoldState::Lost(_)), "{guard:?}");
    assert!(bed.ttl("flushed").await > 0);
    flush().await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    flush().await;
    let guard = soon("the lock", bed.mutex(&other, "flushed").try_lock()).await.unwrap();
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

#[test(multi_thread, wire = LAYOUTS)]
async fn flushes_all_the_time_are_not_noticed(layout: Layout) {
    let bed = Bed::new(layout);
    let keepers = [bed.direct().await, bed.direct().await];
    let work = async {
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..4 {
            let mutex = bed
                .mutex(&keepers[task % 2], &format!("flushes{}", task / 2))
                .wait(SOON);
            tasks.spawn(async move {
                for _ in 0..60 {
                    let guard = mutex.lock().await.expect("nothing to be noticed");
                    guard
                        .extend(Duration::from_secs(40))
                        .await
                        .expect("nothing to be noticed");
                    guard.unlock().await.expect("nothing to be noticed");
                }
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.unwrap();
        }
    };
    tokio::pin!(work);
    let mut connection = bed.server().connection().await;
    let mut flushes = 0;
    loop {
        tokio::select! {
            () = &mut work => break,
            () = tokio::time::sleep(Duration::from_millis(5)) => {
                cmd("SCRIPT").arg("FLUSH").exec_async(&mut connection).await.unwrap();
                flushes += 1;
            }
        }
        // About two hundred are enough. Counted, since a busy machine takes longer for each.
        assert!(flushes < 5_000, "no end");
    }
    assert!(flushes > 0);
}

/// Whenever the script was loaded, it is flushed before the call that needs it.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_flush_right_before_the_call_every_time_is_not_noticed(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy().await;
    let mut connection = bed.server().connection().await;
    let mut flushes = 0;
    cmd("SCRIPT").arg("FLUSH").exec_async(&mut connection).await.unwrap();
    // Hold the reply to the load, so that the flush runs before the client's next request.
    let hold_next_load = || {
        let loads = bed
            .proxy()
            .log()
            .into_iter()
            .filter(|request| request.command == "SCRIPT");
        let last = loads.map(|request| request.number).max().unwrap_or_default();
        let later = Matcher::command("SCRIPT").when(move |request| request.number > last);
        bed.proxy().on(later).nth(1).hold_replies()
    };
    let mut load = hold_next_load();
    let call = locking(&bed.mutex(&keeper, "worst").wait(SOON));
    let started = Instant::now();
    while !call.is_finished() && flushes < 6 && started.elapsed() < SOON {
        if load.times_fired() > 0 {
            cmd("SCRIPT").arg("FLUSH").exec_async(&mut connection).await.unwrap();
            flushes += 1;
            std::mem::replace(&mut load, hold_next_load()).release();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    load.release();
    assert!(flushes > 2, "{flushes} flushes show nothing");
    let (guard, _) = soon("the lock", call).await.unwrap().expect("nothing to be noticed");
    guard.unlock().await.unwrap();
}

/// Another client runs an endless script. The keeper must not kill it.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_busy_server_is_waited_for(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.behind_proxy().await;
    let mut killer = bed.server().connection().await;
    let mut culprit = bed.server().connection().await;
    let () = bed.ask(cmd("CONFIG").arg("SET").arg("lua-time-limit").arg(50)).await;
    let endless = tokio::spawn(async move {
        cmd("EVAL")
            .arg("while true do end")
            .arg(0)
            .exec_async(&mut culprit)
            .await
    });
    wait_until("a busy server", SOON, async || {
        let reported = cmd("PING").query_async::<String>(&mut killer).await;
        reported.is_err_and(|error| error.code() == Some("BUSY"))
    })
    .await;
    let calls = bed.proxy().requests_of("SCRIPT");
    let waiting = locking(&bed.mutex(&keeper, "busy").wait(SOON));
    wait_until("repeats", SOON, async || traffic(bed.proxy(), "busy").acquires >= 3).await;
    assert!(!waiting.is_finished());
    let short = bed.mutex(&keeper, "busy-too").wait(Duration::from_millis(200));
    let refused = short.lock().await.unwrap_err();
    // The last retry may have timed out before its reply.
    let typed = matches!(
        refused,
        Error::Refused {
            refusal: Refusal::NotReady,
            ..
        } | Error::Unreachable { .. }
    );
    assert!(typed, "{refused:?}");
    cmd("SCRIPT").arg("KILL").exec_async(&mut killer).await.unwrap();
    let (guard, _) = soon("the lock after the script", waiting).await.unwrap().unwrap();
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    assert_eq!(
        bed.proxy().requests_of("SCRIPT"),
        calls,
        "the keeper killed or loaded nothing"
    );
    assert!(endless.await.unwrap().is_err());
}

/// The client dies after each of its requests in turn. Each step is one command, so none is left half done.
/// From redis/redis-py#818.
#[test(multi_thread, wire = LAYOUTS)]
async fn every_prefix_of_requests_leaves_only_keys_that_end(layout: Layout) {
    let bed = Bed::new(layout);
    let mut seen = BTreeSet::new();
    let mut complete = false;
    for prefix in 1..=40 {
        // A new proxy, which clients of earlier rounds cannot use.
        let proxy = Proxy::start(bed.server().address());
        let cut = proxy.on(Matcher::any()).nth(prefix).cut_after_request();
        let name = format!("prefix{prefix}");
        let client_run = async {
            let keeper = Keeper::connect(&proxy.url()).await?;
            let mutex = bed.mutex(&keeper, &name);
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
        for key in bed.server().keys().await {
            let ttl = bed.ttl(&key).await;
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
