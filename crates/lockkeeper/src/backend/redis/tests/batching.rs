//! Concurrent steps that share a script, beside steps that the script must skip.

use futures_util::FutureExt;
use futures_util::future::join_all;
use lockkeeper_testkit::wait_until;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::backend::recipes::mutex::ACQUIRE_BATCH;
use crate::base::kind::ObjectKind;
use crate::engine::Cause;
use crate::error::{Effect, Refusal};

/// An engine that batches from the first step on, with its connection open and its scripts loaded.
async fn batching(server: RedisServer, url: &str) -> Stage {
    let loaded = crate::Keeper::builder().load_scripts(&server.url()).await.unwrap();
    assert_eq!(loaded[0].1, Ok(()));
    let stage = Stage::through(server, url, RedisConfig::batching_eagerly).await;
    stage.inspect(&target(Layout::Plain, "ok")).await;
    stage
}

async fn stage() -> Stage {
    let server = RedisServer::start();
    let url = server.url();
    batching(server, &url).await
}

fn acquires<const N: usize>(layout: Layout, names: [&str; N]) -> [Acquire; N] {
    names.map(|name| asking(&target(layout, name), &owner()))
}

async fn acquire_all(stage: &Stage, steps: &[Acquire]) -> Vec<Result<Acquired, StepError>> {
    join_all(steps.iter().map(|step| stage.acquire(step))).await
}

async fn release_all(stage: &Stage, steps: &[Acquire]) -> Vec<Result<Released, StepError>> {
    join_all(steps.iter().map(|step| stage.release(&step.target, &step.owner))).await
}

const FREED: Result<Released, StepError> = Ok(Released::Freed { receivers: 0 });

#[test(wire)]
async fn concurrent_steps_share_a_script() {
    for layout in BOTH {
        let stage = stage().await;
        let mut last = 0;
        // New names, known names, and both.
        for names in [["a", "b", "c"], ["a", "b", "c"], ["a", "d", "c"]] {
            let steps = acquires(layout, names);
            let tokens = join_all(steps.iter().map(|step| stage.granted(step))).await;
            // A token is the time at which its script ran.
            assert!(tokens[0].0 > last && tokens == [tokens[0]; 3], "{tokens:?}");
            last = tokens[0].0;
            for step in &steps {
                assert!((1..=30_000).contains(&stage.ask::<i64>(&["PTTL", step.target.key()]).await));
                if let Some(record) = step.target.grant_key() {
                    assert!((1..=30_000).contains(&stage.ask::<i64>(&["PTTL", record]).await));
                }
                let retry = Acquire {
                    block: 2,
                    ..step.clone()
                };
                assert_eq!(stage.granted(&retry).await, (last, 1));
            }
            assert_eq!(release_all(&stage, &steps).await, [FREED; 3]);
        }
        assert_eq!(stage.server.keys().await, [""; 0]);
    }
}

#[test(wire)]
async fn each_acquire_of_a_mixed_batch_gets_its_own_result() {
    for layout in BOTH {
        let stage = stage().await;
        stage.ask::<()>(&["RPUSH", "list", "x"]).await;
        stage.ask::<()>(&["ZADD", CLOCK_KEY, "5000000000000000", "ahead"]).await;
        stage
            .ask::<()>(&["SET", "redisson_lock_token:{fenced}", "6000000000000000"])
            .await;
        let results = acquire_all(&stage, &acquires(layout, ["list", "ahead", "free", "fenced"])).await;
        assert_eq!(
            results[0],
            Err(StepError::none(Cause::WrongKind(ObjectKind::Other("list"))))
        );
        assert_eq!(results[1], Ok(Acquired::granted(5_000_000_000_000_001, 1)));
        assert!(matches!(results[2], Ok(Acquired::Granted { .. })));
        assert_eq!(results[3], Ok(Acquired::granted(6_000_000_000_000_001, 1)));
    }
}

#[test(wire)]
async fn a_key_is_written_for_one_member_only() {
    for layout in BOTH {
        let stage = stage().await;
        let names = ["a", "a", "b"];
        let results = acquire_all(&stage, &acquires(layout, names)).await;
        let granted = results
            .iter()
            .map(|result| matches!(result, Ok(Acquired::Granted { .. })));
        assert!(granted.eq([true, false, true]), "{results:?}");
    }
}

#[test(wire)]
async fn each_release_of_a_mixed_batch_gets_its_own_result() {
    for layout in BOTH {
        let stage = stage().await;
        let mut steps = acquires(layout, ["stolen", "watched", "quiet"]);
        acquire_all(&stage, &steps).await;
        steps[0].owner = owner();
        let subscription = stage.engine.listen(steps[1].target.channel());
        tokio::time::timeout(PATIENCE, subscription.channel().becomes_live())
            .await
            .unwrap();
        let expected = [Ok(Released::NotThere), Ok(Released::Freed { receivers: 1 }), FREED];
        assert_eq!(release_all(&stage, &steps).await, expected);
        assert!(stage.ask::<bool>(&["EXISTS", "stolen"]).await);
    }
}

#[test(wire)]
async fn a_forbidden_name_fails_alone() {
    for (rules, other) in [("~*ok* ~*clock* +@all", Some(Refusal::Permission)), ("~* +@all", None)] {
        let server = RedisServer::builder()
            .user("u", &format!("on >secret &* {rules}"))
            .start();
        let url = format!("redis://u:secret@{}", server.address());
        let stage = batching(server, &url).await;
        let results = acquire_all(&stage, &acquires(Layout::Plain, ["ok", "script"])).await;
        assert!(matches!(results[0], Ok(Acquired::Granted { .. })), "{results:?}");
        match &results[1] {
            Err(StepError {
                cause: Cause::Refused(refusal, _),
                ..
            }) => assert_eq!(Some(*refusal), other),
            result => assert!(result.is_ok() && other.is_none(), "{result:?}"),
        }
    }
}

#[test(wire)]
async fn a_full_server_refuses_acquires_and_performs_releases() {
    for layout in BOTH {
        let stage = stage().await;
        let steps = acquires(layout, ["a", "b"]);
        acquire_all(&stage, &steps).await;
        stage.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;
        assert_eq!(release_all(&stage, &steps).await, [FREED; 2]);
        for error in acquire_all(&stage, &steps).await.into_iter().map(Result::unwrap_err) {
            assert!(matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _)) && error.effect == Effect::None);
        }
        assert!(!stage.ask::<bool>(&["EXISTS", "a", "b"]).await);
    }
}

#[test(wire)]
async fn a_frozen_server_grants_nothing_to_a_member_that_gave_up() {
    let stage = stage().await;
    let [patient, hasty] = acquires(Layout::Redisson, ["patient", "hasty"]);
    stage.server.freeze();
    let give_up = async {
        let result = stage
            .perform_on(Lane::Foreground, hasty.clone(), Duration::from_millis(50))
            .await;
        assert_eq!(result.unwrap_err().effect, Effect::Possible);
        let use_by = std::time::UNIX_EPOCH + Duration::from_micros(hasty.requests.open_until());
        // untimed: waits until a time has passed, which a stall only helps.
        wait_until("the use-by time", PATIENCE, async || use_by.elapsed().is_ok()).await;
        stage.server.thaw();
    };
    let (answer, ()) = tokio::join!(stage.perform_on(Lane::Foreground, patient, PATIENCE), give_up);
    assert!(matches!(answer.unwrap().reply, Acquired::Granted { .. }));
    assert!(hasty.requests.is_open() && !stage.ask::<bool>(&["EXISTS", "hasty"]).await);
}

#[test(wire)]
async fn a_stalled_or_cancelled_member_delays_no_other() {
    let stage = stage().await;
    let steps = acquires(Layout::Redisson, ["stalled", "cancelled", "served"]);
    let mut stalled = Box::pin(stage.acquire(&steps[0]));
    assert!((&mut stalled).now_or_never().is_none());
    assert!(stage.acquire(&steps[1]).now_or_never().is_none());
    let served = stage.acquire(&steps[2]).await;
    assert!(served.is_ok() && served == stalled.await);
    assert!(!stage.ask::<bool>(&["EXISTS", "cancelled"]).await);
}

#[test(wire)]
async fn a_forbidden_command_leaves_no_key_without_expiry() {
    for command in ["pexpireat", "hset"] {
        let rules = format!("on >secret &* ~* +@all -{command}");
        let server = RedisServer::builder().user("u", &rules).start();
        let url = format!("redis://u:secret@{}", server.address());
        let stage = batching(server, &url).await;
        let steps = acquires(Layout::Redisson, ["stalled", "other"]);
        // This caller never repeats its step alone.
        let mut stalled = Box::pin(stage.acquire(&steps[0]));
        assert!((&mut stalled).now_or_never().is_none());
        assert_eq!(stage.acquire(&steps[1]).await.is_ok(), command != "hset");
        for key in stage.server.keys().await {
            assert!(stage.ask::<i64>(&["PTTL", &key]).await > 0, "{key} without {command}");
        }
    }
}

#[test(wire)]
async fn acquires_are_sent_alone_after_an_unknown_error() {
    let server = RedisServer::start();
    let refusal = "return redis.error_reply('ERR too many keys')";
    let refusal: String = server.query(redis::cmd("SCRIPT").arg("LOAD").arg(refusal)).await;
    // A proxy that replaces the batch script with that refusal.
    let (listener, upstream) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), server.address());
    let url = format!("redis://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let ((from_client, mut to_client), refusal) = (client.into_split(), refusal.clone());
            let (mut from_server, mut to_server) = TcpStream::connect(upstream).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            tokio::spawn(async move {
                let mut lines = BufReader::new(from_client).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    let line = line.replace(ACQUIRE_BATCH.variant(false).1, &refusal) + "\r\n";
                    drop(to_server.write_all(line.as_bytes()).await);
                }
            });
        }
    });
    let stage = batching(server, &url).await;
    for result in acquire_all(&stage, &acquires(Layout::Redisson, ["a", "b"])).await {
        assert!(matches!(result, Ok(Acquired::Granted { .. })), "{result:?}");
    }
}

#[test(wire, multi_thread)]
async fn a_blocked_worker_delays_no_batch() {
    let stage = stage().await;
    let [(occupy, occupied), (block, blocked), (grant, granted)] = [(); 3].map(|()| std::sync::mpsc::channel());
    // One worker is occupied until the other has started the batch and is blocked.
    tokio::spawn(async move {
        occupy.send(()).unwrap();
        blocked.recv_timeout(PATIENCE)
    });
    occupied.recv().unwrap();
    let caller = tokio::spawn(async move {
        let blocker = tokio::spawn(async move {
            block.send(()).unwrap();
            granted.recv_timeout(PATIENCE)
        });
        stage.granted(&asking(&target(Layout::Plain, "a"), &owner())).await;
        grant.send(()).unwrap();
        blocker.await.unwrap()
    });
    assert_eq!(caller.await.unwrap(), Ok(()));
}
